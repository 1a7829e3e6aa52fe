//! Protects existing files from the commands that write backups, exports and keys.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use coracle_hint::WithHint as _;

/// Fails if `path` is a file that must not be [replaced](may_replace). Call it before any lengthy work.
pub(super) fn check(path: &Path, overwrite: bool) -> Result<()> {
    ensure!(
        may_replace(path, overwrite) || !path.is_file(),
        anyhow!("{} already exists", path.display())
            .hint("choose another path, or pass --overwrite to replace it")
    );
    Ok(())
}

/// Whether the user has passed `--overwrite`, or `path` is an empty file such as one from `mktemp`.
pub(super) fn may_replace(path: &Path, overwrite: bool) -> bool {
    overwrite || path.metadata().is_ok_and(|file| file.is_file() && file.len() == 0)
}

/// Durably moves a complete file to `path`. Without `overwrite`, this fails if a file has appeared there since [`check`].
#[cfg(feature = "server")]
pub(super) fn persist(file: tempfile::NamedTempFile, path: &Path, overwrite: bool) -> Result<()> {
    use anyhow::Context as _;
    use coracle_util::durable;

    durable::sync_file(file.as_file())?;
    let persisted =
        if may_replace(path, overwrite) { file.persist(path) } else { file.persist_noclobber(path) };
    persisted
        .map_err(|failure| failure.error)
        .with_context(|| format!("failed to write {}", path.display()))?;
    Ok(durable::sync_path(durable::parent(path))?)
}

//! The directory that a run's files are downloaded to.
//!
//! The run chooses the paths, so they are untrusted: nothing is written outside the directory or through a link in it. A
//! file appears only once it is complete.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_apps_api::OutputFile;
use coracle_cri::runs::is_valid_path;
use coracle_util::{durable, no_follow};

use crate::commands::overwrite;

/// The permissions of a downloaded file, before the umask applies.
const FILE_MODE: u32 = 0o666;

/// An existing directory for the files of a run.
pub(crate) struct OutputDir {
    /// Canonical, so that any link in a path below it is inside the directory.
    root: PathBuf,
    overwrite: bool,
}

impl OutputDir {
    /// Creates the directory, unless it exists.
    pub(crate) fn create(path: &Path, overwrite: bool) -> Result<Self> {
        let root = fs::create_dir_all(path).and_then(|()| path.canonicalize());
        let root = root.with_context(|| format!("failed to create {}", path.display()))?;
        Ok(Self { root, overwrite })
    }

    /// Saves the files. `fetch` writes the content of each one that the description does not include.
    pub(super) async fn save(
        &self,
        files: &[OutputFile],
        fetch: impl AsyncFn(&OutputFile, &File) -> Result<()>,
    ) -> Result<()> {
        // A conflict is reported before any file is written.
        let targets = files.iter().map(|file| self.target(&file.path)).collect::<Result<Vec<_>>>()?;
        for (file, target) in files.iter().zip(&targets) {
            let saved = self.save_file(file, target, &fetch).await;
            saved.with_context(|| format!("failed to save {}", target.display()))?;
        }
        Ok(())
    }

    fn target(&self, path: &str) -> Result<PathBuf> {
        ensure!(is_valid_path(path), "invalid file name {path:?} from the server: expected a relative path");
        let target = self.root.join(path);
        match target.symlink_metadata() {
            Ok(existing) if existing.is_file() => overwrite::check(&target, self.overwrite)?,
            Ok(_) => bail!("{} already exists, and is not a regular file", target.display()),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("failed to save {}", target.display())),
        }
        Ok(target)
    }

    async fn save_file(
        &self,
        file: &OutputFile,
        target: &Path,
        fetch: &impl AsyncFn(&OutputFile, &File) -> Result<()>,
    ) -> Result<()> {
        let dir = durable::parent(target);
        no_follow::create_dir_all(dir).context("failed to create its directory without following links")?;
        let mut partial =
            tempfile::Builder::new().permissions(Permissions::from_mode(FILE_MODE)).tempfile_in(dir)?;

        match (&file.content, &file.content_base64) {
            (Some(text), _) => partial.write_all(text.as_bytes())?,
            (None, Some(encoded)) => partial.write_all(&STANDARD.decode(encoded)?)?,
            (None, None) => fetch(file, partial.as_file()).await?,
        }
        let size = partial.as_file().metadata()?.len();
        ensure!(size == file.size, "received {size} bytes instead of {}", file.size);
        overwrite::persist(partial, target, self.overwrite)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn listed(path: &str, size: u64) -> OutputFile {
        OutputFile { path: path.to_owned(), size, content: None, content_base64: None }
    }

    async fn fetch(_: &OutputFile, mut to: &File) -> Result<()> {
        Ok(to.write_all(b"new")?)
    }

    #[tokio::test]
    async fn saves_only_complete_files() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let files = [
            OutputFile { content: Some("é".to_owned()), ..listed("text", 2) },
            OutputFile { content_base64: Some("/w==".to_owned()), ..listed("binary", 1) },
            listed("a/b/fetched", 3),
            listed("short", 4),
        ];
        assert!(OutputDir::create(dir.path(), false)?.save(&files, fetch).await.is_err());

        assert_eq!(fs::read_to_string(dir.path().join("text"))?, "é");
        assert_eq!(fs::read(dir.path().join("binary"))?, [0xff_u8]);
        assert_eq!(fs::read_to_string(dir.path().join("a/b/fetched"))?, "new");
        assert_eq!(fs::read_dir(dir.path())?.count(), 3);
        Ok(())
    }

    #[tokio::test]
    async fn replaces_a_file_only_on_request() -> Result<()> {
        let dir = tempfile::tempdir()?;
        fs::write(dir.path().join("b"), "old")?;
        let files = [listed("a", 3), listed("b", 3)];

        assert!(OutputDir::create(dir.path(), false)?.save(&files, fetch).await.is_err());
        assert!(!dir.path().join("a").exists());
        assert_eq!(fs::read_to_string(dir.path().join("b"))?, "old");

        OutputDir::create(dir.path(), true)?.save(&files, fetch).await?;
        assert_eq!(fs::read_to_string(dir.path().join("b"))?, "new");
        Ok(())
    }

    // Threat model: Runs
    #[tokio::test]
    async fn writes_nothing_outside_the_directory() -> Result<()> {
        let base = tempfile::tempdir()?;
        let outside = base.path().join("outside");
        fs::create_dir(&outside)?;
        let output = OutputDir::create(&base.path().join("output"), true)?;
        symlink(&outside, output.root.join("link"))?;
        symlink(outside.join("a"), output.root.join("dangling"))?;

        let absolute = format!("{}/a", outside.display());
        for path in ["../outside/a", absolute.as_str(), "link/a", "link/a/b", "dangling"] {
            assert!(output.save(&[listed(path, 3)], fetch).await.is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(&outside)?.count(), 0);
        Ok(())
    }
}

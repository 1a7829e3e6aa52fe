//! Builds a Go command for WASI 0.1, with working sockets and SIGTERM.
//!
//! `go build -overlay` supplies what Go's port and common dependencies lack, from the files in `languages/go`.
//! The project, the module cache and the Go installation are not modified. See decisions 33 and 59.

mod obstacles;
mod overlay;
mod packages;
mod replacements;
mod sqlite;
mod toolchain;

use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use self::toolchain::Toolchain;
use crate::{artifact, obstacle};

/// What to build. As with `go build`, `ldflags` and `tags` override the same flags in `GOFLAGS`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// A directory or file relative to the project, or an import path. The default is the only main package.
    pub package: Option<String>,
    /// Linker flags.
    pub ldflags: Option<String>,
    /// Build tags, separated by commas.
    pub tags: Option<String>,
}

/// Returns the module. Builds of the same project can run concurrently.
pub(super) async fn build(dir: &Path, options: &Options) -> Result<Vec<u8>> {
    let (dir, package) = match options.package.as_deref() {
        // The directory can belong to a nested module.
        Some(path) if dir.join(path).is_dir() => (dir.join(path), Some(".")),
        package => (dir.to_owned(), package),
    };
    let temporary = tempfile::tempdir().context("failed to create a temporary directory")?;
    let go = Toolchain::find(&dir, temporary.path(), options.tags.clone()).await?;
    let main = match package {
        Some(package) => package.to_owned(),
        None => packages::find_main(&go, &dir).await?,
    };
    let packages = packages::list(&go, "-deps", &main).await?;
    ensure!(
        !packages.last().is_some_and(|package| package.is_library()),
        "invalid --package: expected a main package"
    );
    let overlay = overlay::write(&go, &packages, temporary.path()).await?;

    let module = temporary.path().join("module");
    // `-trimpath` also keeps the temporary paths out of the keys of Go's build cache.
    let build = go.command("build").args(["-trimpath"]).option("-overlay", &overlay).option("-o", &module);
    let ldflags = options.ldflags.as_ref().map(|flags| format!("-ldflags={flags}"));
    if let Err(error) = build.args(ldflags).args(["--", main.as_str()]).run().await {
        // `go build` compiles nothing if a package fails to load, so it may have reported only some obstacles.
        let Ok(compiled) = packages::compile(&go, &overlay, &main).await else { return Err(error) };
        obstacle::ensure_none(&obstacles::find(&compiled, obstacles::uses_cgo))?;
        return Err(error);
    }
    artifact::read(&module)
}

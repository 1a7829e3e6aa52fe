//! Builds a Go command for WASI 0.1, with working sockets and SIGTERM.
//!
//! `go build -overlay` supplies what Go's port and common dependencies lack, from the files in `languages/go`.
//! The project, the module cache and the Go installation are not modified. See decisions 33 and 59.

mod overlay;
mod packages;
mod replacements;
mod toolchain;

use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use self::toolchain::Toolchain;
use super::artifact;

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
    let log = temporary.path().join("log");
    // `-trimpath` also keeps the temporary paths out of the keys of Go's build cache.
    let build = go.command("build").args(["-trimpath"]).option("-overlay", &overlay).option("-o", &module);
    let ldflags = options.ldflags.as_ref().map(|flags| format!("-ldflags={flags}"));
    let mut build = build.args(ldflags).args(["--", main.as_str()]);
    build.command.stderr(File::create(&log).context("failed to create a temporary file")?);
    let result = build.run().await;
    let log = std::fs::read(log).context("failed to read the output of `go build`")?;
    let log = String::from_utf8_lossy(&log);
    eprint!("{log}");
    result.map_err(|error| packages::explain_failure(&packages, &log).unwrap_or(error))?;
    artifact::read(&module)
}

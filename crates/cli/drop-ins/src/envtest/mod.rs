//! `coracle cluster envtest`: provides this binary under the names of envtest's servers, which [`crate::run`]
//! implements.

mod args;
mod serve;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_hint::WithHint as _;

use crate::Cli;
pub use args::{EnvtestArgs, EnvtestCommand};

/// A file name that envtest expects, and the binary that provides it.
type Asset = (&'static str, PathBuf);

/// Runs `coracle cluster envtest`.
pub fn run(arguments: EnvtestArgs, cli: &dyn Cli) -> Result<()> {
    match arguments.command {
        EnvtestCommand::Assets { dir } => {
            fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
            let dir = dir.canonicalize()?;
            for (name, program) in assets(arguments.kubectl, Some(&dir))? {
                link(&program, &dir.join(name))?;
            }
            println!("{}", dir.display());
            Ok(())
        }
        EnvtestCommand::Serve { port, versions } => {
            let assets = assets(arguments.kubectl, None)?;
            cli.block_on(Box::pin(serve::run(&assets, port, versions)))
        }
    }
}

/// The error of the `kubectl` placeholder. setup-envtest silently prefers the real servers to an assets directory
/// without `kubectl`, so this binary stands in for a missing one.
pub(crate) fn missing_kubectl() -> Result<()> {
    bail!(
        anyhow!("kubectl was not found when the envtest assets were created")
            .hint("install kubectl, and run `coracle cluster envtest assets` again")
    )
}

/// The servers and kubectl. A kubectl in `dir` is kept unless there is another one.
fn assets(kubectl: Option<PathBuf>, dir: Option<&Path>) -> Result<Vec<Asset>> {
    let exe = std::env::current_exe().context("failed to locate the coracle binary")?;
    let mut assets = vec![("etcd", exe.clone()), ("kube-apiserver", exe.clone())];
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path)
        .filter(|directory| dir.is_none() || directory.canonicalize().ok().as_deref() != dir);
    match kubectl.or_else(|| on_path.map(|directory| directory.join("kubectl")).find(|file| file.is_file())) {
        Some(kubectl) => {
            ensure!(kubectl.is_file(), "invalid --kubectl: {} is not a file", kubectl.display());
            // Do not resolve symlinks: version managers dispatch on the program name.
            assets.push(("kubectl", std::path::absolute(kubectl)?));
        }
        None if dir.is_some_and(|dir| dir.join("kubectl").is_file()) => {}
        None => {
            tracing::warn!("kubectl not found on PATH; tests that run kubectl will fail");
            assets.push(("kubectl", exe));
        }
    }
    Ok(assets)
}

/// Creates or replaces a symlink atomically, since another package's tests may be using it.
fn link(program: &Path, link: &Path) -> Result<()> {
    if link.canonicalize().is_ok_and(|target| program.canonicalize().is_ok_and(|program| program == target)) {
        return Ok(());
    }
    if link.exists() && !link.is_symlink() {
        bail!(
            anyhow!("{} already exists and is not a symlink", link.display())
                .hint("remove it, or choose another directory")
        );
    }
    let new = link.with_extension(std::process::id().to_string());
    let linked = std::os::unix::fs::symlink(program, &new).and_then(|()| fs::rename(&new, link));
    linked.with_context(|| format!("failed to create {}", link.display()))
}

//! Prepares the files with which the `arm64` steps boot a virtual machine: the packaged agent and Debian's kernel.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;

use super::state::embedded_commit;
use crate::conformance::stdout;

const TARBALL: &str = "agent.tar.gz";

/// Copies `tarball` to `dir`, and downloads the kernel unless `dir` already has it.
///
/// # Errors
/// If the tarball has no arm64 agent that was built from `commit`, or the download fails.
pub fn prepare(root: &Path, dir: &Path, tarball: &Path, commit: &str) -> Result<()> {
    let member = format!("coracle-{}-aarch64-unknown-linux-gnu-agent/coracle", env!("CARGO_PKG_VERSION"));
    let binary =
        Command::new("tar").arg("-xzOf").arg(tarball).arg(member).output().context("failed to run tar")?;
    ensure!(
        binary.status.success(),
        "failed to read the agent from {}: {}",
        tarball.display(),
        String::from_utf8_lossy(&binary.stderr).trim()
    );
    ensure!(
        embedded_commit(&binary.stdout, commit).is_some(),
        anyhow!("the arm64 agent was not built from the same commit as the binary")
            .hint("build both in a checkout without uncommitted changes")
    );

    fs::create_dir_all(dir)?;
    fs::write(dir.join(TARBALL), fs::read(tarball)?)?;
    if !dir.join("initramfs").exists() {
        stdout(Command::new(root.join(".ci/arm64-system")).arg(dir))?;
    }
    Ok(())
}

/// The variables with which the tests find the files in `dir`.
pub fn variables(dir: &Path) -> [(&'static str, PathBuf); 2] {
    [("CORACLE_ARM64_AGENT", dir.join(TARBALL)), ("CORACLE_ARM64_SYSTEM", dir.to_owned())]
}

//! Builds Coracle and `coracle-differential`, and runs the one on the other.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::cargo;
use crate::layers::metadata;

/// Runs the differential tests with `arguments`.
///
/// # Errors
/// If the build fails, or the tests find a difference.
pub fn run(root: &Path, arguments: &[String]) -> Result<()> {
    // Building both at once selects the same features of their dependencies.
    cargo(root, &["build", "--package=coracle", "--package=coracle-differential"])?;
    compare(root, arguments)
}

/// Like [`run`], for binaries that are already built.
///
/// # Errors
/// If the tests find a difference.
pub fn compare(root: &Path, arguments: &[String]) -> Result<()> {
    let directory = metadata(root)?.target_directory.join("debug");
    let mut command = Command::new(directory.join("coracle-differential"));
    if !arguments.iter().any(|argument| argument.split('=').next() == Some("--binary")) {
        command.arg("--binary").arg(directory.join("coracle"));
    }
    let status = command.args(arguments).status().context("failed to run coracle-differential")?;
    ensure!(status.success(), "the differential tests failed");
    Ok(())
}

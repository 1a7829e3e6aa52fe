//! Builds Coracle and `coracle-differential`, and runs the one on the other.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::cargo;
use crate::layers::metadata;

/// Runs the differential tests with `arguments`.
///
/// # Errors
/// If the build fails, or a difference fails the tests.
pub fn run(root: &Path, arguments: &[String]) -> Result<()> {
    build(root)?;
    compare(root, arguments)
}

/// Builds both binaries at once, which selects the same features of their dependencies.
///
/// # Errors
/// If the build fails.
pub fn build(root: &Path) -> Result<()> {
    cargo(root, &["build", "--package=coracle", "--package=coracle-differential"])
}

/// Like [`run`], for binaries that are already built.
///
/// # Errors
/// If a difference fails the tests.
pub fn compare(root: &Path, arguments: &[String]) -> Result<()> {
    let status = command(root, arguments)?.status().context("failed to run coracle-differential")?;
    ensure!(status.success(), "the differential tests failed");
    Ok(())
}

/// The command that runs the tests. It selects the debug build, unless `arguments` name a binary.
///
/// # Errors
/// If the build directory cannot be determined.
pub fn command(root: &Path, arguments: &[String]) -> Result<Command> {
    let directory = metadata(root)?.target_directory.join("debug");
    let mut command = Command::new(directory.join("coracle-differential"));
    if !arguments.iter().any(|argument| argument.split('=').next() == Some("--binary")) {
        command.arg("--binary").arg(directory.join("coracle"));
    }
    command.args(arguments);
    Ok(command)
}

//! Builds Coracle as the README describes, and runs `coracle-bench` on it.

use std::path::Path;

use anyhow::{Context as _, Result};

use crate::cargo;
use crate::layers::metadata;

/// Flags of `coracle-bench` with which Coracle need not be built.
const NO_BUILD: [&str; 4] = ["--binary", "--render", "--help", "-h"];

/// Runs the benchmarks with `arguments`, in which paths are relative to `root`.
///
/// # Errors
/// If a build or a benchmark fails.
pub fn run(root: &Path, arguments: &[String]) -> Result<()> {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut flags = arguments.iter().filter_map(|argument| argument.split('=').next());
    if flags.any(|flag| NO_BUILD.contains(&flag)) {
        return harness(root, &arguments);
    }
    cargo(root, &["build", "--release", "-p", "coracle"])?;
    let binary = metadata(root)?.target_directory.join("release/coracle");
    let binary = binary.to_str().context("invalid binary path: expected UTF-8")?;
    harness(root, &[&["--binary", binary], arguments.as_slice()].concat())
}

fn harness(root: &Path, arguments: &[&str]) -> Result<()> {
    cargo(root, &[&["run", "--release", "-p", "coracle-bench", "--"], arguments].concat())
}

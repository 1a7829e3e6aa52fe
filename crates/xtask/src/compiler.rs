//! Queries the Rust compiler.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// Returns the host's target triple.
///
/// # Errors
/// If `rustc` cannot be run or fails.
pub fn host_target() -> Result<String> {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output =
        Command::new(rustc).args(["--print", "host-tuple"]).output().context("failed to run rustc")?;
    ensure!(output.status.success(), "rustc failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

//! Queries the Rust compiler.

use std::process::Command;

use anyhow::Result;

use crate::conformance::stdout;

/// Returns the host's target triple.
///
/// # Errors
/// If `rustc` cannot be run or fails.
pub fn host_target() -> Result<String> {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    Ok(stdout(Command::new(rustc).args(["--print", "host-tuple"]))?.trim().to_owned())
}

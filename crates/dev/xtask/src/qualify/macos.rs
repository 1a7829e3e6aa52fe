//! Type-checks and lints the binary for macOS. Nothing is linked or run, so this needs no Mac or Apple SDK.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use anyhow::{Result, anyhow, ensure};
use coracle_hint::WithHint as _;

use crate::conformance::stdout;

const TARGET: &str = "aarch64-apple-darwin";
/// Names the `bin` directory of a Rust toolchain that has [`TARGET`], if the default toolchain does not.
const TOOLCHAIN_VARIABLE: &str = "CORACLE_MACOS_TOOLCHAIN";
/// Supplies the C compiler and the macOS headers for build scripts.
const ZIGBUILD: &str = "cargo-zigbuild";

/// Checks the prerequisites of [`lint_command`].
///
/// # Errors
/// If `cargo-zigbuild` or the target's standard library is missing.
pub fn check_tools(root: &Path) -> Result<()> {
    ensure!(
        crate::installed(ZIGBUILD),
        anyhow!("the macos step requires {ZIGBUILD}").hint("run `pip install cargo-zigbuild ziglang`")
    );

    let libraries = stdout(command(root, "rustc").args(["--print", "target-libdir", "--target", TARGET]))?;
    ensure!(
        Path::new(libraries.trim()).is_dir(),
        anyhow!("the macos step requires the Rust target {TARGET}")
            .hint(format!("run `rustup target add {TARGET}`, or set {TOOLCHAIN_VARIABLE}"))
    );
    Ok(())
}

/// The command that fails on any error or warning for the target.
///
/// # Errors
/// If a directory cannot be created in `scratch`.
pub fn lint_command(root: &Path, scratch: &Path) -> Result<Command> {
    let empty_console = scratch.join("console");
    fs::create_dir_all(&empty_console)?;

    let mut command = command(root, ZIGBUILD);
    command.args(["clippy", "--locked", "-p", "coracle", "--target", TARGET, "--", "-D", "warnings"]);
    // Neither the C objects nor the console are used.
    command.env("CFLAGS_aarch64_apple_darwin", "-O0").env("CORACLE_CONSOLE_DIST", empty_console);
    Ok(command)
}

/// Prepares a command that uses the selected toolchain.
fn command(root: &Path, program: &str) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root);

    if let Some(mut path) = env::var_os(TOOLCHAIN_VARIABLE) {
        path.push(":");
        path.push(env::var_os("PATH").unwrap_or_default());
        // Cargo has set `CARGO` to itself for xtask.
        command.env("PATH", path).env_remove("CARGO");
    }
    command
}

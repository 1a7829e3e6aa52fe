//! Finds cargo-nextest, and installs it in the build directory if the machine has none that is recent enough.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::layers::metadata;
use crate::{cargo_command, tool_command};

const PROGRAM: &str = "cargo-nextest";
/// The version to install. `.config/nextest.toml` has the oldest one that works.
const VERSION: &str = "0.9.154";

/// Returns `cargo nextest`, without further arguments.
///
/// # Errors
/// If the installation fails.
pub fn command(root: &Path) -> Result<Command> {
    let prefix = metadata(root)?.target_directory.join("tools");
    let private = prefix.join("bin").join(PROGRAM);
    for program in [OsStr::new(PROGRAM), private.as_os_str()] {
        let probe = nextest(root, program).args(["show-config", "version"]).output();
        if probe.is_ok_and(|output| output.status.success()) {
            return Ok(nextest(root, program));
        }
    }

    install(root, &prefix)?;
    Ok(nextest(root, private.as_os_str()))
}

fn nextest(root: &Path, program: &OsStr) -> Command {
    let mut command = tool_command(root, program);
    command.arg("nextest");
    command
}

/// Installs an unoptimized build, since optimizing takes longer than it saves.
fn install(root: &Path, prefix: &Path) -> Result<()> {
    let arguments = [
        "install",
        PROGRAM,
        "--version",
        VERSION,
        "--locked",
        "--debug",
        "--no-default-features",
        "--features=default-no-update",
        "--config=profile.dev.debug=false",
        "--config=profile.dev.incremental=false",
    ];
    let mut command = cargo_command(root, &arguments);
    command.arg("--root").arg(prefix);
    crate::run(&mut command, &arguments)
}

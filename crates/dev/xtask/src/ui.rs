//! Builds and tests the web console in `ui/`, for the browser tests and for the license list of a release.
//! `crates/control-plane/console/build.rs` builds the copy that the binary embeds.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use semver::Version;

/// Vite's output directory.
pub const DIST: &str = "ui/dist";
/// The oldest supported Node.js version, as in `ui/package.json`.
const NODE_MIN: Version = Version::new(26, 0, 0);

/// Whether npm and a supported Node.js version are installed.
pub fn has_toolchain() -> bool {
    let Ok(output) = Command::new("node").args(["--print", "process.versions.node"]).output() else {
        return false;
    };
    let version = Version::parse(String::from_utf8_lossy(&output.stdout).trim());
    crate::installed("npm") && version.is_ok_and(|version| version >= NODE_MIN)
}

/// Builds the console.
///
/// # Errors
/// If npm is missing or fails.
pub fn build(root: &Path) -> Result<()> {
    ensure!(has_toolchain(), "building the console requires Node.js {NODE_MIN} or later with npm");
    let dir = root.join("ui");
    install(&dir)?;
    npm(&dir, &["run", "build"])
}

/// Runs the unit tests. Browser tests run with the binary's tests.
///
/// # Errors
/// If a test fails.
pub fn test(root: &Path) -> Result<()> {
    npm(&root.join("ui"), &["test"])
}

/// Runs `npm ci` in `dir` unless its lock file is already installed.
///
/// # Errors
/// If npm fails.
pub fn install(dir: &Path) -> Result<()> {
    let lock = fs::read(dir.join("package-lock.json"))?;
    let installed = dir.join("node_modules/.installed");
    if fs::read(&installed).is_ok_and(|known| known == lock) {
        return Ok(());
    }
    npm(dir, &["ci", "--ignore-scripts", "--no-audit", "--no-fund"])?;
    Ok(fs::write(installed, lock)?)
}

fn npm(dir: &Path, arguments: &[&str]) -> Result<()> {
    println!("$ npm {}", arguments.join(" "));
    let status = Command::new("npm").args(arguments).current_dir(dir).status();
    ensure!(status.context("failed to run npm")?.success(), "npm {} failed", arguments.join(" "));
    Ok(())
}

//! Builds the portable binaries that a release contains.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;

use crate::conformance::stdout;
use crate::layers::metadata;
use crate::{cargo_command, compiler, run, ui};

/// The oldest supported glibc: that of CentOS 7 and manylinux2014.
const GLIBC: &str = "2.17";
/// The commit that the binary reports, and that `cargo xtask qualify` looks for.
const COMMIT_VARIABLE: &str = "CORACLE_GIT_COMMIT";

/// Builds the console and the full binary for `target` or the host, and prints the binary's path.
///
/// # Errors
/// If a tool is missing, a build fails, or the binary does not contain the console.
pub fn build(root: &Path, target: Option<String>) -> Result<()> {
    let target = target.map_or_else(compiler::host_target, Ok)?;
    let prebuilt = std::env::var_os("CORACLE_CONSOLE_DIST");
    if prebuilt.is_none() {
        ui::build(root)?;
    }
    let console = prebuilt.map_or_else(|| root.join(ui::DIST), PathBuf::from);
    let binary = build_full(root, &target)?;
    let read =
        |path: &Path| std::fs::read(path).with_context(|| format!("failed to read {}", path.display()));
    check_console(&read(&binary)?, &read(&console.join("index.html"))?)?;
    println!("{}", binary.display());
    Ok(())
}

/// Builds the full binary and returns its path.
///
/// # Errors
/// If the build fails, or `cargo-zigbuild` is missing.
pub fn build_full(root: &Path, target: &str) -> Result<PathBuf> {
    compile(root, target, "dist", &[])
}

/// Builds the agent-only binary and returns its path.
///
/// # Errors
/// If the build fails, or `cargo-zigbuild` is missing.
pub fn build_agent(root: &Path, target: &str) -> Result<PathBuf> {
    compile(root, target, "agent", &["--no-default-features"])
}

/// The console's build script only warns if npm fails, and Cargo reuses that result.
fn check_console(binary: &[u8], page: &[u8]) -> Result<()> {
    ensure!(
        !page.is_empty() && binary.windows(page.len()).any(|window| window == page),
        anyhow!("the binary does not contain this checkout's console")
            .hint("run `touch ui/package.json`, and build again")
    );
    Ok(())
}

fn compile(root: &Path, target: &str, profile: &str, features: &[&str]) -> Result<PathBuf> {
    ensure!(target.ends_with("-linux-gnu"), "invalid target {target}: expected ARCH-unknown-linux-gnu");
    ensure!(
        crate::installed("cargo-zigbuild"),
        anyhow!("portable Linux builds require cargo-zigbuild")
            .hint("run `pip install cargo-zigbuild ziglang`")
    );
    let versioned = format!("{target}.{GLIBC}");
    let mut arguments =
        vec!["zigbuild", "-p", "coracle", "--profile", profile, "--target", versioned.as_str()];
    arguments.extend_from_slice(features);
    let mut command = cargo_command(root, &arguments);
    if std::env::var_os(COMMIT_VARIABLE).is_none() {
        match commit_variables(|arguments| git(root, arguments)) {
            Ok(variables) => {
                command.envs(variables);
            }
            Err(error) => println!("warning: building without a commit hash: {error:#}"),
        }
    }
    // Ignore local flags, such as `target-cpu=native`.
    run(command.env("CARGO_ENCODED_RUSTFLAGS", ""), &arguments)?;
    Ok(metadata(root)?.target_directory.join(target).join(profile).join("coracle"))
}

/// Returns the variables that embed the commit and its date, unless the sources differ from that commit.
fn commit_variables(git: impl Fn(&[&str]) -> Result<String>) -> Result<[(&'static str, String); 2]> {
    let changes = git(&["status", "--porcelain", "--untracked-files=normal"])?;
    ensure!(changes.is_empty(), "the checkout has uncommitted changes");
    let date = git(&["log", "-1", "--no-show-signature", "--date=format-local:%FT%TZ", "--format=%cd"])?;
    Ok([(COMMIT_VARIABLE, git(&["rev-parse", "HEAD"])?), ("CORACLE_BUILD_DATE", date)])
}

/// Runs Git in `root` and returns its trimmed output.
///
/// # Errors
/// If the command fails.
pub fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    Ok(stdout(Command::new("git").current_dir(root).env("TZ", "UTC").args(arguments))?.trim().to_owned())
}

/// Removes a directory if it exists.
///
/// # Errors
/// If the removal fails.
pub fn remove_dir(dir: &Path) -> Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("failed to remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn embeds_the_commit_only_if_the_checkout_is_clean() {
        let variables = |changes: &str| {
            commit_variables(|arguments| {
                Ok(String::from(if arguments[0] == "status" { changes } else { "abc" }))
            })
        };
        assert!(variables("").is_ok_and(|[commit, _]| commit == (COMMIT_VARIABLE, "abc".to_owned())));
        assert!(variables("M Cargo.toml").is_err());
    }

    #[test]
    fn rejects_a_binary_without_the_console() {
        assert!(check_console(b"code<html>data", b"<html>").is_ok());
        assert!(check_console(b"code and data", b"<html>").is_err());
        assert!(check_console(b"code and data", b"").is_err());
    }
}

//! Builds `coracle` commands, and runs commands to completion.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail};
use coracle_test_support::{CODE_CACHE_VARIABLE, external_binary, isolated};

/// Node flags with which a test does not depend on how full the machine's disk is.
pub(crate) const IGNORE_DISK_USAGE: [&str; 2] = ["--eviction-hard=", "--image-gc-high-threshold=100"];

/// The path of the binary under test. Tests must not locate it in any other way, or qualification would miss them.
pub(crate) fn coracle_binary() -> &'static str {
    external_binary().unwrap_or(env!("CARGO_BIN_EXE_coracle"))
}

/// Returns a `coracle` command for the data directory `data`. See [`isolated`] for its stderr.
pub(crate) fn coracle(data: &Path, arguments: &[&str]) -> Command {
    let mut command = isolated(coracle_binary());
    match arguments {
        [name @ ("up" | "agent"), flags @ ..] if flags.first().is_some_and(|flag| flag.starts_with('-')) => {
            command.arg(name).args(IGNORE_DISK_USAGE).args(flags)
        }
        _ => command.args(arguments),
    };
    // Without `KUBECONFIG`, commands would use the current context of the user who runs the tests.
    command.env("KUBECONFIG", data.join("kubeconfig")).env("CORACLE_DATA_DIR", data);
    command
}

/// Makes a command use its default code cache instead of the one that tests share.
pub(crate) fn cold(mut command: Command) -> Command {
    command.env(CODE_CACHE_VARIABLE, "");
    command
}

/// Returns a command that runs `command` through `wrapper`, a program that executes its remaining arguments.
pub(crate) fn wrap(wrapper: &[&str], command: &Command) -> Command {
    let mut wrapped = isolated(wrapper[0]);
    wrapped.args(&wrapper[1..]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    if let Some(dir) = command.get_current_dir() {
        wrapped.current_dir(dir);
    }
    wrapped
}

/// Returns `flags`, preceded by the `defaults` that they do not set. Each default has the form `--name=value`.
pub(super) fn with_defaults(mut defaults: Vec<String>, flags: &[&str]) -> Vec<String> {
    defaults.retain(|default| flags.iter().all(|flag| flag_name(flag) != flag_name(default)));
    defaults.extend(flags.iter().map(|flag| (*flag).to_owned()));
    defaults
}

pub(super) fn flag_name(flag: &str) -> &str {
    flag.split_once('=').map_or(flag, |(name, _)| name)
}

/// Runs a `coracle` command that must succeed, and returns its trimmed stdout.
pub(crate) fn output(data: &Path, arguments: &[&str]) -> String {
    stdout(&mut coracle(data, arguments)).trim().to_owned()
}

/// Runs a `coracle` command that must fail, and returns its stderr.
pub(crate) fn failure(data: &Path, arguments: &[&str]) -> String {
    expect_exit(1, &mut coracle(data, arguments)).1
}

/// Runs a command that must succeed, and returns its stdout.
pub(crate) fn stdout(command: &mut Command) -> String {
    expect_exit(0, command).0
}

/// Runs a command that must exit with `code`. Returns its stdout and stderr.
pub(crate) fn expect_exit(code: i32, command: &mut Command) -> (String, String) {
    run_to_exit(code, command).unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Runs a command and returns its stdout, or an error with its stderr.
pub(crate) fn try_stdout(command: &mut Command) -> Result<String> {
    Ok(run_to_exit(0, command)?.0)
}

/// Like [`expect_exit`], but returns an error with the command's stderr. Its stdout goes to the test's output then.
pub(crate) fn run_to_exit(code: i32, command: &mut Command) -> Result<(String, String)> {
    let output = command.output()?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.code() != Some(code) {
        eprint!("{}", String::from_utf8_lossy(&output.stdout));
        bail!("{}: {stderr}", output.status);
    }
    Ok((String::from_utf8(output.stdout)?, stderr))
}

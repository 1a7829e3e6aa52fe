//! Runs a single test of this binary in a separate process.

use std::{
    env,
    process::{Command, Output},
};

/// Set in the process that [`delegate`] starts.
const DELEGATED: &str = "CORACLE_TEST_DELEGATED";

/// The command that runs the test with the full name `name`.
pub(crate) fn command(name: &str) -> Command {
    let mut command = Command::new(env::current_exe().expect("failed to locate the test binary"));
    command.args(["--exact", name, "--nocapture", "--test-threads=1"]);
    command
}

/// Whether the test ran and passed. The process also succeeds if no test has the name.
pub(crate) fn has_passed(output: &Output) -> bool {
    output.status.success() && String::from_utf8_lossy(&output.stdout).contains(" 1 passed;")
}

/// Runs the calling test, `name`, in a separate process, so that other tests do not affect its measurements.
/// Returns `true` once it has passed there, and `false` in that process.
pub(crate) fn delegate(name: &str) -> bool {
    if env::var_os(DELEGATED).is_some() {
        return false;
    }
    let output = command(name).env(DELEGATED, "1").output().expect("failed to start the test binary");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(has_passed(&output), "{stdout}{stderr}");
    true
}

//! Runs native code under confinement. Each test runs itself again in child processes.

#![cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
#![allow(unsafe_code)]

mod allowed;
mod forbidden;
mod setup;

use std::process::{Command, ExitStatus, Stdio};

const CASE_VARIABLE: &str = "CORACLE_CONFINEMENT_CASE";
/// The exit code of a child that reached the end. The harness exits with 0 even if it finds no test.
const PASSED: i32 = 200;

/// The case to run, if this process is a child.
fn case() -> Option<String> {
    std::env::var(CASE_VARIABLE).ok()
}

/// Runs `test`, a path below this module, on the main thread of a child, in an empty directory.
fn run(test: &str, case: &str) -> ExitStatus {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.arg(format!("tests::{test}")).args(["--exact", "--nocapture", "--test-threads=1"]);
    command.env(CASE_VARIABLE, case).stdout(Stdio::null()).current_dir(dir.path()).status().unwrap()
}

/// Runs `body` in a child, where it must not panic.
fn in_child(test: &str, body: impl FnOnce()) {
    if case().is_some() {
        body();
        std::process::exit(PASSED);
    }
    let status = run(test, "only");
    assert_eq!(status.code(), Some(PASSED), "{status}");
}

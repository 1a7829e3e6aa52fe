//! Runs tests against the libraries of the release profile, without optimising the tests themselves.
//!
//! A crate's unit tests are a second build of the whole crate, and Cargo has one level of optimisation for both. So this
//! program stands between Cargo and the compiler (`RUSTC_WRAPPER`), and lowers the level for test programs alone. Cargo
//! does not count a wrapper among the reasons to build anew, so all else is shared with `cargo build --release`.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::compiler::Compiler;
use crate::{cargo_command, run};

/// Set where this program is Cargo's wrapper.
const WRAPS: &str = "XTASK_WRAPS_RUSTC";
/// The last of two flags counts. Assertions are named since that level would switch them on.
const UNOPTIMISED: [&str; 2] = ["-Copt-level=0", "-Cdebug-assertions=off"];

/// `cargo test` of the workspace with further arguments. A program that `CORACLE_TEST_RUNNER` names starts every test
/// program, as CI does to run them as an ordinary user.
///
/// # Errors
/// When a test does not compile, or fails.
pub fn cargo_test(root: &Path, more: &[&str]) -> Result<()> {
    let arguments = [&["test", "--release", "--workspace"], more].concat();
    let mut command = cargo_command(root, &arguments);
    // A wrapper of the user's, such as a cache, stays.
    if env::var_os("RUSTC_WRAPPER").is_none() {
        command.env("RUSTC_WRAPPER", env::current_exe()?).env(WRAPS, "1");
    }
    if let Some(runner) = env::var_os("CORACLE_TEST_RUNNER") {
        let host = Compiler::ask()?.host.to_ascii_uppercase().replace('-', "_");
        command.env(format!("CARGO_TARGET_{host}_RUNNER"), runner);
    }
    run(&mut command, &arguments)
}

/// Becomes the compiler where Cargo has started this program as its wrapper, and returns otherwise.
///
/// # Errors
/// When the compiler does not start.
pub fn compile_if_wrapper() -> Result<()> {
    if env::var_os(WRAPS).is_none() {
        return Ok(());
    }
    let mut arguments = env::args_os().skip(1);
    let mut rustc = Command::new(arguments.next().context("Cargo names no compiler")?);
    let arguments: Vec<OsString> = arguments.collect();
    rustc.args(&arguments);
    if arguments.iter().any(|argument| argument == "--test") {
        rustc.args(UNOPTIMISED);
    }
    Err(rustc.exec()).context("the compiler does not start")
}

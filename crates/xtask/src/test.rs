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
use crate::layers::{Metadata, metadata};
use crate::{cargo_command, run};

/// Set where this program is Cargo's wrapper.
const WRAPS: &str = "XTASK_WRAPS_RUSTC";
/// The last of two flags counts. Assertions are named since that level would switch them on.
const UNOPTIMISED: [&str; 2] = ["-Copt-level=0", "-Cdebug-assertions=off"];
/// Overrides of the release profile for each crate in [`Build::Incremental`]. A change compiles whole units, so they are small.
const INCREMENTAL: [&str; 3] = ["opt-level=0", "incremental=true", "codegen-units=256"];
/// A member of the workspace that openraft depends on, which would be compiled again with it.
const PATCHED_DEPENDENCY: &str = "base2histogram";

/// How Coracle's own crates are compiled. Dependencies are always those of `cargo build --release`.
#[derive(Clone, Copy)]
pub enum Build {
    /// As in the program.
    Optimised,
    /// Unoptimised, and after a change only what it affects. Cargo keeps these beside the optimised ones.
    Incremental,
}

/// `cargo test` of the workspace with further arguments. A program that `CORACLE_TEST_RUNNER` names starts every test
/// program, as CI does to run them as an ordinary user.
///
/// # Errors
/// When a test does not compile, or fails.
pub fn cargo_test(root: &Path, build: Build, extra: &[&str]) -> Result<()> {
    let arguments = [&["test", "--release", "--workspace"], extra].concat();
    let mut command = cargo_command(root, &[]);
    match build {
        Build::Incremental => configure_incremental(&mut command, &metadata(root)?),
        // A wrapper of the user's, such as a cache, stays.
        Build::Optimised if env::var_os("RUSTC_WRAPPER").is_some() => {}
        Build::Optimised => _ = command.env("RUSTC_WRAPPER", env::current_exe()?).env(WRAPS, "1"),
    }
    command.args(&arguments);
    if let Some(runner) = env::var_os("CORACLE_TEST_RUNNER") {
        let host = Compiler::detect()?.host.to_ascii_uppercase().replace('-', "_");
        command.env(format!("CARGO_TARGET_{host}_RUNNER"), runner);
    }
    run(&mut command, &arguments)
}

/// A profile of its own would say this more briefly, but would compile all dependencies again.
fn configure_incremental(cargo: &mut Command, metadata: &Metadata) {
    for name in metadata.package_names().filter(|name| *name != PATCHED_DEPENDENCY) {
        for setting in INCREMENTAL {
            cargo.arg(format!("--config=profile.release.package.{name}.{setting}"));
        }
    }
    // The slow program must not replace `target/release/coracle`.
    cargo.env("CARGO_BUILD_BUILD_DIR", &metadata.build_directory);
    cargo.env("CARGO_TARGET_DIR", metadata.target_directory.join("incremental"));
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

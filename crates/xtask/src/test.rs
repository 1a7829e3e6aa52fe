//! Runs tests against the libraries of the release profile, without optimising the tests themselves.
//!
//! A crate's unit tests are a second build of the whole crate, and Cargo uses one optimisation level for
//! both. So xtask acts as `RUSTC_WRAPPER` and lowers the level for test binaries only. The wrapper is not
//! part of Cargo's fingerprint, so everything else is shared with `cargo build --release`.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::compiler::Compiler;
use crate::layers::{Metadata, metadata};
use crate::{cargo_command, run};

/// Set when xtask runs as the rustc wrapper.
const WRAPS: &str = "XTASK_WRAPS_RUSTC";
/// Later flags override earlier ones. Debug assertions are disabled explicitly, since level 0 would enable
/// them.
const UNOPTIMISED: [&str; 2] = ["-Copt-level=0", "-Cdebug-assertions=off"];
/// Per-crate overrides of the release profile for [`Build::Incremental`]. Many small codegen units keep
/// rebuilds short.
const INCREMENTAL: [&str; 3] = ["opt-level=0", "incremental=true", "codegen-units=256"];
/// Workspace members that libraries depend on; overriding them would rebuild those.
const PATCHED_DEPENDENCIES: [&str; 2] = ["base2histogram", "schemars"];

/// How Coracle's own crates are compiled. Dependencies are always those of `cargo build --release`.
#[derive(Clone, Copy)]
pub enum Build {
    /// As in the release binary.
    Optimised,
    /// Unoptimised and incremental. Cargo keeps these artefacts alongside the optimised ones.
    Incremental,
}

/// Runs `cargo test` on the workspace with extra arguments. `CORACLE_TEST_RUNNER` sets a runner for the test
/// binaries, which CI uses to run them as an ordinary user.
///
/// # Errors
/// When a test does not compile, or fails.
pub fn cargo_test(root: &Path, build: Build, extra: &[&str]) -> Result<()> {
    let arguments = [&["test", "--release", "--workspace"], extra].concat();
    let mut command = cargo_command(root, &[]);
    match build {
        Build::Incremental => configure_incremental(&mut command, &metadata(root)?),
        // Keep the user's own wrapper, such as a cache.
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

/// Uses per-package overrides, since a separate profile would rebuild all dependencies.
fn configure_incremental(cargo: &mut Command, metadata: &Metadata) {
    for name in metadata.package_names().filter(|name| !PATCHED_DEPENDENCIES.contains(name)) {
        for setting in INCREMENTAL {
            cargo.arg(format!("--config=profile.release.package.{name}.{setting}"));
        }
    }
    // The unoptimised binary must not replace `target/release/coracle`.
    cargo.env("CARGO_BUILD_BUILD_DIR", &metadata.build_directory);
    cargo.env("CARGO_TARGET_DIR", metadata.target_directory.join("incremental"));
}

/// Execs rustc if Cargo started xtask as its wrapper; otherwise returns.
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

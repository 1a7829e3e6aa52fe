//! `cargo xtask`: the checks that every change must pass, and build and release tasks.

mod bench;
mod bindings;
mod compiler;
mod conformance;
mod differential;
mod dist;
mod features;
mod fuzz;
mod kubernetes;
mod layers;
mod lint;
mod modules;
mod nextest;
mod purity;
mod qualify;
mod release;
mod test;
mod tidy;
mod ui;
mod verify;
mod wasm;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, bail};
use clap::{Parser, Subcommand};
use coracle_hint::Message;

#[derive(Parser)]
#[command(about = "Development tasks for the Coracle repository")]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Build and run the tests, and report those that were skipped
    Test(test::Options),
    /// Run formatting checks, lints, architecture checks and tests
    Verify(verify::Verify),
    /// Run the formatting checks, linters and type checkers, except Clippy for the workspace
    Lint(lint::Lint),
    /// Format the code and apply Clippy's automatic fixes
    Fix,
    /// Run the Kubernetes conformance suite with the `e2e.test` binary on PATH
    Conformance(conformance::Conformance),
    /// Run the long test suites against a release binary, and write the qualification report
    Qualify(qualify::Qualify),
    /// Compare a release build with the peers on PATH, or run the soak test
    #[command(disable_help_flag = true)]
    Bench {
        /// Sections and options; see `cargo xtask bench --help`
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        arguments: Vec<String>,
    },
    /// Send generated inputs to Kubernetes and to a debug build, and report the differences
    #[command(disable_help_flag = true)]
    Differential {
        /// Suites and options; see `cargo xtask differential --help`
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        arguments: Vec<String>,
    },
    /// Run the fuzz targets with cargo-fuzz and the nightly toolchain
    Fuzz(fuzz::Fuzz),
    /// Build the portable binary that `release` packages
    Dist {
        /// Linux target to build with cargo-zigbuild [default: the host]
        #[arg(long, value_name = "TRIPLE")]
        target: Option<String>,
    },
    /// Build release artifacts: tarballs, and Debian, Python and npm packages
    Release(release::Release),
    /// Generate the protobuf, merge and per-version tables in `crates/common/api/data`
    UpdateKubernetes {
        /// Fail if a table is out of date, instead of writing it
        #[arg(long)]
        check: bool,
    },
    /// Rebuild the committed WebAssembly modules with pinned toolchains
    Wasm {
        /// Modules to build, such as `toolbox` [default: all]
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Fail if a module differs from the committed file, instead of writing it
        #[arg(long)]
        check: bool,
    },
    /// Print the dependencies between the workspace's crates
    Map,
}

fn main() -> ExitCode {
    let Err(error) = run_task() else { return ExitCode::SUCCESS };
    eprintln!("Error: {}", Message::from_error(&*error).lines());
    ExitCode::FAILURE
}

fn run_task() -> Result<()> {
    let root = root()?;
    match Cli::parse().task {
        Task::Test(tests) => test::run(&root, &[], &tests),
        Task::Verify(verify) => verify.run(&root),
        Task::Lint(lint) => lint.run(&root),
        Task::Fix => fix(&root),
        Task::Conformance(conformance) => conformance.run(&root),
        Task::Qualify(qualify) => qualify.run(&root),
        Task::Bench { arguments } => bench::run(&root, &arguments),
        Task::Differential { arguments } => differential::run(&root, &arguments),
        Task::Fuzz(fuzz) => fuzz.run(&root),
        Task::Dist { target } => dist::build(&root, target),
        Task::Release(release) => release.run(&root),
        Task::UpdateKubernetes { check: true } => kubernetes::check(&root),
        Task::UpdateKubernetes { check: false } => kubernetes::update(&root),
        Task::Wasm { names, check: true } => wasm::compare(&root, &names),
        Task::Wasm { names, check: false } => wasm::rebuild(&root, &names),
        Task::Map => {
            print!("{}", layers::map(&root)?);
            Ok(())
        }
    }
}

fn fix(root: &Path) -> Result<()> {
    cargo(root, &["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"])?;
    lint::format(root)
}

fn cargo(root: &Path, arguments: &[&str]) -> Result<()> {
    run(&mut cargo_command(root, arguments), arguments)
}

fn cargo_program() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

fn cargo_command(root: &Path, arguments: &[&str]) -> Command {
    let mut command = tool_command(root, &cargo_program());
    command.args(arguments);
    command
}

/// Returns a command for Cargo, or for a program that runs it.
fn tool_command(root: &Path, program: &OsStr) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root);
    // Remove the variables that Cargo set for xtask. Build scripts (ring's) track them, so half the tree
    // would be rebuilt after each manual build.
    let variables = std::env::vars_os().map(|(name, _)| name);
    for name in variables
        .filter(|name| name.to_string_lossy().starts_with("CARGO_PKG_") || name == "CARGO_MANIFEST_DIR")
    {
        command.env_remove(name);
    }
    command
}

fn run(command: &mut Command, arguments: &[&str]) -> Result<()> {
    println!("$ cargo {}", arguments.join(" "));
    let status = command.status().context("failed to run cargo")?;
    if !status.success() {
        bail!("cargo {} failed", arguments.join(" "));
    }
    Ok(())
}

fn installed(tool: &str) -> bool {
    find_on_path(tool).is_some()
}

fn find_on_path(tool: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join(tool)).find(|path| path.is_file())
}

fn root() -> Result<PathBuf> {
    // Prefer the run-time value, since several checkouts may share one build directory.
    let manifest =
        std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let manifest = PathBuf::from(manifest);
    manifest.ancestors().nth(3).map(Path::to_owned).context("failed to locate the workspace root")
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::Cli;

    #[test]
    fn verify_accepts_test_options_only_if_it_runs_tests() {
        for (line, is_valid) in [
            ("xtask verify --differential --deny-skips --slow backup::", true),
            ("xtask verify --no-tests", true),
            ("xtask verify --no-tests --slow", false),
            ("xtask verify --no-tests --differential", false),
        ] {
            assert_eq!(Cli::try_parse_from(line.split(' ')).is_ok(), is_valid, "{line}");
        }
    }
}

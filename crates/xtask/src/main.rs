//! `cargo xtask`: the checks that every change must pass, and build and release tasks.

mod arm64;
mod compiler;
mod dist;
mod layers;
mod modules;
mod release;
mod test;
mod tidy;
mod ui;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::{Parser, Subcommand};

use crate::test::Build;

const LINT: [&str; 7] = ["clippy", "--release", "--workspace", "--all-targets", "--", "-D", "warnings"];
/// Cargo holds the build lock while it checks that the tests are up to date. If clippy started first, the
/// tests would wait for it.
const TESTS_HEAD_START: Duration = Duration::from_secs(5);

#[derive(Parser)]
#[command(about = "Chores of the Coracle repository")]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Checks everything that CI checks.
    Verify {
        /// Leave the tests and the console out: formatting, lints, module docs, dependency directions and circles only.
        #[arg(long)]
        no_tests: bool,
    },
    /// Runs tests as the gate does: the program optimised, the tests themselves not.
    #[command(disable_help_flag = true)]
    Test {
        /// Leave Coracle's own crates unoptimised too, and compile them incrementally. Must come first.
        #[arg(short, long)]
        incremental: bool,
        /// Those of `cargo test`, such as `--test e2e NAME`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Mends what can be mended by a program: formatting and machine-applicable lints.
    Fix,
    /// Builds the web console with npm; the next build of the program embeds it.
    Ui,
    /// Builds the program that ships, optimised for its work under load. Takes two builds.
    Dist {
        /// Build it as `release` does for this target, so that it runs on old systems too.
        #[arg(long, value_name = "TRIPLE")]
        target: Option<String>,
    },
    /// Makes the files of a release: tarballs, packages for Debian, Python and npm, an image.
    Release(release::Release),
    /// Builds the agent for arm64, and has it run a pod under qemu beside a node of this machine.
    Arm64,
    /// Prints the layers and what each crate depends on.
    Map,
}

fn main() -> Result<()> {
    test::compile_if_wrapper()?;
    let root = root()?;
    match Cli::parse().task {
        Task::Verify { no_tests } => verify(&root, no_tests),
        Task::Test { incremental, arguments } => {
            let build = if incremental { Build::Incremental } else { Build::Optimised };
            test::cargo_test(&root, build, &arguments.iter().map(String::as_str).collect::<Vec<_>>())
        }
        Task::Fix => fix(&root),
        Task::Ui => ui::build(&root),
        Task::Dist { target } => ui::build(&root).and_then(|()| dist::build(&root, target.as_deref())),
        Task::Release(release) => release.run(&root),
        Task::Arm64 => arm64::check(&root),
        Task::Map => {
            print!("{}", layers::map(&root)?);
            Ok(())
        }
    }
}

fn verify(root: &Path, no_tests: bool) -> Result<()> {
    cargo(root, &["fmt", "--all", "--check"])?;
    tidy::check(root)?;
    layers::check(root)?;
    modules::check(root)?;
    // Build the console first, so that the binary under test embeds it.
    if !no_tests && installed("npm") {
        ui::build(root)?;
        ui::check(root)?;
    } else if !no_tests {
        println!("npm is not installed: the console was neither built nor checked");
    }
    if no_tests {
        cargo(root, &LINT)?;
    } else {
        test_and_lint(root)?;
    }
    if installed("cargo-deny") {
        cargo(root, &["deny", "check"])?;
    } else {
        println!("cargo-deny is not installed: licences and advisories were not checked");
    }
    println!("verify: all good");
    Ok(())
}

/// Runs the tests, which mostly wait, with clippy alongside at low priority.
fn test_and_lint(root: &Path) -> Result<()> {
    test::cargo_test(root, Build::Optimised, &["--no-run"])?;
    std::thread::scope(|scope| {
        let lints = scope.spawn(|| {
            std::thread::sleep(TESTS_HEAD_START);
            let mut nice = Command::new("nice");
            nice.args(["-n", "19"]).arg(cargo_program());
            with_arguments(nice, root, &LINT).output()
        });
        let tested = test::cargo_test(root, Build::Optimised, &["--no-fail-fast"]);
        let linted = lints.join().map_err(|_| anyhow!("the thread of the lints panicked"))??;
        println!("$ cargo {}\n{}", LINT.join(" "), String::from_utf8_lossy(&linted.stderr));
        ensure!(linted.status.success(), "cargo clippy failed");
        tested
    })
}

fn fix(root: &Path) -> Result<()> {
    cargo(
        root,
        &["clippy", "--release", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"],
    )?;
    cargo(root, &["fmt", "--all"])
}

fn cargo(root: &Path, arguments: &[&str]) -> Result<()> {
    run(&mut cargo_command(root, arguments), arguments)
}

fn cargo_command(root: &Path, arguments: &[&str]) -> Command {
    with_arguments(Command::new(cargo_program()), root, arguments)
}

fn cargo_program() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

/// Sets the arguments, directory and environment of a Cargo command.
fn with_arguments(mut command: Command, root: &Path, arguments: &[&str]) -> Command {
    command.args(arguments).current_dir(root);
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
    let status = command.status().context("cargo does not start")?;
    if !status.success() {
        bail!("cargo {} failed", arguments.join(" "));
    }
    Ok(())
}

fn installed(program: &str) -> bool {
    std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|folder| folder.join(program).is_file()))
}

fn root() -> Result<PathBuf> {
    // Prefer the run-time value, since several checkouts may share one build directory.
    let manifest =
        std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let manifest = PathBuf::from(manifest);
    manifest.ancestors().nth(2).map(Path::to_owned).context("xtask lies in crates/xtask")
}

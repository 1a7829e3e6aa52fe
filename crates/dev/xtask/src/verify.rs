//! `cargo xtask verify`: the repository checks, the lints and the tests.
//!
//! Clippy is the compiler that builds the tests. A separate run would check every crate and dependency again.

use std::path::Path;
use std::thread;
use std::time::Instant;

use anyhow::{Result, anyhow, ensure};

use crate::{
    cargo, differential, features, installed, kubernetes, layers, lint, modules, test, tidy, ui, wasm,
};

/// The options with which Cargo compiles the workspace's crates with Clippy, and fails on a warning.
const WITH_CLIPPY: [&str; 2] =
    [r#"--config=build.rustc-workspace-wrapper="clippy-driver""#, r#"--config=build.warnings="deny""#];

/// The programs of the differential tests. Selecting a test gives the dependencies the features of the later builds.
const PROGRAMS: [&str; 3] = ["--bin=coracle", "--bin=coracle-differential", "--test=e2e"];
const ALL_TARGETS: [&str; 1] = ["--all-targets"];
/// The agent-only binary. Its dependencies keep the features that the workspace selects, so they are not compiled again.
const AGENT_ONLY: [&str; 2] = ["--bin=coracle", "--no-default-features"];

/// The options of `cargo xtask verify`.
#[derive(clap::Args)]
pub struct Verify {
    /// Do not run the Rust tests
    #[arg(long, conflicts_with = "test_options")]
    no_tests: bool,
    /// Also compare Coracle with Kubernetes, using seed 1 of the differential tests
    #[arg(long, conflicts_with = "no_tests")]
    differential: bool,
    #[command(flatten)]
    tests: test::Options,
}

/// The outcome of a step that does not prevent the following ones.
struct Step {
    name: &'static str,
    seconds: u64,
    result: Result<()>,
}

impl Verify {
    /// Runs the checks.
    ///
    /// # Errors
    /// Reports every step that failed.
    pub fn run(&self, root: &Path) -> Result<()> {
        let mut steps = vec![
            Step::run("Repository checks", &|| check_repository(root)),
            Step::run("Lints", &|| lint::check(root, self.tests.deny_skips)),
            // The browser tests need the console's build.
            Step::run("Console", &|| check_console(root)),
        ];
        if self.no_tests {
            steps.push(Step::run("Clippy", &|| {
                compile(root, "check", &ALL_TARGETS)?;
                compile(root, "check", &AGENT_ONLY)
            }));
            return report(&steps);
        }

        let programs = Step::run("Build the programs, with Clippy", &|| compile(root, "build", &PROGRAMS));
        let is_built = programs.result.is_ok();
        steps.push(programs);
        if is_built {
            steps.extend(self.build_tests_and_compare(root)?);
            steps.push(Step::run("Build the agent-only binary", &|| compile(root, "build", &AGENT_ONLY)));
            steps.push(Step::run("Tests", &|| test::run(root, &WITH_CLIPPY, &self.tests)));
        }
        report(&steps)
    }

    /// The comparison mostly waits for controllers to settle, so the build runs alongside it.
    fn build_tests_and_compare(&self, root: &Path) -> Result<Vec<Step>> {
        thread::scope(|scope| {
            let build = || compile(root, "build", &ALL_TARGETS);
            let build = scope.spawn(move || Step::run("Build the tests, with Clippy", &build));

            let mut steps = Vec::new();
            if self.differential {
                let arguments = ["--seed=1".to_owned()];
                let compare = || differential::compare(root, &arguments);
                steps.push(Step::run("Comparison with Kubernetes, during that build", &compare));
            }

            steps.insert(0, build.join().map_err(|_| anyhow!("the thread that builds the tests panicked"))?);
            Ok(steps)
        })
    }
}

impl Step {
    fn run(name: &'static str, action: &dyn Fn() -> Result<()>) -> Self {
        let started_at = Instant::now();
        let result = action();
        let seconds = started_at.elapsed().as_secs();

        match &result {
            Ok(()) => println!("== {name}: passed after {seconds} s"),
            Err(error) => println!("== {name}: failed after {seconds} s: {error:#}"),
        }
        Self { name, seconds, result }
    }
}

/// Prints the durations, and returns the errors again, for CI systems that show only the end of a log.
fn report(steps: &[Step]) -> Result<()> {
    let mut errors = Vec::new();
    println!();
    for Step { name, seconds, result } in steps {
        println!("{seconds:5} s  {name}");
        if let Err(error) = result {
            errors.push(format!("{name}: {error:#}"));
        }
    }

    ensure!(errors.is_empty(), "these steps failed:\n{}", errors.join("\n"));
    Ok(())
}

fn check_repository(root: &Path) -> Result<()> {
    tidy::check_threat_model(root)?;
    layers::check(root)?;
    features::check(root)?;
    modules::check(root)?;
    kubernetes::check(root)?;
    wasm::check_lock(root)?;

    if !installed("cargo-deny") {
        println!("cargo-deny is not installed, so licenses and advisories were not checked");
        return Ok(());
    }
    cargo(root, &["deny", "check"])
}

fn check_console(root: &Path) -> Result<()> {
    if !ui::has_toolchain() {
        return Ok(());
    }
    ui::build(root)?;
    ui::test(root)
}

/// Runs `cargo build` or `cargo check` with Clippy.
fn compile(root: &Path, subcommand: &str, targets: &[&str]) -> Result<()> {
    let common: &[&str] = &[subcommand, "--workspace", "--locked", "--keep-going"];
    cargo(root, &[common, targets, &WITH_CLIPPY].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_step_fails_the_report() {
        let passed = Step::run("First", &|| Ok(()));
        let failed = Step::run("Second", &|| Err(anyhow!("cause")));
        assert!(report(std::slice::from_ref(&passed)).is_ok());

        let error = report(&[failed, passed]).expect_err("a step has failed");
        assert_eq!(error.to_string(), "these steps failed:\nSecond: cause");
    }
}

//! `cargo xtask verify`: the repository checks, the lints and the tests.
//!
//! Clippy runs alongside the other steps at the lowest priority, and uses the time in which they wait. It holds
//! Cargo's lock on the build directory, so everything else is built before it starts.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result, anyhow, ensure};

use crate::{
    cargo, cargo_command, differential, features, installed, kubernetes, layers, lint, modules, test, tidy,
    ui, wasm,
};

/// What Clippy checks: everything, and then the agent-only binary. The second run also selects the whole workspace, so
/// that the dependencies keep their features and only the binary's crate is checked again.
const CLIPPY_TARGETS: [&[&str]; 2] = [&["--all-targets"], &["--bin=coracle", "--no-default-features"]];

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
        let deny_skips = std::env::args_os().any(|argument| argument == "--deny-skips");
        let mut steps = vec![
            Step::run("Repository checks", &|| check_repository(root)),
            Step::run("Lints", &|| lint::check(root, deny_skips)),
        ];
        if self.no_tests {
            steps.push(Step::run("Clippy", &|| clippy(root, &[])));
            steps.push(Step::run("Console", &|| check_console(root)));
            return report(&steps);
        }

        let binaries = test::build(root)?;
        thread::scope(|scope| {
            let lints =
                scope.spawn(|| Step::run("Clippy, in the background", &|| clippy(root, idle_launcher())));

            // The browser tests need the console's build.
            steps.push(Step::run("Console", &|| check_console(root)));
            if self.differential {
                // It infers from silence that controllers have settled, so it must not compete with the tests.
                let arguments = ["--seed=1".to_owned()];
                steps.push(Step::run("Comparison with Kubernetes", &|| {
                    differential::compare(root, &arguments)
                }));
            }
            steps.push(Step::run("Tests", &|| test::run(root, &binaries, &self.tests)));

            steps.push(lints.join().map_err(|_| anyhow!("the thread that runs Clippy panicked"))?);
            report(&steps)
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

/// Runs Clippy through `launcher`, which may be empty. Its messages become the error, so that they stay together.
fn clippy(root: &Path, launcher: &[&str]) -> Result<()> {
    for targets in CLIPPY_TARGETS {
        let common: &[&str] = &["clippy", "--workspace", "--locked", "--keep-going", "--quiet"];
        let lints: &[&str] = &["--", "-D", "warnings"];
        let arguments = [common, targets, lints].concat();
        println!("$ cargo {}", arguments.join(" "));

        let mut command = launched_by(launcher, cargo_command(root, &arguments));
        let output = command.output().context("failed to run cargo")?;
        let messages = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "cargo {} failed:\n{messages}", arguments.join(" "));
    }
    Ok(())
}

/// Returns the command that runs another at the lowest priority. With Linux's idle policy, Clippy also yields to
/// Coracle's compilation jobs, which lower their own priority.
fn idle_launcher() -> &'static [&'static str] {
    let probe = Command::new("chrt").args(["--idle", "0", "true"]).output();
    if probe.is_ok_and(|output| output.status.success()) {
        &["chrt", "--idle", "0"]
    } else {
        &["nice", "-n", "19"]
    }
}

fn launched_by(launcher: &[&str], command: Command) -> Command {
    let Some((program, arguments)) = launcher.split_first() else { return command };
    let mut launched = Command::new(program);
    launched.args(arguments).arg(command.get_program()).args(command.get_args());

    if let Some(directory) = command.get_current_dir() {
        launched.current_dir(directory);
    }
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => launched.env(name, value),
            None => launched.env_remove(name),
        };
    }
    launched
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_commands_keep_their_arguments_directory_and_variables() -> Result<()> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "echo $(pwd) $ADDED ${HOME-removed}"]).current_dir("/");
        command.env("ADDED", "added").env_remove("HOME");

        let output = launched_by(idle_launcher(), command).output()?;
        assert_eq!(String::from_utf8(output.stdout)?, "/ added removed\n");
        Ok(())
    }

    #[test]
    fn a_failed_step_fails_the_report() {
        let passed = Step::run("First", &|| Ok(()));
        let failed = Step::run("Second", &|| Err(anyhow!("cause")));
        assert!(report(std::slice::from_ref(&passed)).is_ok());

        let error = report(&[failed, passed]).expect_err("a step has failed");
        assert_eq!(error.to_string(), "these steps failed:\nSecond: cause");
    }
}

//! `cargo xtask lint`: the formatters, linters and type checkers of every language.
//!
//! Each check selects its files by pattern from the whole checkout, so no list of paths decides what is covered. The
//! only lists are the [`exemptions`], and the [`record`] of unchanged code that has passed a slow check. Clippy for
//! the workspace is not here, because it shares the workspace's build.

mod checkout;
mod checks;
mod clippy;
mod exemptions;
mod go;
mod javascript;
mod job;
mod python;
mod record;
mod rust;

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::builder::PossibleValuesParser;
use coracle_hint::Message;

use self::checkout::Checkout;
use self::checks::{CHECKS, Check};
use self::exemptions::Exemptions;
use self::job::{Job, MissingTool};
use self::record::Record;

/// The options of `cargo xtask lint`.
#[derive(clap::Args)]
pub struct Lint {
    /// Checks to run [default: all]
    #[arg(value_name = "CHECK", value_parser = PossibleValuesParser::new(CHECKS.iter().map(|check| check.name)))]
    checks: Vec<String>,
    /// Fail if a check is skipped because a tool is missing
    #[arg(long)]
    deny_skips: bool,
}

impl Lint {
    /// Runs the selected checks, and updates `lint.lock`.
    ///
    /// # Errors
    /// Names every check that failed.
    pub fn run(&self, root: &Path) -> Result<()> {
        let record = Record::read(root)?;
        let result = self.run_checks(root, &record);
        if record.has_changed() {
            record.write(root)?;
            println!("Updated {}. Commit it, so that CI skips the code that has passed.", record::FILE);
        }
        result
    }

    fn run_checks(&self, root: &Path, record: &Record) -> Result<()> {
        if !root.join(".git").exists() {
            ensure!(!self.deny_skips, "the lints require a Git checkout");
            println!("this is not a Git checkout, so the lints were skipped");
            return Ok(());
        }
        let checkout = Checkout::load(root)?;
        let exemptions = Exemptions::read(&checkout)?;

        let mut report = Report::default();
        for check in &CHECKS {
            if !self.checks.is_empty() && !self.checks.iter().any(|name| name == check.name) {
                continue;
            }
            let started_at = Instant::now();
            let job = job(check, &checkout, &exemptions, record);
            let result = if job.files.is_empty() { Ok(()) } else { (check.run)(&job) };

            let seconds = started_at.elapsed().as_secs_f32();
            let outcome = report.add(check.name, result);
            println!("{} ({} files, {seconds:.1} s): {outcome}", check.name, job.files.len());
        }
        report.finish(self.deny_skips)
    }
}

/// Runs all checks without changing the checkout.
///
/// # Errors
/// Names every check that failed.
pub fn check(root: &Path, deny_skips: bool) -> Result<()> {
    let record = Record::read(root)?;
    Lint { checks: Vec::new(), deny_skips }.run_checks(root, &record)?;
    if record.has_changed() {
        let message = Message::new(format!("{} is out of date, which slows down the lints", record::FILE));
        println!("{}", message.hint("run `cargo xtask lint`, and commit the file").lines());
    }
    Ok(())
}

/// Runs the formatters on the files that are not exempt.
///
/// # Errors
/// Names every formatter that failed.
pub fn format(root: &Path) -> Result<()> {
    let checkout = Checkout::load(root)?;
    let exemptions = Exemptions::read(&checkout)?;
    let record = Record::default();

    let mut report = Report::default();
    for check in &CHECKS {
        let Some(format) = check.format else { continue };
        let job = job(check, &checkout, &exemptions, &record);
        if !job.files.is_empty() {
            println!("{}: {}", check.name, report.add(check.name, format(&job)));
        }
    }
    report.finish(false)
}

fn job<'a>(check: &Check, checkout: &'a Checkout, exemptions: &Exemptions, record: &'a Record) -> Job<'a> {
    let selected = checkout.files().filter(|file| (check.selects)(checkout, file));
    let (exempt, files) = selected.partition(|file| exemptions.contains(check.name, file));
    Job { check: check.name, checkout, record, files, exempt }
}

/// The checks that did not pass.
#[derive(Default)]
struct Report {
    failed: Vec<&'static str>,
    skipped: Vec<&'static str>,
}

impl Report {
    /// Adds the result of a check, and returns its description.
    fn add(&mut self, check: &'static str, result: Result<()>) -> String {
        let Err(error) = result else { return "passed".to_owned() };
        let Some(missing) = error.downcast_ref::<MissingTool>() else {
            self.failed.push(check);
            return format!("failed\n{error:#}\n");
        };
        self.skipped.push(check);
        Message::new(format!("skipped, because {missing}")).hint(missing.hint).lines()
    }

    fn finish(&self, deny_skips: bool) -> Result<()> {
        ensure!(self.failed.is_empty(), "these checks failed: {}", self.failed.join(", "));
        if !self.skipped.is_empty() {
            let skipped = self.skipped.join(", ");
            ensure!(!deny_skips, "these checks were skipped, which --deny-skips does not allow: {skipped}");
            println!("These checks were skipped: {skipped}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use anyhow::{Context as _, anyhow};

    use super::*;

    #[test]
    fn a_missing_tool_fails_only_if_skips_are_denied() {
        let mut report = Report::default();
        let missing = MissingTool { name: "Go", hint: "install Go" };
        assert_eq!(
            report.add("gofmt", Err(missing.into())),
            "skipped, because Go is missing\nhint: install Go"
        );
        assert!(report.finish(false).is_ok());
        assert!(report.finish(true).is_err());

        report.add("ruff", Err(anyhow!("a finding")));
        assert!(report.finish(false).is_err());
    }

    #[test]
    fn an_exemption_applies_to_one_file_and_one_check() -> Result<()> {
        let (_directory, checkout) = Checkout::with_files(&[("a/new.py", ""), ("a/old.py", "")])?;
        let exemptions = Exemptions::parse("[ty]\na/old.py\n", &checkout)?;
        let record = Record::default();

        for (name, files) in [("ty", &["a/new.py"][..]), ("ruff", &["a/new.py", "a/old.py"])] {
            let check = checks::find(name).context("unknown check")?;
            assert_eq!(job(check, &checkout, &exemptions, &record).files, files, "{name}");
        }
        Ok(())
    }
}

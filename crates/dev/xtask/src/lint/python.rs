//! Checks Python with Ruff and ty, from the interpreter that also runs the tests.

use std::env;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::checkout::{Checkout, has_extension, is_test};
use super::job::{Job, MissingTool, reject, run, succeeds};
use crate::conformance::stdout;

const VERSION_FILE: &str = ".python-version";
const INSTALL_HINT: &str = "with Python 3.15, run `pip install -r packaging/requirements.txt`";

pub fn is_python(checkout: &Checkout, file: &Path) -> bool {
    has_extension(file, &["py", "pyi"])
        || checkout.interpreter(file).is_some_and(|program| program.starts_with("python"))
}

pub fn is_source(checkout: &Checkout, file: &Path) -> bool {
    is_python(checkout, file) && !is_test(file)
}

pub fn check_format(job: &Job) -> Result<()> {
    ruff(job, &["format", "--check"])
}

pub fn format(job: &Job) -> Result<()> {
    ruff(job, &["format"])
}

pub fn lint(job: &Job) -> Result<()> {
    ruff(job, &["check"])
}

/// Requires type annotations. As a separate check, it leaves the files that lack them subject to the other rules.
pub fn check_annotations(job: &Job) -> Result<()> {
    // ANN401 forbids `Any`, which is the only type of the generated bindings and of arbitrary JSON.
    ruff(job, &["check", "--select=ANN", "--ignore=ANN401"])
}

/// Checks each file for the Python version in the closest `.python-version`.
pub fn check_types(job: &Job) -> Result<()> {
    let mut findings = Vec::new();
    for (directory, files) in job.group_by(|file| job.checkout.nearest(file, VERSION_FILE)) {
        let directory = directory.with_context(|| format!("failed to find {VERSION_FILE}"))?;
        let version = job.checkout.read(&directory.join(VERSION_FILE))?;

        let mut ty = module(job, "ty")?;
        let environment = stdout(python(job).args(["-c", "import sys; print(sys.executable)"]))?;
        ty.args(["check", "--python", environment.trim(), "--python-version", version.trim()]);
        findings.extend(run(ty.args(files)).err().map(|error| error.to_string()));
    }
    reject(&findings)
}

fn ruff(job: &Job, arguments: &[&str]) -> Result<()> {
    run(module(job, "ruff")?.args(arguments).arg("--no-cache").args(&job.files))
}

fn module(job: &Job, name: &'static str) -> Result<Command> {
    let is_installed = succeeds(python(job).args(["-m", name, "--version"]));
    ensure!(is_installed, MissingTool { name, hint: INSTALL_HINT });

    let mut command = python(job);
    command.args(["-m", name]);
    Ok(command)
}

fn python(job: &Job) -> Command {
    job.command(env::var_os("CORACLE_PYTHON").unwrap_or_else(|| "python3".into()))
}

//! Runs the unit tests of each runtime in `languages/`, without writing to the checkout.

use std::path::{Path, PathBuf};
use std::process::Command;

use coracle_test_support::{Go, isolated, python_client, skip, tool};

#[test]
fn python_runtime_passes_its_tests() {
    let Some(python) = python_client() else { return };
    if !isolated(&python).args(["-c", "import pytest"]).output().unwrap().status.success() {
        return skip("pytest", "CORACLE_PYTHON lacks the packages of packaging/requirements.txt");
    }
    run_in("python", isolated(&python).args(["-B", "-m", "pytest", "--quiet"]));
}

#[test]
fn javascript_runtime_passes_its_tests() {
    let Some(node) = node_with_packages() else { return };
    run_in("javascript", isolated(node).arg("--test"));
}

#[test]
fn go_overlay_passes_its_tests() {
    let Some(go) = Go::find() else { return };
    run_in("go", isolated("go").envs(go.environment).args(["test", "./fsnotify"]));
}

/// Records a skip and returns `None` if Node.js or the packages of the JavaScript runtime are missing.
fn node_with_packages() -> Option<PathBuf> {
    let node = tool("node")?;
    if !directory("javascript").join("node_modules/rolldown").exists() {
        skip("javascript-packages", "`npm ci` has not been run in languages/javascript");
        return None;
    }
    Some(node)
}

/// Runs a command that must succeed.
fn run_in(language: &str, command: &mut Command) {
    let output = command.current_dir(directory(language)).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{command:?} failed:\n{stdout}{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

fn directory(language: &str) -> PathBuf {
    Path::new(env!("CORACLE_ROOT")).join("languages").join(language)
}

//! Runs the Python test suites against the built binary.

use std::process::Command;

use coracle_test_support::{isolated, python_client, skip};

use crate::harness::coracle_binary;

/// Runs pytest on a path in the checkout, without writing to it.
fn pytest(path: &str) {
    let Some(python) = python_client() else { return };
    let tools = Command::new(&python).args(["-c", "import psutil, pytest, xdist"]).output().unwrap();
    if !tools.status.success() {
        skip("pytest", "CORACLE_PYTHON lacks the packages of packaging/requirements.txt");
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let ran = isolated(&python)
        .args(["-m", "pytest", "-q", path, "--basetemp"])
        .arg(scratch.path().join("tests"))
        .current_dir(env!("CORACLE_ROOT"))
        .env("CORACLE_BIN", coracle_binary())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()
        .unwrap();
    let printed = [ran.stdout, ran.stderr].concat();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&printed));
}

#[test]
fn the_python_library_and_its_fixtures() {
    pytest("sdk/python/tests");
}

#[test]
fn packages_ci_scripts_and_the_site() {
    pytest("packaging/tests");
}

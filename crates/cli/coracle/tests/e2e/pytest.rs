//! Runs the Python test suites against the built binary.
//!
//! Each test here is one pytest run, and must stay far below the time limit of `cargo xtask test`. The packaging tests
//! together take several minutes of CPU time, so each file that starts clusters has a separate test.

use std::process::Command;

use coracle_test_support::{isolated, python_client, skip};

use crate::harness::coracle_binary;

const ADDON_GUIDES: &str = "packaging/tests/test_addon_guides.py";
const CI_SCRIPTS: &str = "packaging/tests/test_ci.py";
const DOCUMENTATION: &str = "packaging/tests/test_docs.py";
const INSTALLERS: &str = "packaging/tests/test_install.py";
const OPENAPI: &str = "packaging/tests/test_openapi.py";
/// Fails unless the tools are installed. Importing them would take much longer.
const FIND_TOOLS: &str =
    "from importlib.util import find_spec; assert all(map(find_spec, ['psutil', 'pytest', 'xdist']))";

/// Runs pytest in the checkout, without writing to it.
fn pytest(arguments: &[&str]) {
    let Some(python) = python_client() else { return };
    let tools = Command::new(&python).args(["-c", FIND_TOOLS]).output().unwrap();
    if !tools.status.success() {
        skip("pytest", "CORACLE_PYTHON lacks the packages of packaging/requirements.txt");
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let ran = isolated(&python)
        .args(["-m", "pytest", "-q"])
        .args(arguments)
        .arg("--basetemp")
        .arg(scratch.path().join("tests"))
        .current_dir(env!("CORACLE_ROOT"))
        .env("CORACLE_BIN", coracle_binary())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        // The tests need none of the installed plugins, some of which take seconds to import.
        .env("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
        .output()
        .unwrap();
    let printed = [ran.stdout, ran.stderr].concat();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&printed));
}

#[test]
fn python_sdk() {
    pytest(&["sdk/python/tests"]);
}

#[test]
fn addon_guides() {
    pytest(&[ADDON_GUIDES]);
}

#[test]
fn ci_scripts() {
    pytest(&[CI_SCRIPTS]);
}

#[test]
fn documentation() {
    pytest(&[DOCUMENTATION]);
}

#[test]
fn installers() {
    pytest(&[INSTALLERS]);
}

#[test]
fn openapi() {
    pytest(&[OPENAPI]);
}

/// Runs all other files, so that a new one cannot be left out.
#[test]
fn packaging() {
    let mut arguments = vec!["packaging/tests"];
    for file in [ADDON_GUIDES, CI_SCRIPTS, DOCUMENTATION, INSTALLERS, OPENAPI] {
        arguments.extend(["--ignore", file]);
    }
    pytest(&arguments);
}

//! Runs the formatter, linter and unit tests of each runtime in `languages/`, without writing to the checkout.

use std::path::{Path, PathBuf};
use std::process::Command;

use coracle_test_support::{Go, isolated, python_client, skip, tool};

#[test]
fn python_runtime_passes_ruff_and_its_tests() {
    let Some(python) = python_client() else { return };
    if !isolated(&python).args(["-c", "import pytest, ruff"]).output().unwrap().status.success() {
        return skip("pytest", "CORACLE_PYTHON lacks the packages of packaging/requirements.txt");
    }
    for command in ["ruff format --check --no-cache", "ruff check --no-cache", "pytest --quiet"] {
        run_in("python", isolated(&python).args(["-B", "-m"]).args(command.split(' ')));
    }
}

#[test]
fn javascript_runtime_passes_its_tests() {
    let Some(node) = node_with_packages() else { return };
    run_in("javascript", isolated(node).arg("--test"));
}

#[test]
fn javascript_runtime_passes_biome() {
    let Some(node) = node_with_packages() else { return };
    let biome = directory("javascript").join("node_modules/@biomejs/biome/bin/biome");
    run_in("javascript", isolated(node).arg(biome).args(["check", "--error-on-warnings"]));
}

/// A unit test in `src/go/overlay.rs` vets the files that compile only inside the standard library.
#[test]
fn go_overlay_passes_gofmt_vet_and_its_tests() {
    let Some(go) = Go::find() else { return };
    let go = |arguments: &[&str]| run_in("go", isolated("go").envs(go.environment.clone()).args(arguments));
    let gofmt = Path::new(go(&["env", "GOROOT"]).trim()).join("bin/gofmt");
    assert_eq!(run_in("go", isolated(gofmt).args(["-l", "."])), "", "these files are not formatted");
    go(&["vet", "./fsnotify"]);
    go(&["test", "./fsnotify"]);
}

/// Records a skip and returns `None` if Node.js or the packages of the JavaScript runtime are missing.
fn node_with_packages() -> Option<PathBuf> {
    let node = tool("node")?;
    if !directory("javascript").join("node_modules/@biomejs/biome").exists() {
        skip("javascript-packages", "`npm ci` has not been run in languages/javascript");
        return None;
    }
    Some(node)
}

/// Runs a command that must succeed, and returns its standard output.
fn run_in(language: &str, command: &mut Command) -> String {
    let output = command.current_dir(directory(language)).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{command:?} failed:\n{stdout}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    stdout
}

fn directory(language: &str) -> PathBuf {
    Path::new(env!("CORACLE_ROOT")).join("languages").join(language)
}

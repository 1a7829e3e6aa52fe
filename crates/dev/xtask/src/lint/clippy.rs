//! Runs Clippy on the Rust code outside the workspace. All of it shares one build directory.
//!
//! The target is WASI 0.2, unless a manifest sets `host = true` in `[package.metadata.lint]`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::checkout::{Checkout, Metadata, directory};
use super::job::{Job, MissingTool, Unit, reject, run, succeeds};
use super::rust;
use crate::cargo_command;
use crate::conformance::stdout;

const TARGET: &str = "--target=wasm32-wasip2";

pub fn is_in_other_workspace(checkout: &Checkout, file: &Path) -> bool {
    rust::is_in_other_workspace(checkout, file) && !rust::is_fuzz_target(checkout, file)
}

/// Lints each Cargo workspace as a whole, because its packages can include each other's files.
pub fn lint_workspaces(job: &Job) -> Result<()> {
    let mut groups = BTreeMap::<PathBuf, Vec<&Path>>::new();
    for (package, files) in job.group_by(|file| job.checkout.package(file)) {
        let package = package.context("failed to find the package of a file")?;
        groups.entry(workspace_of(job.checkout, package)?).or_default().extend(files);
    }

    let units = Vec::from_iter(groups.into_iter().map(|(path, files)| Unit { path, files }));
    job.check_units(&units, &["Cargo.toml", "Cargo.lock", "clippy.toml"], |unit| {
        lint_workspace(job, &unit.path)
    })
}

/// Lints each file as a crate without dependencies.
pub fn lint_files(job: &Job) -> Result<()> {
    require_toolchain(job)?;
    let output = tempfile::tempdir()?;
    let mut findings = Vec::new();
    for file in &job.files {
        let crate_type = if rust::has_main(job.checkout, file) { "bin" } else { "lib" };
        let mut clippy = job.command("clippy-driver");
        clippy.args([
            TARGET,
            "--edition=2024",
            "--emit=metadata",
            "--deny=warnings",
            "--crate-type",
            crate_type,
        ]);
        clippy.arg("--out-dir").arg(output.path()).arg(file);
        findings.extend(run(&mut clippy).err().map(|error| error.to_string()));
    }
    reject(&findings)
}

fn workspace_of(checkout: &Checkout, package: &Path) -> Result<PathBuf> {
    let arguments = ["locate-project", "--workspace", "--message-format=plain"];
    let manifest = stdout(&mut cargo_command(&checkout.root.join(package), &arguments))?;
    Ok(directory(Path::new(manifest.trim()).strip_prefix(&checkout.root)?).to_owned())
}

fn require_toolchain(job: &Job) -> Result<()> {
    let has_clippy = succeeds(job.command("clippy-driver").arg("--version"));
    ensure!(has_clippy, MissingTool { name: "Clippy", hint: "run `rustup component add clippy`" });

    let libraries = stdout(job.command("rustc").args(["--print=target-libdir", TARGET]))?;
    ensure!(
        Path::new(libraries.trim()).is_dir(),
        MissingTool { name: "the WASI target", hint: "run `rustup target add wasm32-wasip2`" }
    );
    Ok(())
}

/// Lints the default features, and then each other feature separately, since features can exclude each other.
fn lint_workspace(job: &Job, workspace: &Path) -> Result<()> {
    require_toolchain(job)?;
    let directory = job.checkout.root.join(workspace);
    let packages = Metadata::of(&directory)?.packages;
    let is_for_host = packages.iter().all(|package| package.metadata["lint"]["host"] == true);

    let mut selections = vec![String::new()];
    for package in &packages {
        let features = package.features.keys().filter(|feature| *feature != "default");
        selections.extend(features.map(|feature| format!("{}/{feature}", package.name)));
    }

    let mut findings = BTreeSet::new();
    for features in selections {
        let mut clippy = cargo_command(&directory, &["clippy", "--workspace", "--all-targets", "--locked"]);
        clippy.args(["--quiet", "--message-format=json", "--features", &features]);
        if !is_for_host {
            clippy.arg(TARGET);
        }
        // An error in an exempt file would stop the build before it reaches the dependent packages.
        clippy.args(["--", "--cap-lints=warn"]);
        clippy.env("CARGO_TARGET_DIR", job.checkout.cache.join("cargo"));
        clippy.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");

        let output = clippy.output().context("failed to run cargo")?;
        let messages = String::from_utf8_lossy(&output.stdout);
        findings.extend(messages.lines().filter_map(|line| finding(line, workspace, &job.exempt)));
        if !output.status.success() {
            findings.insert(String::from_utf8_lossy(&output.stderr).into_owned());
        }
    }
    reject(&Vec::from_iter(findings))
}

/// Returns the diagnostic in a JSON message from Cargo, unless it is a warning about an exempt file.
fn finding(line: &str, workspace: &Path, exempt: &[&Path]) -> Option<String> {
    let message: Value = serde_json::from_str(line).ok()?;
    let diagnostic = &message["message"];
    let mut spans = diagnostic["spans"].as_array()?.iter();
    let file = spans.find(|span| span["is_primary"] == true).and_then(|span| span["file_name"].as_str());

    let is_exempt = file.is_some_and(|file| exempt.contains(&workspace.join(file).as_path()));
    if is_exempt && diagnostic["level"] == "warning" {
        return None;
    }
    diagnostic["rendered"].as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ignores_only_the_warnings_of_exempt_files() {
        let exempt = [Path::new("guest/src/old.rs")];
        for (level, file, is_reported) in
            [("warning", "src/old.rs", false), ("warning", "src/new.rs", true), ("error", "src/old.rs", true)]
        {
            let spans = json!([
                { "file_name": "src/old.rs", "is_primary": false },
                { "file_name": file, "is_primary": true },
            ]);
            let line =
                json!({ "message": { "level": level, "spans": spans, "rendered": "text" } }).to_string();
            assert_eq!(
                finding(&line, Path::new("guest"), &exempt).is_some(),
                is_reported,
                "{level} in {file}"
            );
        }
        assert_eq!(finding(r#"{"reason":"build-finished"}"#, Path::new("guest"), &exempt), None);
    }
}

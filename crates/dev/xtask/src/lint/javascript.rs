//! Checks JavaScript and TypeScript with Biome and tsc. Both come from the console's `package.json`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::json;

use super::checkout::{Checkout, has_extension, is_test};
use super::job::{Job, MissingTool, capture, reject, run};
use crate::ui;

const EXTENSIONS: [&str; 8] = ["js", "jsx", "mjs", "cjs", "ts", "tsx", "mts", "cts"];
/// The directory whose packages include the tools.
const TOOLS: &str = "ui";
/// The compiler options for files that have no `tsconfig.json` above them.
const DEFAULT_OPTIONS: &str = "jsconfig.json";

/// Selects code everywhere, and JSON and HTML in a project with its own `biome.json`. Other JSON is data.
pub fn is_linted(checkout: &Checkout, file: &Path) -> bool {
    if has_extension(file, &["json", "html"]) {
        let is_in_project = checkout.nearest(file, "biome.json").is_some_and(|project| !project.is_empty());
        return is_in_project && !file.ends_with("package-lock.json");
    }
    has_extension(file, &EXTENSIONS) || has_extension(file, &["css"])
}

/// Selects source everywhere, and tests in a project with a `tsconfig.json`.
pub fn is_typed(checkout: &Checkout, file: &Path) -> bool {
    has_extension(file, &EXTENSIONS) && (!is_test(file) || checkout.nearest(file, "tsconfig.json").is_some())
}

pub fn lint(job: &Job) -> Result<()> {
    run(tool(job, "biome")?.args(["check", "--error-on-warnings", "--max-diagnostics=none"]).args(&job.files))
}

pub fn format(job: &Job) -> Result<()> {
    run(tool(job, "biome")?.args(["check", "--write", "--linter-enabled=false"]).args(&job.files))
}

/// Checks each file with the options of the closest `tsconfig.json`, whatever that file includes or excludes.
pub fn check_types(job: &Job) -> Result<()> {
    for directory in
        job.group_by(|file| job.checkout.nearest(file, "package-lock.json")).into_keys().flatten()
    {
        install(job, directory)?;
    }

    let mut findings = Vec::new();
    for (project, files) in job.group_by(|file| job.checkout.nearest(file, "tsconfig.json")) {
        let options = project.map_or(PathBuf::from(DEFAULT_OPTIONS), |project| project.join("tsconfig.json"));
        findings.extend(tsc(job, &options, &files)?);
    }
    reject(&findings)
}

fn tsc(job: &Job, options: &Path, files: &[&Path]) -> Result<Vec<String>> {
    let mut tsc = tool(job, "tsc")?;
    let root = &job.checkout.root;
    let project = json!({
        "extends": root.join(options),
        "compilerOptions": { "allowJs": true, "checkJs": true, "strict": true, "noEmit": true, "rootDir": root },
        "files": Vec::from_iter(files.iter().map(|file| root.join(file))),
        "include": [],
    });
    // tsc looks for the packages in `types` above the project file.
    let directory = tempfile::tempdir_in(root.join(TOOLS).join("node_modules"))?;
    fs::write(directory.path().join("tsconfig.json"), project.to_string())?;

    let (succeeded, output) = capture(tsc.args(["--pretty", "false", "--project"]).arg(directory.path()))?;
    ensure!(succeeded || !output.is_empty(), "tsc failed without a message");
    Ok(without_exempt(&output, &job.exempt))
}

/// Removes the type errors of exempt files, which tsc reports if a checked file imports them. Their syntax errors
/// remain, because tsc then checks no types at all.
fn without_exempt(output: &str, exempt: &[&Path]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut is_ignored = false;
    for line in output.lines() {
        // An indented line continues a message.
        if !line.starts_with(' ') {
            is_ignored = type_error_file(line).is_some_and(|file| exempt.contains(&file));
        }
        if !is_ignored {
            lines.push(line.to_owned());
        }
    }
    lines
}

/// Returns the file of a line such as `a.js(1,2): error TS7006: ...`, unless its code is that of a syntax error.
fn type_error_file(line: &str) -> Option<&Path> {
    let (location, message) = line.split_once("): error TS")?;
    let code: u32 = message.split(':').next()?.parse().ok()?;
    let is_syntax_error = matches!(code, 1000..2000 | 8000..8020);
    if is_syntax_error {
        return None;
    }
    Some(Path::new(location.rsplit_once('(')?.0))
}

fn tool(job: &Job, name: &str) -> Result<Command> {
    install(job, Path::new(TOOLS))?;
    Ok(job.command(job.checkout.root.join(TOOLS).join("node_modules/.bin").join(name)))
}

fn install(job: &Job, directory: &Path) -> Result<()> {
    ensure!(
        ui::has_toolchain(),
        MissingTool { name: "Node.js", hint: "install Node.js 26 or later with npm" }
    );
    ui::install(&job.checkout.root.join(directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_only_the_type_errors_of_exempt_files() {
        let ignored = "old.js(1,2): error TS2322: a\n  detail of a";
        let reported = [
            "new.js(3,4): error TS7006: b",
            "  detail of b",
            "old.js(5,6): error TS1005: ';' expected.",
            "error TS2688: no file",
        ];
        let output = format!("{ignored}\n{}\n{ignored}\n", reported.join("\n"));
        assert_eq!(without_exempt(&output, &[Path::new("old.js")]), reported);
    }
}

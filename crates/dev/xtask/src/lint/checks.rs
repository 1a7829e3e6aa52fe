//! The table of checks, and the two checks that are a single command.

use std::path::Path;

use anyhow::Result;

use super::checkout::{Checkout, directory, has_extension};
use super::job::{Job, run};
use super::{clippy, go, javascript, python, rust};

/// Every check, with the slow ones last.
pub const CHECKS: [Check; 17] = [
    Check::new("ruff-format", python::is_python, python::check_format).formats_with(python::format),
    Check::new("ruff", python::is_python, python::lint),
    Check::new("annotations", python::is_source, python::check_annotations),
    Check::new("ty", python::is_source, python::check_types),
    Check::new("biome", javascript::is_linted, javascript::lint).formats_with(javascript::format),
    Check::new("tsc", javascript::is_typed, javascript::check_types),
    Check::new("shellcheck", is_shell_script, shellcheck),
    Check::new("actionlint", is_workflow, actionlint),
    Check::new("gofmt", go::is_go, go::check_format).formats_with(go::format),
    Check::new("tidy", rust::is_rust, rust::tidy),
    Check::new("bindings", rust::is_rust, rust::check_bindings),
    Check::new("fuzz-targets", rust::is_fuzz_target, rust::check_fuzz_targets),
    Check::new("rustfmt", rust::is_outside_workspace, rust::check_format).formats_with(rust::format),
    Check::new("cargo-fmt", rust::is_in_workspace, rust::check_workspace_format)
        .formats_with(rust::format_workspace),
    Check::new("clippy-driver", rust::is_standalone, clippy::lint_files),
    Check::new("go-vet", go::is_go, go::vet),
    Check::new("clippy", clippy::is_in_other_workspace, clippy::lint_workspaces),
];

type Pattern = fn(&Checkout, &Path) -> bool;
type Action = fn(&Job) -> Result<()>;

/// A formatter, linter or type checker.
pub struct Check {
    /// Its name on the command line and in the list of exemptions.
    pub name: &'static str,
    /// Whether it applies to a file.
    pub selects: Pattern,
    /// Returns the findings as an error.
    pub run: Action,
    /// Rewrites the files, for `cargo xtask fix`.
    pub format: Option<Action>,
}

impl Check {
    const fn new(name: &'static str, selects: Pattern, run: Action) -> Self {
        Self { name, selects, run, format: None }
    }

    const fn formats_with(self, format: Action) -> Self {
        Self { format: Some(format), ..self }
    }
}

pub fn find(name: &str) -> Option<&'static Check> {
    CHECKS.iter().find(|check| check.name == name)
}

fn is_shell_script(checkout: &Checkout, file: &Path) -> bool {
    has_extension(file, &["sh", "bash"])
        || checkout.interpreter(file).is_some_and(|program| ["sh", "bash", "dash"].contains(&&*program))
}

fn shellcheck(job: &Job) -> Result<()> {
    run(job.tool("shellcheck", "install ShellCheck from https://www.shellcheck.net")?.args(&job.files))
}

fn is_workflow(_: &Checkout, file: &Path) -> bool {
    directory(file).ends_with(".github/workflows") && has_extension(file, &["yml", "yaml"])
}

fn actionlint(job: &Job) -> Result<()> {
    // Without it, actionlint silently skips the scripts in a workflow.
    job.tool("shellcheck", "install ShellCheck from https://www.shellcheck.net")?;
    let hint = "install actionlint from https://github.com/rhysd/actionlint/releases";
    run(job.tool("actionlint", hint)?.args(&job.files))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_select_files_by_pattern_in_any_directory() -> Result<()> {
        let main = "fn main() {}\n";
        let table = [
            ("new/a.py", "", "ruff-format ruff annotations ty"),
            ("new/python", "#!/usr/bin/env python3\n", "ruff-format ruff annotations ty"),
            ("new/tests/a.py", "", "ruff-format ruff"),
            ("new/test_a.py", "", "ruff-format ruff"),
            (".hidden/a.mjs", "", "biome tsc"),
            ("new/a.tsx", "", "biome tsc"),
            ("new/a.test.js", "", "biome"),
            ("new/a.css", "", "biome"),
            ("new/data.json", "", ""),
            ("web/biome.json", "", "biome"),
            ("web/tsconfig.json", "", "biome"),
            ("web/package-lock.json", "", ""),
            ("web/tests/a.ts", "", "biome tsc"),
            ("new/a.sh", "", "shellcheck"),
            ("new/bash", "#!/usr/bin/env -S bash -e\n", "shellcheck"),
            ("new/sh", "#!/bin/sh -e\n", "shellcheck"),
            ("new/text", "sh\n", ""),
            (".github/workflows/a.yaml", "", "actionlint"),
            (".github/dependabot.yml", "", ""),
            ("new/a.go", "", "gofmt go-vet"),
            ("Cargo.toml", "", ""),
            ("new/a.rs", "", "tidy bindings rustfmt clippy-driver"),
            ("member/Cargo.toml", "", ""),
            ("member/src/main.rs", main, "tidy bindings cargo-fmt"),
            ("member/src/module.rs", "const A: &str = \"\nfn main() {}\";", "tidy bindings cargo-fmt"),
            ("member/tests/files/program.rs", main, "tidy bindings rustfmt clippy-driver"),
            ("member/tests/guest/Cargo.toml", "", ""),
            ("member/tests/guest/src/lib.rs", "", "tidy bindings rustfmt clippy"),
            ("fuzz/Cargo.toml", "cargo-fuzz = true\n", ""),
            ("fuzz/targets/a.rs", "", "tidy bindings fuzz-targets rustfmt"),
        ];
        let (_directory, checkout) = Checkout::with_files(&table.map(|(file, text, _)| (file, text)))?;

        for (file, _, expected) in table {
            let selected = CHECKS.iter().filter(|check| (check.selects)(&checkout, Path::new(file)));
            assert_eq!(Vec::from_iter(selected.map(|check| check.name)).join(" "), expected, "{file}");
        }
        Ok(())
    }
}

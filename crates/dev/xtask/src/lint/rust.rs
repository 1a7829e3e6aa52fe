//! Classifies Rust files, and runs the checks that compile nothing: rustfmt and the project's own rules.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use proc_macro2::{TokenStream, TokenTree};

use super::checkout::{Checkout, directory, has_extension};
use super::job::{Job, MissingTool, reject, run, succeeds};
use crate::conformance::stdout;
use crate::{bindings, cargo_command, tidy};

/// The code of a libFuzzer binary, without whitespace, before and after the path of its function.
const FUZZ_TARGET: (&str, &str) =
    ("#![no_main]libfuzzer_sys::fuzz_target!(|data:&[u8]|{coracle_fuzz::run(", ",data);});");

pub fn is_rust(_: &Checkout, file: &Path) -> bool {
    has_extension(file, &["rs"])
}

pub fn is_in_workspace(checkout: &Checkout, file: &Path) -> bool {
    is_rust(checkout, file) && !is_outside_workspace(checkout, file)
}

pub fn is_outside_workspace(checkout: &Checkout, file: &Path) -> bool {
    is_in_other_workspace(checkout, file) || is_standalone(checkout, file)
}

pub fn is_in_other_workspace(checkout: &Checkout, file: &Path) -> bool {
    is_rust(checkout, file) && checkout.package(file).is_some_and(|package| !checkout.is_member(package))
}

/// Whether a file is in no package, or is a program among the fixtures of a workspace member.
pub fn is_standalone(checkout: &Checkout, file: &Path) -> bool {
    is_rust(checkout, file)
        && checkout.package(file).is_none_or(|package| {
            checkout.is_member(package) && !checkout.is_crate_root(file) && has_main(checkout, file)
        })
}

/// Whether a file defines a private `main` at the top level. Tests also have that text in string literals.
pub fn has_main(checkout: &Checkout, file: &Path) -> bool {
    let text = checkout.read(file).unwrap_or_default();
    if !text.lines().any(|line| line.starts_with("fn main(")) {
        return false;
    }
    let tokens = Vec::from_iter(text.parse::<TokenStream>().unwrap_or_default());
    tokens.windows(2).any(|pair| {
        matches!(pair, [TokenTree::Ident(keyword), TokenTree::Ident(name)] if keyword == "fn" && name == "main")
    })
}

pub fn is_fuzz_target(checkout: &Checkout, file: &Path) -> bool {
    is_rust(checkout, file)
        && checkout.package(file).is_some_and(|package| {
            checkout.read(&package.join("Cargo.toml")).is_ok_and(|text| text.contains("cargo-fuzz = true"))
        })
}

pub fn tidy(job: &Job) -> Result<()> {
    check_each(job, tidy::check_source)
}

pub fn check_bindings(job: &Job) -> Result<()> {
    check_each(job, bindings::check_file)
}

/// Requires that the libFuzzer binaries contain no code to lint. Clippy would have to check much of the workspace a
/// second time for them, because they enable other features.
pub fn check_fuzz_targets(job: &Job) -> Result<()> {
    check_each(job, |name, text| {
        if only_names_a_function(text) {
            return Vec::new();
        }
        vec![format!("{name}: expected only a call of coracle_fuzz::run; move other code to the workspace")]
    })
}

fn only_names_a_function(text: &str) -> bool {
    let code: String =
        text.lines().filter(|line| !line.starts_with("//")).flat_map(str::split_whitespace).collect();
    let code = code.replace(",data,)", ",data)");
    code.strip_circumfix(FUZZ_TARGET.0, FUZZ_TARGET.1)
        .is_some_and(|path| path.chars().all(|letter| letter.is_alphanumeric() || "_:".contains(letter)))
}

fn check_each(job: &Job, check: fn(&str, &str) -> Vec<String>) -> Result<()> {
    let mut findings = Vec::new();
    for file in &job.files {
        findings.extend(check(&file.to_string_lossy(), &job.checkout.read(file)?));
    }
    reject(&findings)
}

pub fn check_workspace_format(job: &Job) -> Result<()> {
    require_rustfmt(job)?;
    run(&mut cargo_command(&job.checkout.root, &["fmt", "--all", "--check"]))
}

pub fn format_workspace(job: &Job) -> Result<()> {
    require_rustfmt(job)?;
    run(&mut cargo_command(&job.checkout.root, &["fmt", "--all"]))
}

pub fn check_format(job: &Job) -> Result<()> {
    let files = reformatted(job)?.into_iter();
    reject(&Vec::from_iter(files.map(|(file, _)| format!("{}: the file is not formatted", file.display()))))
}

pub fn format(job: &Job) -> Result<()> {
    for (file, text) in reformatted(job)? {
        fs::write(job.checkout.root.join(file), text)
            .with_context(|| format!("failed to write {}", file.display()))?;
    }
    Ok(())
}

/// Returns the files that rustfmt changes, with their new text.
fn reformatted<'a>(job: &Job<'a>) -> Result<Vec<(&'a Path, String)>> {
    require_rustfmt(job)?;
    let mut changed = Vec::new();
    for file in &job.files {
        // Given a path, rustfmt would also format the file's modules, which may be exempt.
        let path = job.checkout.root.join(file);
        let mut rustfmt = job.command("rustfmt");
        rustfmt.arg("--edition=2024").current_dir(directory(&path)).stdin(File::open(&path)?);

        let text = stdout(&mut rustfmt).with_context(|| format!("failed to format {}", file.display()))?;
        if text != job.checkout.read(file)? {
            changed.push((*file, text));
        }
    }
    Ok(changed)
}

fn require_rustfmt(job: &Job) -> Result<()> {
    let is_installed = succeeds(job.command("rustfmt").arg("--version"));
    ensure!(is_installed, MissingTool { name: "rustfmt", hint: "run `rustup component add rustfmt`" });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::only_names_a_function;

    #[test]
    fn a_fuzz_target_only_names_a_function() {
        for (body, expected) in [
            ("coracle_fuzz::run(a::b_2, data);", true),
            ("coracle_fuzz::run(\n    a::b,\n    data,\n);", true),
            ("coracle_fuzz::run(|data| a::b(data), data);", false),
            ("let data = &data[1..];\ncoracle_fuzz::run(a::b, data);", false),
        ] {
            let text = format!(
                "//! A.\n#![no_main]\n\nlibfuzzer_sys::fuzz_target!(|data: &[u8]| {{\n{body}\n}});\n"
            );
            assert_eq!(only_names_a_function(&text), expected, "{body}");
        }
    }
}

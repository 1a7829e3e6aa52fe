//! Compares the Python version that a project declares with the embedded one. Patch releases are ignored.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use coracle_hint::WithHint as _;
use serde_json::Value;

use crate::report;
use crate::tool::read_optional;

/// The fields that constrain the Python version: file name, JSON pointer, and how to lower the constraint.
const CONSTRAINTS: [(&str, &str, &str); 5] = [
    (
        "pyproject.toml",
        "/project/requires-python",
        "set `requires-python = \">={}\"`, and update any lock file",
    ),
    ("pyproject.toml", "/tool/poetry/dependencies/python", "set `python = \"^{}\"`, and run `poetry lock`"),
    ("uv.lock", "/requires-python", "set `requires-python = \">={}\"` in pyproject.toml, and run `uv lock`"),
    ("poetry.lock", "/metadata/python-versions", "allow Python {} in pyproject.toml, and run `poetry lock`"),
    ("Pipfile.lock", "/_meta/requires/python_version", "select Python {} in Pipfile, and run `pipenv lock`"),
];

/// Fails if the project requires a later version. Warns if it selects another one, as Heroku and Render let it.
pub(super) fn check_project(dir: &Path, embedded: &str) -> Result<()> {
    check_file(&dir.join("pyproject.toml"), embedded)?;

    for name in [".python-version", "runtime.txt"] {
        let text = read_optional(&dir.join(name))?.unwrap_or_default();
        let selected = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
        if let Some(selected) = selected.map(|line| minor(line.trim_start_matches("python-")))
            && selected != minor(embedded)
        {
            report::warning(format!(
                "{name} selects Python {selected}, but the application runs on {embedded}"
            ));
        }
    }
    Ok(())
}

/// Fails if pyproject.toml or a lock file requires a later version.
///
/// Such a lock omits the packages that only earlier versions need, and the hashes of the wheels for those versions.
pub(super) fn check_file(path: &Path, embedded: &str) -> Result<()> {
    let Some(text) = read_optional(path)? else { return Ok(()) };
    let context = || format!("failed to parse {}", path.display());
    let document: Value = if path.ends_with("Pipfile.lock") {
        serde_json::from_str(&text).with_context(context)?
    } else {
        toml::from_str(&text).with_context(context)?
    };

    for (name, pointer, hint) in CONSTRAINTS {
        if path.ends_with(name)
            && let Some(constraint) = document.pointer(pointer).and_then(Value::as_str)
            && requires_later(constraint, embedded)
        {
            let error = anyhow!(
                "unsupported Python version: {name} requires {constraint}, but the application runs on {embedded}"
            );
            return Err(error.hint(hint.replace("{}", &minor(embedded))));
        }
    }
    Ok(())
}

/// Whether a constraint, in the syntax of PEP 440 or Poetry, allows only versions after `embedded`.
fn requires_later(constraint: &str, embedded: &str) -> bool {
    let is_later = |clause: &str| {
        let is_lower_bound = !clause.trim_start().starts_with(['<', '!']);
        is_lower_bound && numbers(clause) > numbers(embedded)
    };
    constraint.split("||").all(|alternative| alternative.split(',').any(is_later))
}

/// The major and minor numbers of a version, which can follow an operator.
fn numbers(version: &str) -> Vec<u32> {
    let version = version.trim_start_matches(|character: char| !character.is_ascii_digit());
    let parts = version.split(|character: char| !character.is_ascii_digit());
    parts.take(2).map_while(|part| part.parse().ok()).collect()
}

fn minor(version: &str) -> String {
    version.split('.').take(2).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tool::generate;

    #[test]
    fn compares_lower_bounds() {
        for constraint in [">=3.15", ">= 3.15.0rc1, <4", "==3.15.*", "~=3.15", "^3.15", "3.15", ">=4"] {
            assert!(requires_later(constraint, "3.14.0"), "{constraint}");
        }
        for constraint in ["", "*", ">=3", ">=3.9, <3.16", ">3.14", ">=3.14.2", "!=3.15", "~3.14 || ~3.15"] {
            assert!(!requires_later(constraint, "3.14.0"), "{constraint}");
        }
    }

    #[test]
    fn rejects_files_that_require_a_later_version() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("pyproject.toml", "project.requires-python = '>=3.15'"),
            ("pyproject.toml", "tool.poetry.dependencies.python = '^3.15'"),
            ("uv.lock", "requires-python = '>=3.15'"),
            ("poetry.lock", "metadata.python-versions = '>=3.15'"),
            ("Pipfile.lock", r#"{"_meta": {"requires": {"python_version": "3.15"}}}"#),
        ] {
            let path = generate(dir.path(), name, text).unwrap();
            let error = check_file(&path, "3.14.0").unwrap_err();
            assert!(format!("{error:#}").contains(&format!("{name} requires")), "{error:#}");
            check_file(&path, "3.15.0").unwrap();
        }
    }
}

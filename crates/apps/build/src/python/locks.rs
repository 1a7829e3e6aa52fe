//! Converts the lock files of Poetry and Pipenv to requirements, without the development dependencies.
//!
//! Only releases from a package index are supported. Each requirement has hashes, so an unrelated package with the same
//! name cannot be installed.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;
use serde::Deserialize;

pub(super) const POETRY_HINT: &str = "run `poetry export -o requirements.txt`";
const PIPENV_HINT: &str = "run `pipenv requirements > requirements.txt`";
const MAIN_GROUP: &str = "main";

/// Reads `poetry.lock` in the format of Poetry 2.
pub(super) fn poetry(text: &str) -> Result<Vec<String>> {
    let lock: PoetryLock = toml::from_str(text).context("failed to parse poetry.lock")?;
    let mut lines = Vec::new();
    for package in lock.package {
        let groups = package
            .groups
            .context("unsupported poetry.lock: its format does not identify development dependencies")
            .hint("run `poetry lock` with Poetry 2 or later")?;
        // An optional package belongs to one of the project's extras.
        if package.optional || !groups.iter().any(|group| group == MAIN_GROUP) {
            continue;
        }
        ensure!(
            package.source.is_none() && !package.files.is_empty(),
            anyhow!("unsupported source of {} in poetry.lock", package.name).hint(POETRY_HINT)
        );

        let markers = match &package.markers {
            Some(Markers::Shared(markers)) => Some(markers),
            Some(Markers::ByGroup(markers)) => markers.get(MAIN_GROUP),
            None => None,
        };
        let hashes: Vec<_> = package.files.into_iter().map(|file| file.hash).collect();
        lines.push(line(format!("{}=={}", package.name, package.version), markers, &hashes));
    }
    Ok(lines)
}

/// Reads `Pipfile.lock`.
pub(super) fn pipenv(text: &str) -> Result<Vec<String>> {
    let lock: PipenvLock = serde_json::from_str(text).context("failed to parse Pipfile.lock")?;
    let mut lines = Vec::new();
    for (name, package) in lock.default {
        // The build packages the project's own files.
        if package.path.as_deref() == Some(".") {
            continue;
        }
        ensure!(
            !package.version.is_empty() && !package.hashes.is_empty(),
            anyhow!("unsupported source of {name} in Pipfile.lock").hint(PIPENV_HINT)
        );
        lines.push(line(format!("{name}{}", package.version), package.markers.as_ref(), &package.hashes));
    }
    Ok(lines)
}

fn line(mut requirement: String, markers: Option<&String>, hashes: &[String]) -> String {
    if let Some(markers) = markers {
        requirement += &format!(" ; {markers}");
    }
    for hash in hashes {
        requirement += &format!(" --hash={hash}");
    }
    requirement
}

#[derive(Deserialize)]
struct PoetryLock {
    #[serde(default)]
    package: Vec<PoetryPackage>,
}

#[derive(Deserialize)]
struct PoetryPackage {
    name: String,
    version: String,
    #[serde(default)]
    optional: bool,
    groups: Option<Vec<String>>,
    markers: Option<Markers>,
    #[serde(default)]
    files: Vec<PoetryFile>,
    source: Option<toml::Table>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Markers {
    Shared(String),
    ByGroup(BTreeMap<String, String>),
}

#[derive(Deserialize)]
struct PoetryFile {
    hash: String,
}

#[derive(Deserialize)]
struct PipenvLock {
    default: BTreeMap<String, PipenvPackage>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PipenvPackage {
    /// A specifier, such as `==1.0`.
    version: String,
    hashes: Vec<String>,
    markers: Option<String>,
    path: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poetry_selects_the_main_group() {
        for (fields, expected) in [
            ("groups = ['main']", Some("a==1 --hash=sha256:0")),
            ("groups = ['main']\nmarkers = 'x'", Some("a==1 ; x --hash=sha256:0")),
            ("groups = ['dev', 'main']\nmarkers.dev = 'x'", Some("a==1 --hash=sha256:0")),
            ("groups = ['dev']", Some("")),
            ("groups = ['main']\noptional = true", Some("")),
            ("groups = ['main']\nsource.type = 'git'", None),
            ("", None),
        ] {
            let text =
                format!("[[package]]\nname = 'a'\nversion = '1'\nfiles = [{{hash = 'sha256:0'}}]\n{fields}");
            assert_eq!(poetry(&text).ok().map(|lines| lines.concat()).as_deref(), expected, "{fields}");
        }
    }

    #[test]
    fn pipenv_selects_the_default_packages() {
        for (package, expected) in [
            (
                r#"{"version": "==1", "hashes": ["sha256:0"], "markers": "x"}"#,
                Some("a==1 ; x --hash=sha256:0"),
            ),
            (r#"{"path": ".", "editable": true}"#, Some("")),
            (r#"{"git": "https://example.com/a", "ref": "0"}"#, None),
        ] {
            let text = format!(r#"{{"default": {{"a": {package}}}, "develop": {{"b": {{}}}}}}"#);
            assert_eq!(pipenv(&text).ok().map(|lines| lines.concat()).as_deref(), expected, "{package}");
        }
    }
}

//! Reads a project's dependencies as the lines of one requirements file.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_hint::WithHint as _;

use super::locks::{self, POETRY_HINT};
use super::version;
use crate::report;
use crate::tool::{Tool, read, read_optional};

const REQUIREMENTS: &str = "requirements.txt";
const UV_LOCK: &str = "uv.lock";
/// Levels of `-r` to follow. More, or a cycle, are an error.
const INCLUDE_DEPTH_MAX: usize = 8;
const UV_HINT: &str = "create uv.lock with `uv lock`";
const LIST_HINT: &str =
    "list the dependencies in requirements.txt, which can be empty or include files with `-r`";
/// Files that declare dependencies in a form that the build does not read.
const OTHER_FILES: [(&str, &str); 6] = [
    ("Pipfile", "create Pipfile.lock with `pipenv lock`"),
    ("environment.yml", LIST_HINT),
    ("requirements", LIST_HINT),
    ("requirements.in", LIST_HINT),
    ("setup.cfg", LIST_HINT),
    ("setup.py", LIST_HINT),
];

/// The dependencies of a project.
pub(super) struct Requirements {
    /// Requirements and options, each on one line.
    pub(super) lines: Vec<String>,
    /// Whether the lines include all indirect dependencies.
    pub(super) is_locked: bool,
    /// The content of the constraints files that the lines refer to.
    constraints: Vec<String>,
}

impl Requirements {
    /// Reads requirements.txt, or else a lock file, or else pyproject.toml. `python` is the embedded version.
    pub(super) async fn read(dir: &Path, python: &str) -> Result<Self> {
        let mut requirements = Self { lines: Vec::new(), is_locked: false, constraints: Vec::new() };
        if exists(dir, REQUIREMENTS)? {
            report::note(format_args!("dependencies, from {REQUIREMENTS}"));
            requirements.include(&dir.join(REQUIREMENTS), INCLUDE_DEPTH_MAX)?;
        } else if let Some(lock) = find_uv_lock(dir)? {
            report::note(format_args!("dependencies, from {UV_LOCK}"));
            version::check_file(&lock, python)?;
            let uv = Tool::new("uv", dir, "run `pip install uv`");
            let export =
                uv.args(["export", "--frozen", "--no-default-groups", "--no-emit-project", "--no-editable"]);
            requirements.lines = logical_lines(&export.output().await.context("failed to read uv.lock")?);
            requirements.is_locked = true;
        } else if let Some(text) = read_optional(&dir.join("poetry.lock"))? {
            report::note("dependencies, from poetry.lock");
            version::check_file(&dir.join("poetry.lock"), python)?;
            requirements.lines = locks::poetry(&text)?;
            requirements.is_locked = true;
        } else if let Some(text) = read_optional(&dir.join("Pipfile.lock"))? {
            report::note("dependencies, from Pipfile.lock");
            version::check_file(&dir.join("Pipfile.lock"), python)?;
            requirements.lines = locks::pipenv(&text)?;
            requirements.is_locked = true;
        } else {
            requirements.lines = logical_lines(&of_project(dir)?);
            if !requirements.lines.is_empty() {
                report::note("dependencies, from pyproject.toml");
            }
        }
        Ok(requirements)
    }

    /// Identifies what the lines install. Returns `None` if they refer to local packages, which may have changed.
    pub(super) fn fingerprint(&self) -> Option<String> {
        let is_changing = self.lines.iter().any(|line| !line.starts_with("-c ") && is_local(line));
        (!is_changing).then(|| [&self.lines[..], &self.constraints].concat().join("\n"))
    }

    fn include(&mut self, file: &Path, depth: usize) -> Result<()> {
        ensure!(depth > 0, "failed to read {}: the requirements files include each other", file.display());
        for line in logical_lines(&read(file)?) {
            let local_argument = |flags: [&str; 2]| {
                let name =
                    flags.iter().find_map(|flag| line.strip_prefix(flag))?.trim_start_matches([' ', '=']);
                (!name.contains("://")).then(|| file.with_file_name(name))
            };
            if let Some(included) = local_argument(["--requirement", "-r"]) {
                self.include(&included, depth - 1)?;
            } else if let Some(constraints) = local_argument(["--constraint", "-c"]) {
                self.constraints.push(read(&constraints)?);
                self.lines.push(format!("-c {:?}", constraints.to_string_lossy()));
            } else {
                self.lines.push(line);
            }
        }
        Ok(())
    }
}

fn exists(dir: &Path, name: &str) -> Result<bool> {
    dir.join(name).try_exists().with_context(|| format!("failed to read {name}"))
}

/// Finds the project's lock, or that of an enclosing uv workspace that has this project.
fn find_uv_lock(dir: &Path) -> Result<Option<PathBuf>> {
    if exists(dir, UV_LOCK)? {
        return Ok(Some(dir.join(UV_LOCK)));
    }
    for root in dir.ancestors().skip(1) {
        let Some(lock) = read_optional(&root.join(UV_LOCK))? else { continue };
        let lock = toml::Value::Table(toml::from_str(&lock).context("failed to parse uv.lock")?);
        let packages = lock.get("package").and_then(toml::Value::as_array).into_iter().flatten();
        let sources = packages.filter_map(|package| package.get("source"));
        let mut paths =
            sources.filter_map(|source| source.get("editable").or(source.get("virtual"))?.as_str());
        let is_member = paths.any(|path| root.join(path) == dir);
        return Ok(is_member.then(|| root.join(UV_LOCK)));
    }
    Ok(None)
}

/// The normalized name of the distribution that a line requires (PEP 503). It is empty for an option or a path.
pub(super) fn name_of(line: &str) -> String {
    let is_in_name = |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
    let name = line.split(|character| !is_in_name(character)).next().unwrap_or_default();
    if name.starts_with(['-', '.']) {
        String::new()
    } else {
        name.to_ascii_lowercase().replace(['_', '.'], "-")
    }
}

/// Removes comments, and joins continued lines.
fn logical_lines(text: &str) -> Vec<String> {
    let joined = text.replace("\r\n", "\n").replace("\\\n", "");
    let lines = joined.lines().map(|line| line.split(" #").next().unwrap_or(line).trim());
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

fn is_local(line: &str) -> bool {
    let is_path = line.contains('/')
        || [".whl", ".tar.gz", ".zip"].iter().any(|extension| line.contains(extension))
        || [".", "-e", "--editable", "-f", "--find-links"].iter().any(|prefix| line.starts_with(prefix));
    line.contains("file:") || (is_path && !line.contains("://"))
}

/// Converts `project.dependencies` of pyproject.toml to a requirements file. Fails if they are declared elsewhere.
fn of_project(dir: &Path) -> Result<String> {
    let text = read_optional(&dir.join("pyproject.toml"))?.unwrap_or_default();
    let pyproject = toml::Value::Table(toml::from_str(&text).context("failed to parse pyproject.toml")?);
    let get = |key: &str| key.split('.').try_fold(&pyproject, |value, name| value.get(name));
    let unsupported = |source: &str, hint: &'static str| -> Result<String> {
        bail!(anyhow!("unsupported source of dependencies: {source}").hint(hint))
    };
    // pip would install unrelated public packages that have the same names.
    for (key, hint) in
        [("tool.uv.sources", UV_HINT), ("tool.uv.index", UV_HINT), ("tool.poetry.source", POETRY_HINT)]
    {
        if get(key).is_some() {
            return unsupported(key, hint);
        }
    }
    let poetry = get("tool.poetry.dependencies").and_then(toml::Value::as_table);
    if poetry.is_some_and(|table| table.keys().any(|name| name != "python")) {
        return unsupported("tool.poetry.dependencies", "create poetry.lock with `poetry lock`");
    }
    let dynamic = get("project.dynamic").and_then(toml::Value::as_array);
    if dynamic.is_some_and(|keys| keys.iter().any(|key| key.as_str() == Some("dependencies"))) {
        return unsupported("project.dynamic", LIST_HINT);
    }
    let Some(list) = get("project.dependencies") else {
        return match OTHER_FILES.into_iter().find(|(name, _)| dir.join(name).exists()) {
            Some((name, hint)) => unsupported(name, hint),
            None => Ok(String::new()),
        };
    };
    for lock in ["pdm.lock", "pylock.toml"] {
        if dir.join(lock).exists() {
            report::warning(format!("{lock} is ignored: to use its versions, export it to {REQUIREMENTS}"));
        }
    }
    let list = list.clone().try_into::<Vec<String>>();
    Ok(list.context("invalid project.dependencies in pyproject.toml")?.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tool::generate;

    #[test]
    fn reads_dependencies_from_pyproject() {
        let dir = tempfile::tempdir().unwrap();
        let of_pyproject = |text: &str| {
            generate(dir.path(), "pyproject.toml", text).unwrap();
            of_project(dir.path())
        };
        let listed = of_pyproject("[project]\ndependencies = ['flask>=3', 'idna']").unwrap();
        assert_eq!(listed, "flask>=3\nidna");
        assert_eq!(of_pyproject("[tool.ruff]").unwrap(), "");
        assert!(of_pyproject("[project]\ndependencies = 1").is_err());
        generate(dir.path(), "Pipfile", "").unwrap();
        for (text, source) in [
            ("", "Pipfile"),
            ("project.dynamic = ['dependencies']", "project.dynamic"),
            ("tool.poetry.dependencies.flask = '^3'", "tool.poetry.dependencies"),
            ("project.dependencies = ['own']\ntool.uv.sources.own.path = 'own'", "tool.uv.sources"),
        ] {
            assert!(format!("{:#}", of_pyproject(text).unwrap_err()).contains(source), "{source}");
        }
    }

    #[tokio::test]
    async fn follows_included_requirements() {
        let dir = tempfile::tempdir().unwrap();
        generate(dir.path(), "base.txt", "flask # a/b").unwrap();
        let utf16: Vec<u8> = "\u{feff}idna\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(dir.path().join("windows.txt"), utf16).unwrap();
        for (text, expected) in [
            ("# nothing\n", Some("")),
            ("-r base.txt\n--requirement=windows.txt", Some("flask\nidna")),
            ("idna \\\n --hash=sha256:0", Some("idna  --hash=sha256:0")),
            ("libs/own", None),
            ("own-1.0.tar.gz", None),
            ("--find-links wheels", None),
            ("own @ file:///own", None),
        ] {
            generate(dir.path(), REQUIREMENTS, text).unwrap();
            assert_eq!(
                Requirements::read(dir.path(), "3.14.0").await.unwrap().fingerprint().as_deref(),
                expected,
                "{text}"
            );
        }
        generate(dir.path(), REQUIREMENTS, "-r requirements.txt").unwrap();
        assert!(Requirements::read(dir.path(), "3.14.0").await.is_err());
    }

    #[test]
    fn finds_the_lock_of_a_workspace() {
        let root = tempfile::tempdir().unwrap();
        let lock = generate(root.path(), UV_LOCK, "[[package]]\nsource.editable = 'backend'").unwrap();
        assert_eq!(find_uv_lock(&root.path().join("backend")).unwrap(), Some(lock));
        assert_eq!(find_uv_lock(&root.path().join("examples")).unwrap(), None);
    }

    #[test]
    fn normalizes_names() {
        for (line, name) in
            [("Pydantic_Core==2", "pydantic-core"), ("psycopg[c] ; a", "psycopg"), ("-i a", "")]
        {
            assert_eq!(name_of(line), name);
        }
    }
}

//! Installs a project's dependencies for the embedded Python, and packs them as a layer.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use coracle_hint::WithHint as _;

use super::interpreter::{Interpreter, host_python};
use super::{create_dir, temporary_dir};
use crate::artifact::write_layer;
use crate::report;
use crate::tool::{generate, read_optional};

const INSTALL_SCRIPT: &str = include_str!("../../../../../languages/python/install.py");
const REQUIREMENTS: &str = "requirements.txt";
/// Levels of `-r` and `-c` to follow. Dependencies with more, or with a cycle, are left to pip in every build.
const INCLUDE_DEPTH_MAX: usize = 4;
const UV_HINT: &str =
    "run `uv export --no-dev --no-emit-project --no-editable --no-hashes -o requirements.txt`";
const POETRY_HINT: &str = "run `poetry export -o requirements.txt`";
const LIST_HINT: &str =
    "list the dependencies in requirements.txt, which can be empty or include files with `-r`";
/// Files that declare dependencies in a form that the build does not read.
const OTHER_FILES: [(&str, &str); 6] = [
    ("Pipfile", "run `pipenv requirements > requirements.txt`"),
    ("environment.yml", LIST_HINT),
    ("requirements", LIST_HINT),
    ("requirements.in", LIST_HINT),
    ("setup.cfg", LIST_HINT),
    ("setup.py", LIST_HINT),
];

/// Returns the layer, which is built again whenever the list of dependencies changes.
pub(super) async fn layer(interpreter: &Interpreter, dir: &Path, work: &Path) -> Result<PathBuf> {
    let state = create_dir(work.join("dependencies"))?;
    let mut file = dir.join(REQUIREMENTS);
    if read_optional(&file)?.is_none() {
        file = generate(&state, REQUIREMENTS, &of_project(dir)?)?;
    }
    let listed = expand(&file, INCLUDE_DEPTH_MAX)?;
    let inputs = listed.as_ref().map(|listed| format!("{}\n{listed}", interpreter.dir.display()));
    let layer = state.join("layer.tar.gz");
    if inputs.is_none() || read_optional(&state.join("inputs"))? != inputs {
        generate(&state, "inputs", "")?;
        let root = temporary_dir(work)?;
        let packages = create_dir(root.path().join("usr/lib/python/site-packages"))?;
        if listed.as_deref() != Some("") {
            let install = host_python(dir).args([generate(&state, "install.py", INSTALL_SCRIPT)?]);
            let install = install.args([interpreter.version()?]).option("--target", &packages);
            install
                .option("--requirement", &file)
                .run()
                .await
                .context("failed to install the dependencies")?;
        }
        interpreter.run(&["dependencies"], &state, root.path()).await?;
        write_layer(root.path(), &layer)?;
        generate(&state, "inputs", &inputs.unwrap_or_default())?;
    }
    if let Some(names) = read_optional(&state.join("native"))?.filter(|names| !names.is_empty()) {
        report::warning(format!(
            "these dependencies need a native extension and cannot be imported: {names}"
        ));
    }
    Ok(layer)
}

/// Returns the lines of a requirements file and of those that it includes, or `None` if they refer to local packages,
/// which may have changed.
fn expand(file: &Path, depth: usize) -> Result<Option<String>> {
    let Some(text) = read_optional(file)?.filter(|_| depth > 0) else { return Ok(None) };
    let mut lines = String::new();
    for line in text.lines().map(|line| line.split(" #").next().unwrap_or(line).trim()) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(name) =
            ["--requirement", "--constraint", "-r", "-c"].iter().find_map(|flag| line.strip_prefix(flag))
        {
            let included = file.with_file_name(name.trim_start_matches([' ', '=']));
            let Some(included) = expand(&included, depth - 1)? else { return Ok(None) };
            lines.push_str(&included);
        } else if is_local(line) {
            return Ok(None);
        }
        lines.extend([line, "\n"]);
    }
    Ok(Some(lines))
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
        Err(anyhow!("unsupported source of dependencies: {source}").hint(hint))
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
        return unsupported("tool.poetry.dependencies", POETRY_HINT);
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
    for lock in ["uv.lock", "poetry.lock", "pdm.lock", "pylock.toml"] {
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

    #[test]
    fn follows_included_requirements() {
        let dir = tempfile::tempdir().unwrap();
        generate(dir.path(), "base.txt", "flask # a/b").unwrap();
        for (text, expected) in [
            ("# nothing\n", Some("")),
            ("-r base.txt", Some("flask\n-r base.txt\n")),
            ("idna \\\n  --hash=sha256:0", Some("idna \\\n--hash=sha256:0\n")),
            ("libs/own", None),
            ("own-1.0.tar.gz", None),
            ("--find-links wheels", None),
            ("own @ file:///own", None),
            ("-r requirements.txt", None),
        ] {
            let file = generate(dir.path(), REQUIREMENTS, text).unwrap();
            assert_eq!(expand(&file, INCLUDE_DEPTH_MAX).unwrap().as_deref(), expected, "{text}");
        }
    }
}

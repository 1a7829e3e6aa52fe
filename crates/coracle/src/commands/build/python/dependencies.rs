//! Installs a project's dependencies for the embedded Python, and packs them as a layer.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::interpreter::{Interpreter, host_python};
use super::{create_dir, temporary_dir};
use crate::commands::build::artifact::write_layer;
use crate::commands::build::tool::{generate, read_optional};
use crate::terminal;

const INSTALL_SCRIPT: &str = include_str!("../../../../assets/python/install.py");
const REQUIREMENTS: &str = "requirements.txt";
/// Levels of `-r` and `-c` to follow. Dependencies with more, or with a cycle, are left to pip in every build.
const INCLUDE_DEPTH_MAX: usize = 4;

/// Returns the layer, which is built again whenever the list of dependencies changes.
pub(super) async fn layer(interpreter: &Interpreter, dir: &Path, work: &Path) -> Result<PathBuf> {
    let state = create_dir(work.join("dependencies"))?;
    let mut file = dir.join(REQUIREMENTS);
    if read_optional(&file)?.is_none() {
        let pyproject = read_optional(&dir.join("pyproject.toml"))?.unwrap_or_default();
        file = generate(
            &state,
            REQUIREMENTS,
            &of_pyproject(&pyproject).context("failed to parse pyproject.toml")?,
        )?;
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
        terminal::warning(format!(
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
        || line.ends_with(".whl")
        || [".", "-e", "--editable"].iter().any(|it| line.starts_with(it));
    line.contains("file:") || (is_path && !line.contains("://"))
}

/// Converts `project.dependencies` of a pyproject.toml to a requirements file.
fn of_pyproject(pyproject: &str) -> Result<String> {
    let pyproject: toml::Table = toml::from_str(pyproject)?;
    let Some(list) = pyproject.get("project").and_then(|project| project.get("dependencies")) else {
        return Ok(String::new());
    };
    Ok(list.clone().try_into::<Vec<String>>()?.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_dependencies_from_pyproject() {
        let listed = of_pyproject("[project]\ndependencies = ['flask>=3', 'idna']").unwrap();
        assert_eq!(listed, "flask>=3\nidna");
        assert_eq!(of_pyproject("[tool.ruff]").unwrap(), "");
        assert!(of_pyproject("[project]\ndependencies = 1").is_err());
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
            ("own @ file:///own", None),
            ("-r requirements.txt", None),
        ] {
            let file = generate(dir.path(), REQUIREMENTS, text).unwrap();
            assert_eq!(expand(&file, INCLUDE_DEPTH_MAX).unwrap().as_deref(), expected, "{text}");
        }
    }
}

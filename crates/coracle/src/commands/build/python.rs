//! Builds a component from a WSGI application and its dependencies with componentize-py.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::tool::{Tool, WORLD, generate, read_optional, world};

const ADAPTER: &str = include_str!("../../../assets/python/coracle_wsgi.py");
/// The oldest version, so that the toolchain completes the default world from its own, newer definitions.
const WASI_VERSION: &str = "0.2.0";
const REQUIREMENTS: &str = "requirements.txt";

pub(super) async fn build(dir: &Path, work: &Path) -> Result<PathBuf> {
    let componentize = || Tool::new("componentize-py", dir, "run `pip install componentize-py`");
    // Report a missing tool before downloading packages.
    componentize().args(["--version"]).output().await?;
    let packages = install_dependencies(dir, work).await?;
    generate(work, "coracle_wsgi.py", ADAPTER)?;
    let module = work.join("module");
    let mut tool = componentize().option("--wit-path", &world(dir, work, WASI_VERSION, WORLD)?);
    tool = tool.args(["componentize", "coracle_wsgi"]).option("--output", &module);
    // The adapter depends on this order.
    for path in [work, dir, &packages] {
        tool = tool.option("--python-path", path);
    }
    tool.run().await?;
    Ok(module)
}

/// Returns a directory with the project's dependencies, which are installed again whenever their list changes.
async fn install_dependencies(dir: &Path, work: &Path) -> Result<PathBuf> {
    let (file, requirements) = match read_optional(&dir.join(REQUIREMENTS))? {
        Some(requirements) => (dir.join(REQUIREMENTS), requirements),
        None => {
            let pyproject = read_optional(&dir.join("pyproject.toml"))?.unwrap_or_default();
            let requirements = dependencies(&pyproject).context("failed to parse pyproject.toml")?;
            (generate(work, REQUIREMENTS, &requirements)?, requirements)
        }
    };
    let packages = work.join("site-packages");
    // Options and paths refer to other files, which may have changed.
    let is_self_contained = !requirements.lines().any(|line| line.trim_start().starts_with(['-', '.', '/']));
    if is_self_contained && read_optional(&packages.join(REQUIREMENTS))?.as_ref() == Some(&requirements) {
        return Ok(packages);
    }
    let context = || format!("failed to recreate {}", packages.display());
    if packages.exists() {
        std::fs::remove_dir_all(&packages).with_context(context)?;
    }
    std::fs::create_dir(&packages).with_context(context)?;
    if !requirements.trim().is_empty() {
        let pip = Tool::new("pip3", dir, "install Python with pip from https://www.python.org/downloads/");
        let pip = pip.args(["install", "--quiet", "--no-compile", "--disable-pip-version-check"]);
        pip.option("--target", &packages).option("--requirement", &file).run().await?;
    }
    generate(&packages, REQUIREMENTS, &requirements)?;
    Ok(packages)
}

/// Converts `project.dependencies` of a pyproject.toml to a requirements file.
fn dependencies(pyproject: &str) -> Result<String> {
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
        let listed = dependencies("[project]\ndependencies = ['flask>=3', 'idna']").unwrap();
        assert_eq!(listed, "flask>=3\nidna");
        assert_eq!(dependencies("[tool.ruff]").unwrap(), "");
        assert!(dependencies("[project]\ndependencies = 1").is_err());
    }
}

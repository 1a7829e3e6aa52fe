//! The interpreter component and the scripts of the build, which all projects with the same world share.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde_json::Value;
use walkdir::WalkDir;

use super::NODE_HINT;
use crate::tool::{Tool, generate};
use crate::{artifact, cache, report};

/// The paths and contents of the files that `build.rs` selects.
const SOURCES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/javascript.rs"));
/// The sources that `npm ci` reads.
const TOOLCHAIN_FILES: [&str; 3] = [".npmrc", "package.json", "package-lock.json"];

pub(super) struct Interpreter {
    /// A cache entry with the module and its sources.
    dir: PathBuf,
}

impl Interpreter {
    pub(super) async fn for_project(project: &Path) -> Result<Self> {
        // This also restores the target of an existing interpreter's link, if the cache has evicted it.
        let packages = toolchain().await?.join("node_modules");

        let wit = Some(project.join("wit")).filter(|wit| wit.is_dir());
        let wit_files = wit.as_deref().map(read_files).transpose()?.unwrap_or_default();
        let mut inputs = vec![packages.as_os_str().as_encoded_bytes()];
        inputs.extend(SOURCES.iter().flat_map(|(name, content)| [name.as_bytes(), content]));
        inputs.extend(wit_files.iter().map(Vec::as_slice));

        let fill = async |dir: &Path| {
            report::note("Preparing the JavaScript interpreter, which later builds reuse");
            let sources = dir.join("sources");
            write_sources(&sources, |_| true)?;
            std::os::unix::fs::symlink(&packages, sources.join("node_modules"))
                .with_context(|| format!("failed to link {}", packages.display()))?;

            let node = Tool::new("node", &sources, NODE_HINT);
            node.args(["build/interpreter.mjs"]).args([dir]).args(&wit).run().await
        };
        Ok(Self { dir: cache::directory("javascript", &inputs, fill).await? })
    }

    pub(super) fn module(&self) -> PathBuf {
        self.dir.join("interpreter.wasm")
    }

    /// Runs a script of `languages/javascript/build` in the project's directory.
    pub(super) async fn run(&self, script: &str, project: &Path, request: &Value) -> Result<()> {
        let exchange = tempfile::tempdir().context("failed to create a temporary directory")?;
        let request = generate(exchange.path(), "request.json", &request.to_string())?;
        let script = self.dir.join("sources/build").join(script);
        Tool::new("node", project, NODE_HINT).args([script, request]).run().await
    }
}

/// Returns the cache entry with the packages that build the interpreter and bundle applications.
async fn toolchain() -> Result<PathBuf> {
    let is_selected = |name: &str| TOOLCHAIN_FILES.contains(&name);
    let files = SOURCES.iter().filter(|(name, _)| is_selected(name));
    let inputs: Vec<_> = files.map(|(_, content)| *content).collect();
    let fill = async |dir: &Path| {
        report::note("Installing the JavaScript toolchain, which later builds reuse");
        write_sources(dir, is_selected)?;
        let npm = Tool::new("npm", dir, NODE_HINT).args(["ci", "--omit=dev", "--include=optional"]);
        npm.args(["--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund"]).run().await
    };
    cache::directory("javascript-toolchain", &inputs, fill).await
}

fn write_sources(dir: &Path, is_selected: impl Fn(&str) -> bool) -> Result<()> {
    for (name, content) in SOURCES.iter().filter(|(name, _)| is_selected(name)) {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap_or(dir))
            .and_then(|()| fs::write(&path, content))
            .with_context(|| format!("failed to write {}", path.display()))?;
    }
    Ok(())
}

fn read_files(dir: &Path) -> Result<Vec<Vec<u8>>> {
    let mut contents = Vec::new();
    for entry in WalkDir::new(dir).follow_links(true).sort_by_file_name() {
        let entry = entry.with_context(|| format!("failed to list {}", dir.display()))?;
        if entry.file_type().is_file() {
            contents.push(artifact::read(entry.path())?);
        }
    }
    Ok(contents)
}

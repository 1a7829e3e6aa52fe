//! Builds a Python application: the shared interpreter, and layers with the standard library, the dependencies and the
//! application's bytecode. Each is rebuilt only when its inputs change. See `decisions/0049-python.md`.

mod dependencies;
mod extensions;
mod interpreter;
mod world;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use self::interpreter::Interpreter;
use super::artifact::{Artifact, write_layer};
use super::files::{self, Selection};

pub(super) async fn build(dir: &Path, work: &Path, selection: &Selection) -> Result<Artifact> {
    let interpreter = Interpreter::for_project(dir, work).await?;
    // This comes first because it is quick and finds most mistakes.
    let application = application_layer(&interpreter, dir, work, selection).await?;
    let stdlib = interpreter.stdlib_layer(dir).await?;
    let dependencies = dependencies::layer(&interpreter, dir, work).await?;
    Ok(Artifact { module: interpreter.module(), layers: vec![stdlib, dependencies, application] })
}

/// Returns the layer with the application's bytecode and entry point.
async fn application_layer(
    interpreter: &Interpreter,
    dir: &Path,
    work: &Path,
    selection: &Selection,
) -> Result<PathBuf> {
    let sources = temporary_dir(work)?;
    for (name, path) in files::selected(dir, selection, &[])? {
        if name.ends_with(".py") {
            let copy = sources.path().join(name.trim_start_matches('/'));
            fs::create_dir_all(copy.parent().unwrap_or(sources.path()))
                .and_then(|()| fs::copy(&path, &copy))
                .with_context(|| format!("failed to copy {}", path.display()))?;
        }
    }
    let entry_point = selection.entry_point.as_deref().unwrap_or_default();
    let root = work.join("bytecode");
    let layer = work.join("bytecode.tar.gz");
    interpreter.run(&["application", entry_point], sources.path(), &root).await?;
    write_layer(&root, &layer)?;
    Ok(layer)
}

fn temporary_dir(parent: &Path) -> Result<tempfile::TempDir> {
    tempfile::tempdir_in(parent)
        .with_context(|| format!("failed to create a directory in {}", parent.display()))
}

fn create_dir(path: PathBuf) -> Result<PathBuf> {
    fs::create_dir_all(&path).with_context(|| format!("failed to create {}", path.display()))?;
    Ok(path)
}

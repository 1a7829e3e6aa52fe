//! Runs Django's `collectstatic`, as Heroku's buildpack does. It runs in the sandbox, on a copy of the project.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_hint::Message;
use coracle_images::Bundle;
use coracle_util::durable;
use serde::Deserialize;
use serde_json::json;

use super::interpreter::Interpreter;
use super::{Layer, create_dir, extensions, temporary_dir};
use crate::files::{self, Files, Selection};
use crate::processes::{Processes, WEB};
use crate::report;

const LIBRARY_DIR: &str = "usr/lib/python";
/// The variable with which Heroku's users skip the command.
const DISABLE: &str = "DISABLE_COLLECTSTATIC";

/// The result of `collect` in `static_files.py`.
#[derive(Deserialize)]
struct Collected {
    /// `STATIC_ROOT`, relative to the project.
    root: Option<String>,
    error: Option<String>,
}

/// Returns the layer with the collected files, if there are any. If the command fails, for example because the settings
/// need a secret, the `web` process runs it instead.
pub(super) async fn collect(
    interpreter: &Interpreter,
    work: &Path,
    files: &Files,
    selection: &Selection,
    libraries: [&Layer; 2],
    processes: &mut Processes,
) -> Result<Option<PathBuf>> {
    let is_disabled = selection.variables.get(DISABLE).is_some_and(|value| value != "0");
    let scripts = files.keys().filter(|name| *name == "manage.py" || name.ends_with("/manage.py"));
    let Some(script) = scripts.min_by_key(|name| name.matches('/').count()) else { return Ok(None) };
    if is_disabled || !processes.contains(WEB) {
        return Ok(None);
    }
    let scratch = temporary_dir(work)?;
    let project = scratch.path().join("app");
    files::copy(files, &project, |_| true)?;
    // In a pod, the volume is in the project's directory, and settings can expect that.
    create_dir(project.join("data"))?;

    let mut mounts = vec![("/tmp".to_owned(), create_dir(scratch.path().join("tmp"))?)];
    for layer in libraries {
        let dir = layer.root.join(LIBRARY_DIR);
        for entry in fs::read_dir(&dir).with_context(|| format!("failed to list {}", dir.display()))? {
            let entry = entry.with_context(|| format!("failed to list {}", dir.display()))?;
            mounts.push((format!("/{LIBRARY_DIR}/{}", entry.file_name().display()), entry.path()));
        }
    }
    let mut mounts: Vec<_> = mounts.iter().map(|(target, path)| (target.as_str(), path.as_path())).collect();
    mounts.push(("/app", &project));

    let arguments = json!({"script": script, "variables": selection.variables});
    let Collected { root, error } = interpreter.run("collect", arguments, &mounts).await?;
    if let Some(cause) = error {
        let text = format!("failed to run collectstatic, so each pod will try it when it starts: {cause}");
        report::warning(Message::new(text).hint([
            "the build has the variables under [env] in coracle.toml, but no secrets",
            "to skip the command, set DISABLE_COLLECTSTATIC = 1 there",
        ]));
        processes.edit(WEB, 0, |command| format!("python '{script}' collectstatic --noinput; {command}"));
        return Ok(None);
    }

    // Loading the settings can also create other files, such as a log or a key.
    let Some(root) = root else { return Ok(None) };
    let names = extensions::files(&project)?.into_iter().filter(|name| Path::new(name).starts_with(&root));
    let collected: Files = names.map(|name| (name.clone(), project.join(name))).collect();
    let layer = work.join("static.tar.gz");
    durable::write(&layer, Bundle::layer(collected)?).context("failed to archive the static files")?;
    Ok(Some(layer))
}

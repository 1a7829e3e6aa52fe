//! Builds a Python application: the shared interpreter, and layers with the standard library, the dependencies and the
//! application's bytecode. Each is rebuilt only when its inputs change. See `decisions/0049-python.md`.

mod alternatives;
mod dependencies;
mod extensions;
mod interpreter;
mod locks;
mod requirements;
mod static_files;
mod version;
mod world;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_images::PROJECT_DIRECTORY;
use coracle_images::start_command::{SERVE, Step};
use serde::Deserialize;
use serde_json::{Value, json};

use self::dependencies::Dependencies;
use self::interpreter::Interpreter;
use crate::artifact::{Artifact, write_layer};
use crate::files::{self, Selection};
use crate::obstacle::{self, Obstacle};
use crate::processes::{Processes, WEB};
use crate::report;
use crate::runtime::Runtime;

/// Also adapts `processes` to the servers that run them.
pub(super) async fn build(
    dir: &Path,
    work: &Path,
    selection: &Selection,
    processes: &mut Processes,
    runtime: &dyn Runtime,
) -> Result<Artifact> {
    // Preparing an interpreter can take minutes, so unlisted files are reported first.
    let files = files::selected(dir, selection, &[])?;
    selection.check(&files)?;

    let interpreter = Interpreter::for_project(dir, work, runtime).await?;
    version::check_project(dir, &interpreter.version()?)?;
    let sources = temporary_dir(work)?;
    files::copy(&files, sources.path(), |name| name.ends_with(".py"))?;

    // This comes first because it is quick and finds most mistakes.
    let mut obstacles = Vec::new();
    let steps = processes.steps(&selection.variables, &mut obstacles);
    let last_step = steps.get(WEB).and_then(|steps| steps.last());
    let needs_web = last_step.is_some() || (!processes.contains(WEB) && processes.workers().is_empty());
    let bytecode = Layer::in_dir(&work.join("bytecode"));
    let mounts = [("/in", sources.path()), ("/out", &create_dir(bytecode.root.clone())?)];
    let directory = if processes.reads_python_script() { PROJECT_DIRECTORY } else { "/" };
    let arguments = json!({"directory": directory, "needs_web": needs_web, "web": last_step.map(describe)});
    let web =
        interpreter.run::<Option<WebPlan>>("application", arguments, &mounts).await?.unwrap_or_default();
    bytecode.write()?;
    web.apply(processes, last_step);
    obstacles.extend(web.obstacles);

    let stdlib = interpreter.stdlib(dir).await?;
    let dependencies = Dependencies::install(&interpreter, dir, work, web.needs_uvicorn).await?;
    let steps = processes.steps(&selection.variables, &mut Vec::new());
    check(&interpreter, sources.path(), &steps, &dependencies, obstacles).await?;

    let mut layers = vec![stdlib.file.clone(), dependencies.layer.file.clone(), bytecode.file];
    let libraries = [&stdlib, &dependencies.layer];
    layers.extend(static_files::collect(&interpreter, work, &files, selection, libraries, processes).await?);
    Ok(Artifact { module: interpreter.linked_module(dir, &dependencies.libraries).await?, layers })
}

/// What the last program of the `web` process needs: see `plan_web` in `start.py`.
#[derive(Default, Deserialize)]
struct WebPlan {
    command: Option<String>,
    is_served: bool,
    needs_uvicorn: bool,
    notes: Vec<String>,
    obstacles: Vec<Obstacle>,
}

impl WebPlan {
    fn apply(&self, processes: &mut Processes, step: Option<&Step>) {
        self.notes.iter().for_each(report::note);
        let offset = step.map_or(0, |step| step.offset);
        match (&self.command, step) {
            (Some(command), Some(_)) => processes.edit(WEB, offset, |_| command.clone()),
            (Some(command), None) => {
                report::note(format_args!("web process, detected: {command}"));
                processes.set(WEB, command.clone(), "the source");
            }
            (None, _) => {}
        }
        if self.is_served {
            processes.edit(WEB, offset, |command| format!("{SERVE} {command}"));
        }
    }
}

/// The result of `check` in `build.py`.
#[derive(Deserialize)]
struct Findings {
    obstacles: Vec<Obstacle>,
    /// By distribution.
    uses: BTreeMap<String, Use>,
}

/// An import in the project that needs an unavailable distribution.
#[derive(Deserialize)]
struct Use {
    file: String,
    module: String,
    /// Whether a process runs the import when it starts.
    is_fatal: bool,
}

/// Fails with all obstacles if one of them prevents a process from starting. Otherwise, warns about them.
async fn check(
    interpreter: &Interpreter,
    sources: &Path,
    steps: &BTreeMap<String, Vec<Step>>,
    dependencies: &Dependencies,
    mut obstacles: Vec<Obstacle>,
) -> Result<()> {
    let installed = &dependencies.installed;
    let described = steps.iter().map(|(name, steps)| (name, steps.iter().map(describe).collect::<Vec<_>>()));
    let processes: BTreeMap<_, _> = described.collect();
    let arguments = json!({"processes": processes, "broken": installed.broken, "scripts": installed.scripts});
    let findings: Findings = interpreter.run("check", arguments, &[("/in", sources)]).await?;
    obstacles.extend(findings.obstacles);

    let is_fatal = !obstacles.is_empty() || findings.uses.values().any(|import| import.is_fatal);
    let mut indirect = Vec::new();
    for (name, unavailable) in &installed.unavailable {
        let mut obstacle = unavailable.obstacle.clone();
        match findings.uses.get(name) {
            Some(Use { file, module, .. }) => obstacle.subject += &format!(" ({file} imports {module})"),
            None if unavailable.is_quiet => continue,
            None if unavailable.is_listed => {}
            None => {
                indirect.push(name.as_str());
                continue;
            }
        }
        if is_fatal {
            obstacles.push(obstacle);
        } else {
            report::warning(obstacle.to_string());
        }
    }
    if !indirect.is_empty() {
        let names = indirect.join(", ");
        report::warning(format!(
            "these indirect dependencies need a native extension and cannot be imported: {names}"
        ));
    }
    obstacle::ensure_none(&obstacles)
}

/// Converts a step for `start.py`.
fn describe(step: &Step) -> Value {
    let args = step.args.strip_prefix(&[SERVE.to_owned()]).unwrap_or(&step.args);
    json!({"args": args, "directory": step.directory})
}

/// The files of an image layer, and their archive.
struct Layer {
    root: PathBuf,
    file: PathBuf,
}

impl Layer {
    fn in_dir(dir: &Path) -> Self {
        Self { root: dir.join("root"), file: dir.join("layer.tar.gz") }
    }

    fn write(&self) -> Result<()> {
        write_layer(&self.root, &self.file)
    }
}

fn temporary_dir(parent: &Path) -> Result<tempfile::TempDir> {
    tempfile::tempdir_in(parent)
        .with_context(|| format!("failed to create a directory in {}", parent.display()))
}

fn create_dir(path: PathBuf) -> Result<PathBuf> {
    fs::create_dir_all(&path).with_context(|| format!("failed to create {}", path.display()))?;
    Ok(path)
}

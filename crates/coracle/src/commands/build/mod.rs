//! `coracle build`, and the build step of `coracle run DIR`. Each language has a module that runs its toolchain.

mod go;
mod javascript;
mod project;
mod python;
mod rust;
mod sources;
mod spin;
mod tool;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use self::project::Project;
use self::sources::Sources;
use crate::cli::{BuildArgs, DryRun, RunArgs};
use crate::terminal;

pub(super) async fn run(BuildArgs { dir, output }: BuildArgs) -> Result<()> {
    if let Some(manifest) = spin::manifest_in(&dir) {
        ensure!(
            output.is_none(),
            "--output cannot be used with a Spin application, whose manifest names its modules"
        );
        return spin::build(&manifest).await;
    }
    let output = output.unwrap_or_else(|| dir.join("app.wasm"));
    Project::open(&dir)?.build(&output).await?;
    println!("{}", output.display());
    Ok(())
}

/// Calls `deploy`. If the source is a project directory, builds it first and passes the module instead. With
/// `--watch`, keeps rebuilding that file, which `deploy` watches.
pub(super) async fn before_deploy(
    mut arguments: RunArgs,
    deploy: impl AsyncFn(RunArgs) -> Result<()>,
) -> Result<()> {
    ensure!(!arguments.watch || arguments.dry_run == DryRun::None, "--watch cannot be used with --dry-run");
    let source = PathBuf::from(&arguments.source);
    if let Some(manifest) = spin::manifest_in(&source) {
        return spin::run(arguments, &manifest, false, deploy).await;
    }
    if arguments.source.ends_with(".toml") {
        return spin::run(arguments, &source, true, deploy).await;
    }
    if !is_project(&arguments.source) {
        return deploy(arguments).await;
    }
    let project = Project::open(Path::new(&arguments.source))?;
    // The application is named after the file.
    let module = project.work_dir()?.join(format!("{}.wasm", project.name()));
    module.to_str().context("invalid project path: expected UTF-8")?.clone_into(&mut arguments.source);
    if !arguments.watch {
        project.build(&module).await?;
        return deploy(arguments).await;
    }
    let mut sources = Sources::read(project.source_root());
    build_until_success(&project, &module, &mut sources).await;
    let rebuild = async {
        loop {
            sources.changed().await;
            build_until_success(&project, &module, &mut sources).await;
        }
    };
    tokio::select! {
        deployed = deploy(arguments) => deployed,
        never = rebuild => never,
    }
}

/// A bare name can also be an image, so an unrelated directory of that name does not count.
fn is_project(source: &str) -> bool {
    let is_path = source.starts_with(['.', '/']) || source.ends_with('/');
    Path::new(source).is_dir() && (is_path || Project::open(Path::new(source)).is_ok())
}

async fn build_until_success(project: &Project, module: &Path, sources: &mut Sources) {
    while let Err(error) = project.build(module).await {
        terminal::error(&error);
        terminal::note("Waiting for changes");
        sources.changed().await;
    }
}

//! Spin applications, whose manifest has the commands that build them.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use coracle_spin::Manifest;

use super::sources::Sources;
use super::tool::Tool;
use crate::cli::RunArgs;
use crate::terminal;

/// Returns the manifest in `dir`, if there is one.
pub(super) fn manifest_in(dir: &Path) -> Option<PathBuf> {
    Some(dir.join("spin.toml")).filter(|path| path.is_file())
}

/// Runs the build commands of every component, as `spin build` does.
pub(super) async fn build(path: &Path) -> Result<()> {
    let text = std::fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))?;
    for component in Manifest::parse(&text)?.components {
        let Some(build) = component.build else { continue };
        terminal::note(format_args!("Building {}", component.id));
        let dir = directory_of(path).join(build.workdir.unwrap_or_default());
        for command in &build.commands {
            let shell = Tool::new("sh", &dir, "install a POSIX shell").args(["-c", command]);
            shell
                .run()
                .await
                .with_context(|| format!("failed to build component {}: {command}", component.id))?;
        }
    }
    Ok(())
}

/// Deploys the application at `path`, after building it if `is_built` is false. With `--watch`, repeats that whenever a
/// file in its directory changes.
pub(super) async fn run(
    arguments: RunArgs,
    path: &Path,
    is_built: bool,
    deploy: impl AsyncFn(RunArgs) -> Result<()>,
) -> Result<()> {
    let source = path.to_str().context("invalid project path: expected UTF-8")?.to_owned();
    let once = RunArgs { source, watch: false, ..arguments.clone() };
    ensure!(
        !(arguments.watch && is_built),
        "--watch requires the application's directory instead of its manifest"
    );
    let mut is_repeated = false;
    loop {
        let started_at = SystemTime::now();
        let built = if is_built { Ok(()) } else { build(path).await };
        if !arguments.watch {
            built?;
            return deploy(once).await;
        }
        // Repeat only once, in case the build itself writes a watched file.
        is_repeated = !is_repeated && is_edited_since(path, started_at);
        if is_repeated {
            continue;
        }
        // Read after the build, whose output can be anywhere in the directory.
        let mut sources = Sources::read(directory_of(path));
        let deploy = async {
            if let Err(error) = async {
                built?;
                deploy(once.clone()).await
            }
            .await
            {
                terminal::error(&error);
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = deploy => {}
            () = sources.changed() => {}
        }
    }
}

/// Whether a file that a component lists in `build.watch` has changed between `time` and now.
fn is_edited_since(path: &Path, time: SystemTime) -> bool {
    let manifest = std::fs::read_to_string(path).ok().and_then(|text| Manifest::parse(&text).ok());
    let builds =
        manifest.into_iter().flat_map(|manifest| manifest.components).filter_map(|component| component.build);
    let patterns = builds.flat_map(|build| {
        let dir = directory_of(path).join(build.workdir.unwrap_or_default());
        let dir = glob::Pattern::escape(&dir.to_string_lossy());
        build.watch.into_iter().map(move |pattern| format!("{dir}/{pattern}"))
    });
    let mut files = patterns.filter_map(|pattern| glob::glob(&pattern).ok()).flatten().flatten();
    files.any(|file| {
        file.metadata()
            .and_then(|file| file.modified())
            .is_ok_and(|at| (time..=SystemTime::now()).contains(&at))
    })
}

fn directory_of(manifest: &Path) -> &Path {
    manifest.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

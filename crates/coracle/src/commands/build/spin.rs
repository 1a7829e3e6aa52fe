//! Spin applications, whose manifest has the commands that build them.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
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
    loop {
        let built = if is_built { Ok(()) } else { build(path).await };
        if !arguments.watch {
            built?;
            return deploy(once).await;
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

fn directory_of(manifest: &Path) -> &Path {
    manifest.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

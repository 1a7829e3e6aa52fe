//! Spin applications, whose manifest has the commands that build them.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use coracle_spin::Manifest;
use futures::future::LocalBoxFuture;

use crate::report;
use crate::tool::{self, Tool};

/// Returns the manifest in `dir`, if there is one.
pub fn manifest_in(dir: &Path) -> Option<PathBuf> {
    Some(dir.join("spin.toml")).filter(|path| path.is_file())
}

/// Reads and parses a manifest.
pub fn read(path: &Path) -> Result<Manifest> {
    Ok(Manifest::parse(&tool::read(path)?)?)
}

/// Runs the build commands of every component, as `spin build` does.
pub fn build(path: &Path) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        for component in read(path)?.components {
            let Some(build) = component.build else { continue };
            report::note(format_args!("Building {}", component.id));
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
    })
}

/// Whether a file that a component lists in `build.watch` has changed between `time` and now.
pub fn is_edited_since(path: &Path, time: SystemTime) -> bool {
    let manifest = read(path).ok();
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

/// The directory that a manifest's paths are relative to.
pub fn directory_of(manifest: &Path) -> &Path {
    manifest.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

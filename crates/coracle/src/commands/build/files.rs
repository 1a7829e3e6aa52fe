//! Selects the files that are deployed with each kind of application.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_images::{Bundle, Selector};

use super::project::Project;

/// Files that configure or result from a deployment, in `.gitignore` syntax.
const NEVER_DATA: [&str; 4] = ["coracle.toml", "/app.tar", "/app.tar.gz", "/app.tgz"];

/// The user's changes to the default selection.
pub(in crate::commands) struct Selection {
    /// The directory that the paths are relative to: that of `coracle.toml`, the project, or the working directory.
    pub(in crate::commands) base: PathBuf,
    /// Files and directories to include even if they are hidden or ignored, including the migrations directory.
    pub(in crate::commands) files: Vec<String>,
    /// Patterns to leave out, in `.gitignore` syntax.
    pub(in crate::commands) exclude: Vec<String>,
}

impl Selection {
    fn selector(&self) -> Result<Selector> {
        Ok(Selector::new(&self.base, &self.exclude)?)
    }

    fn add_named(&self, mut bundle: Bundle) -> Result<Bundle> {
        bundle.add_files(self.selector()?.named(&self.files)?)?;
        Ok(bundle)
    }
}

/// Whether `dir` can be published as a static site.
pub(in crate::commands) fn is_site(dir: &Path) -> Result<bool> {
    let list = || -> std::io::Result<Vec<String>> {
        dir.read_dir()?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    };
    let names = list().with_context(|| format!("failed to list {}", dir.display()))?;
    let is_site = Bundle::is_site(&names) && Project::open(dir).is_err();
    Ok(is_site || dir.join(Bundle::SITE_MARKER).is_file())
}

pub(in crate::commands) fn of_module(module: Vec<u8>, selection: &Selection) -> Result<Bundle> {
    selection.add_named(Bundle::of_module(module.into())?)
}

pub(in crate::commands) fn of_project(
    project: &Project,
    module: Vec<u8>,
    selection: &Selection,
) -> Result<Bundle> {
    let omitted = [&NEVER_DATA[..], &["/*.wasm", "/spin.toml"], project.compiled_files()].concat();
    let selector = selection.selector()?;
    let mut files = selector.unignored(project.source_root(), &omitted)?;
    // A Go command can be written to run in its module's directory or in its own.
    if project.dir() != project.source_root() {
        files.extend(selector.unignored(project.dir(), &omitted)?);
    }
    let mut bundle = Bundle::of_module(module.into())?;
    bundle.add_files(files)?;
    selection.add_named(bundle)
}

/// `dir` is absolute. Named paths outside it belong to an enclosing project, and are not published.
pub(in crate::commands) fn of_site(dir: &Path, selection: &Selection) -> Result<Bundle> {
    let selector = selection.selector()?;
    let mut files = selector.unignored(dir, &NEVER_DATA)?;
    for (name, path) in selector.named(&selection.files)? {
        if let Ok(name) = selector.base().join(name).strip_prefix(dir) {
            files.insert(name.to_string_lossy().into_owned(), path);
        }
    }
    let mut bundle = Bundle::of_site();
    bundle.add_files(files)?;
    Ok(bundle)
}

pub(in crate::commands) async fn of_spin(manifest: &Path, selection: &Selection) -> Result<Bundle> {
    let bundle = Bundle::of_spin(manifest, &selection.exclude).await;
    selection.add_named(bundle.with_context(|| format!("failed to pack {}", manifest.display()))?)
}

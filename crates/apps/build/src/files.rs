//! Selects the files that are deployed with each kind of application.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_hint::Message;
use coracle_images::{Bundle, Selector};
use futures::future::LocalBoxFuture;

use crate::{Language, report};

/// Files that configure or result from a deployment, in `.gitignore` syntax.
const NEVER_DATA: [&str; 4] = ["coracle.toml", "/app.tar", "/app.tar.gz", "/app.tgz"];
/// The ends of the names of SQLite databases.
const DATABASES: [&str; 3] = [".sqlite3", ".sqlite", ".db"];

/// Host paths, by relative path in the container.
pub type Files = BTreeMap<String, PathBuf>;

/// The user's changes to what a build packages and starts.
#[derive(Default)]
pub struct Selection {
    /// The directory that the paths are relative to: that of `coracle.toml`, the project, or the working directory.
    pub base: PathBuf,
    /// Files and directories to include even if they are hidden or ignored, including the migrations directory.
    pub files: Vec<String>,
    /// Patterns to leave out, in `.gitignore` syntax.
    pub exclude: Vec<String>,
    /// Replaces the detected language.
    pub language: Option<Language>,
    /// Start commands by process type, which override the Procfile's. An empty one removes its process type.
    pub processes: BTreeMap<String, String>,
    /// The application's variables that are not secret, for the steps of a build that load its settings.
    pub variables: BTreeMap<String, String>,
}

impl Selection {
    pub(crate) fn selector(&self) -> Result<Selector> {
        Ok(Selector::new(&self.base, &self.exclude)?)
    }

    fn add_named(&self, mut bundle: Bundle) -> Result<Bundle> {
        let selector = self.selector()?;
        bundle.add_files(selector.named(&self.files)?)?;
        bundle.warnings.iter().chain(&selector.into_warnings()).for_each(report::warning);
        Ok(bundle)
    }
}

/// Collects a compiled module with the files that `selection` names.
pub fn of_module(module: Vec<u8>, selection: &Selection) -> Result<Bundle> {
    selection.add_named(Bundle::of_module(module.into())?)
}

/// Lists the files of the project in `dir`, except those that `omitted` matches in `.gitignore` syntax.
pub(crate) fn selected(dir: &Path, selection: &Selection, omitted: &[&str]) -> Result<Files> {
    select(&selection.selector()?, &[dir], selection, omitted)
}

/// Like [`selected`], but merges several directories and prints warnings.
pub(crate) fn of_project(dirs: &[&Path], selection: &Selection, omitted: &[&str]) -> Result<Files> {
    let selector = selection.selector()?;
    let files = select(&selector, dirs, selection, omitted)?;
    let named = selector.named(&selection.files)?;
    selector.into_warnings().into_iter().for_each(report::warning);
    // This may be a development database with real accounts, or read-only data that the application needs.
    let is_database = |name: &&String| DATABASES.iter().any(|end| name.ends_with(end));
    for name in files.keys().filter(is_database).filter(|name| !named.contains_key(*name)) {
        let text = format!("packaging the database {name}: changes to it are lost when a container stops");
        report::warning(Message::new(text).hint([
            "store the database in a volume, and add the file to .gitignore",
            "if the data is read-only, list the file under `files` in coracle.toml",
        ]));
    }
    Ok(files)
}

fn select(selector: &Selector, dirs: &[&Path], selection: &Selection, omitted: &[&str]) -> Result<Files> {
    let omitted = [&NEVER_DATA[..], &["/*.wasm", "/spin.toml"], omitted].concat();
    let mut files = selector.named(&selection.files)?;
    for dir in dirs {
        files.extend(selector.unignored(dir, &omitted)?);
    }
    // An `app.wasm` from an earlier build must not replace the new module, even if `selection.files` lists
    // it.
    files.remove("app.wasm");
    Ok(files)
}

/// `dir` is absolute. Named paths outside it belong to an enclosing project, and are not published.
pub fn of_site(dir: &Path, selection: &Selection) -> Result<Bundle> {
    let selector = selection.selector()?;
    let mut files = selector.unignored(dir, &NEVER_DATA)?;
    for (name, path) in selector.named(&selection.files)? {
        if let Ok(name) = selector.base().join(name).strip_prefix(dir) {
            files.insert(name.to_string_lossy().into_owned(), path);
        }
    }
    selector.into_warnings().into_iter().for_each(report::warning);
    let mut bundle = Bundle::of_site();
    bundle.add_files(files)?;
    Ok(bundle)
}

/// Collects a Spin application whose components are already built.
pub fn of_spin<'a>(manifest: &'a Path, selection: &'a Selection) -> LocalBoxFuture<'a, Result<Bundle>> {
    Box::pin(async move {
        let bundle = Bundle::of_spin(manifest, &selection.exclude).await;
        selection.add_named(bundle.with_context(|| format!("failed to pack {}", manifest.display()))?)
    })
}

/// Copies the files whose names are selected to the directory `target`.
pub(crate) fn copy(files: &Files, target: &Path, is_selected: fn(&str) -> bool) -> Result<()> {
    for (name, path) in files.iter().filter(|(name, _)| is_selected(name)) {
        let copy = target.join(name.trim_start_matches('/'));
        fs::create_dir_all(copy.parent().unwrap_or(target))
            .and_then(|()| fs::copy(path, &copy))
            .with_context(|| format!("failed to copy {}", path.display()))?;
    }
    Ok(())
}

/// Removes a generated directory, if it exists.
pub(crate) fn remove_dir(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("failed to remove {}", dir.display())),
    }
}

//! Selects the files that are deployed with each kind of application.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_images::{Bundle, Selector, check_files};
use futures::future::LocalBoxFuture;

use crate::{Language, report};

/// Files that configure or result from a deployment, in `.gitignore` syntax.
const NEVER_DATA: [&str; 4] = ["coracle.toml", "/app.tar", "/app.tar.gz", "/app.tgz"];

/// Host paths, by relative path in the container.
pub type Files = BTreeMap<String, PathBuf>;

/// The user's changes to what a build packages and starts.
#[derive(Default)]
pub struct Selection {
    /// The directory that the paths are relative to: that of `coracle.toml`, the project, or the working directory.
    pub base: PathBuf,
    /// Files and directories to include even if they are hidden or ignored, including the migrations directory.
    pub files: Vec<String>,
    /// The entries of `files` that the user has named only as the migrations directory.
    pub migrations: Vec<String>,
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
    /// Includes a migrations directory. Of the sensitive files in it, only SQL files count as listed.
    pub fn add_migrations(&mut self, dir: String) {
        if !self.files.contains(&dir) {
            self.migrations.push(dir.clone());
            self.files.push(dir);
        }
    }

    pub(crate) fn selector(&self) -> Result<Selector> {
        Ok(Selector::new(&self.base, &self.exclude)?)
    }

    /// Fails if `files` has a database or credentials that are neither listed nor in a listed directory.
    pub(crate) fn check(&self, files: &Files) -> Result<()> {
        Ok(check_files(files, &self.listed(true)?)?)
    }

    /// The host paths of the listed files. A directory does not vouch for files that become public, and the project's
    /// own directory never does.
    fn listed(&self, includes_directories: bool) -> Result<Vec<PathBuf>> {
        let selector = self.selector()?;
        let mut paths = self.files.clone();
        paths.retain(|path| !self.migrations.contains(path));
        paths.retain(|path| {
            let path = selector.base().join(path);
            path.is_file()
                || (includes_directories && path.canonicalize().is_ok_and(|dir| dir != selector.base()))
        });

        let mut listed = selector.named(&paths)?;
        if includes_directories {
            listed.extend(
                selector.named(&self.migrations)?.into_iter().filter(|(name, _)| name.ends_with(".sql")),
            );
        }
        Ok(listed.into_values().collect())
    }

    fn add_named(&self, mut bundle: Bundle) -> Result<Bundle> {
        let selector = self.selector()?;
        let files = selector.named(&self.files)?;
        self.check(&files)?;
        bundle.add_files(files)?;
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
    selector.into_warnings().into_iter().for_each(report::warning);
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
    check_files(&files, &selection.listed(false)?)?;
    let mut bundle = Bundle::of_site();
    bundle.add_files(files)?;
    Ok(bundle)
}

/// Collects a Spin application whose components are already built.
pub fn of_spin<'a>(manifest: &'a Path, selection: &'a Selection) -> LocalBoxFuture<'a, Result<Bundle>> {
    Box::pin(async move {
        let bundle = Bundle::of_spin(manifest, &selection.exclude, &selection.listed(false)?).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Packaged secrets
    #[test]
    fn sensitive_files_must_be_listed() {
        let dir = tempfile::tempdir().unwrap();
        let base = dir.path().canonicalize().unwrap();
        fs::create_dir(base.join("data")).unwrap();
        fs::write(base.join("index.html"), "").unwrap();
        fs::write(base.join("data/users"), "SQLite format 3\0").unwrap();

        for (listed, in_program, in_site) in [
            ("index.html", false, false),
            (".", false, false),
            ("data", true, false),
            ("data/users", true, true),
        ] {
            let selection =
                Selection { base: base.clone(), files: vec![listed.to_owned()], ..Selection::default() };
            let files = of_project(&[base.as_path()], &selection, &[]).unwrap();
            assert_eq!(selection.check(&files).is_ok(), in_program, "{listed}");
            assert_eq!(of_site(&base, &selection).is_ok(), in_site, "{listed}");
        }

        fs::write(base.join("data/1.sql"), "-- MySQL dump\nINSERT INTO a VALUES (1);").unwrap();
        let mut selection = Selection { base: base.clone(), ..Selection::default() };
        selection.add_migrations("data".to_owned());
        let files = of_project(&[base.as_path()], &selection, &[]).unwrap();
        let error = selection.check(&files).unwrap_err().to_string();
        assert!(error.ends_with(": data/users (database)"), "{error}");
    }
}

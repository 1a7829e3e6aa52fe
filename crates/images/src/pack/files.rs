//! Finds the static files that a component's `files` and `exclude_files` select, by Spin's rules.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use coracle_spin::manifest::{Inputs, Mount};
use glob::Pattern;

use super::PackError;
use crate::DiskError;

/// Returns the host path of each file, by its relative path in the guest. `dir` is the absolute path of the
/// manifest's directory.
pub(super) fn find(dir: &Path, inputs: &Inputs) -> Result<BTreeMap<String, PathBuf>, PackError> {
    let excluded =
        inputs.exclude_files.iter().map(|text| Pattern::new(text).map_err(|error| invalid(text, error)));
    let mut finder = Finder { dir, excluded: excluded.collect::<Result<_, _>>()?, found: BTreeMap::new() };
    for mount in &inputs.files {
        match mount {
            Mount::Pattern(pattern) => finder.add_pattern(pattern)?,
            Mount::Placement { source, destination } => finder.add_placement(source, destination)?,
        }
    }
    Ok(finder.found)
}

struct Finder<'a> {
    dir: &'a Path,
    excluded: Vec<Pattern>,
    found: BTreeMap<String, PathBuf>,
}

impl Finder<'_> {
    fn add_pattern(&mut self, pattern: &str) -> Result<(), PackError> {
        let dir = self.dir;
        let path = self.resolve(pattern)?;
        if path.is_dir() {
            // Spin repeats the directory's name: `assets/a` becomes `/assets/assets/a`.
            self.add_matches(&path, "**/*", dir, Path::new(pattern))
        } else if path.exists() {
            self.add_file(path, Path::new(pattern))
        } else if pattern.contains(['*', '?', '[']) {
            self.add_matches(dir, pattern, dir, Path::new(""))
        } else {
            Err(invalid(pattern, "no such file or directory"))
        }
    }

    fn add_placement(&mut self, source: &str, destination: &str) -> Result<(), PackError> {
        let path = self.resolve(source)?;
        if path.metadata().map_err(DiskError::new("read", &path))?.is_dir() {
            self.add_matches(&path, "**/*", &path, Path::new(destination))
        } else if destination.ends_with('/') {
            Err(invalid(destination, "expected a file name, because the source is a file"))
        } else {
            self.add_file(path, Path::new(destination))
        }
    }

    fn resolve(&self, relative: &str) -> Result<PathBuf, PackError> {
        if Path::new(relative).is_absolute() {
            return Err(invalid(relative, "expected a path relative to the manifest"));
        }
        // Collecting the components drops `.` and a trailing slash.
        Ok(self.dir.join(relative).components().collect())
    }

    /// Adds the files below `start` that match `pattern`. In the guest, `destination` replaces `prefix`.
    fn add_matches(
        &mut self,
        start: &Path,
        pattern: &str,
        prefix: &Path,
        destination: &Path,
    ) -> Result<(), PackError> {
        let start = start.to_str().ok_or_else(|| invalid(pattern, "the directory's path is not UTF-8"))?;
        let full = format!("{}/{pattern}", Pattern::escape(start));
        for path in glob::glob(&full).map_err(|error| invalid(pattern, error))? {
            let path =
                path.map_err(|error| DiskError::new("read", error.path())(error.error().kind().into()))?;
            let in_app = path.strip_prefix(self.dir).map_err(|error| invalid(pattern, error))?;
            if path.is_file() && !self.excluded.iter().any(|excluded| excluded.matches_path(in_app)) {
                let guest =
                    destination.join(path.strip_prefix(prefix).map_err(|error| invalid(pattern, error))?);
                self.add_file(path, &guest)?;
            }
        }
        Ok(())
    }

    fn add_file(&mut self, host: PathBuf, guest: &Path) -> Result<(), PackError> {
        let relative: PathBuf = guest
            .components()
            .filter(|part| !matches!(part, Component::RootDir | Component::CurDir))
            .collect();
        let name =
            relative.to_str().ok_or_else(|| invalid(&guest.to_string_lossy(), "the path is not UTF-8"))?;
        self.found.insert(name.to_owned(), host);
        Ok(())
    }
}

fn invalid(pattern: &str, problem: impl std::fmt::Display) -> PackError {
    PackError::Pattern { pattern: pattern.to_owned(), problem: problem.to_string() }
}

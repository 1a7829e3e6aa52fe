//! Finds the local files that `--file` selects, and the paths that they have in the run.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_cri::runs::{FILES_BYTES_MAX, FILES_MAX, PATH_BYTES_MAX, is_valid_path};
use coracle_hint::WithHint as _;

use crate::commands::output;
use crate::terminal;

/// The input files of a run, within the server's limits.
#[derive(Debug, Default)]
pub(crate) struct InputFiles {
    /// The local files by their paths in the run. The fixed order makes a repeated request the same request.
    pub(super) by_name: BTreeMap<String, PathBuf>,
    total_bytes: u64,
}

impl InputFiles {
    /// Resolves arguments of the form `[NAME=]PATH`. It reads no contents.
    pub(crate) fn find(arguments: &[String]) -> Result<Self> {
        let mut files = Self::default();
        for argument in arguments {
            let (name, path) = parse(argument, Path::new(argument).exists())?;
            let metadata = path.metadata().with_context(|| failed_to_read(path))?;
            if metadata.is_dir() {
                files.add_directory(&name, path)?;
            } else {
                ensure!(metadata.is_file(), "{} is not a regular file or a directory", path.display());
                files.add_file(&name, path)?;
            }
        }
        Ok(files)
    }

    /// Links are not followed, because they could send files from outside the directory.
    fn add_directory(&mut self, name: &Path, dir: &Path) -> Result<()> {
        for entry in fs::read_dir(dir).with_context(|| failed_to_read(dir))? {
            let entry = entry.with_context(|| failed_to_read(dir))?;
            let path = entry.path();
            let entry_name = name.join(entry.file_name());
            let file_type = entry.file_type().with_context(|| failed_to_read(&path))?;
            if file_type.is_dir() {
                self.add_directory(&entry_name, &path)?;
            } else if file_type.is_file() {
                self.add_file(&entry_name, &path)?;
            } else {
                let skipped = output::printable(&path.to_string_lossy());
                terminal::warning(format!("skipped {skipped}, which is not a regular file"));
            }
        }
        Ok(())
    }

    fn add_file(&mut self, name: &Path, path: &Path) -> Result<()> {
        let Some(name) = name.to_str().filter(|name| is_valid_path(name)) else {
            bail!(
                "invalid file name {name:?}: expected 1 to {PATH_BYTES_MAX} bytes of UTF-8 without backslashes or \
                 control characters"
            );
        };
        if let Some(other) = self.by_name.get(name) {
            bail!(
                anyhow!("both {} and {} would be sent as {name}", other.display(), path.display())
                    .hint("to rename a file, pass --file NAME=PATH")
            );
        }

        // Opening it reveals a missing permission before anything is uploaded.
        let metadata =
            File::open(path).and_then(|file| file.metadata()).with_context(|| failed_to_read(path))?;
        self.total_bytes = self.total_bytes.saturating_add(metadata.len());
        ensure!(
            self.total_bytes <= FILES_BYTES_MAX,
            "the input files exceed the limit of {} MiB",
            FILES_BYTES_MAX >> 20
        );
        ensure!(self.by_name.len() < FILES_MAX, "the input files exceed the limit of {FILES_MAX} files");
        self.by_name.insert(name.to_owned(), path.to_owned());
        Ok(())
    }
}

/// Returns the path in the run, which is empty for its working directory, and the local path. An argument that `is_path`
/// is not split, even if it contains `=`.
fn parse(argument: &str, is_path: bool) -> Result<(PathBuf, &Path)> {
    if !is_path && let Some((name, path)) = argument.split_once('=') {
        let relative = below_working_directory(Path::new(name))
            .with_context(|| format!("invalid file name {name:?}: expected a relative path without `..`"))?;
        return Ok((relative, Path::new(path)));
    }

    let path = Path::new(argument);
    let last_component = || PathBuf::from(path.file_name().unwrap_or_default());
    Ok((below_working_directory(path).unwrap_or_else(last_component), path))
}

/// Removes `.` components. Returns `None` for a path that is absolute or contains `..`.
fn below_working_directory(path: &Path) -> Option<PathBuf> {
    let mut relative = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => relative.push(name),
            Component::CurDir => {}
            _ => return None,
        }
    }
    Some(relative)
}

fn failed_to_read(path: &Path) -> String {
    format!("failed to read {}", path.display())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn derives_names_from_arguments() -> Result<()> {
        for (argument, is_path, name, path) in [
            ("./in/a.csv", true, "in/a.csv", "./in/a.csv"),
            ("../in/a.csv", true, "a.csv", "../in/a.csv"),
            ("/srv/data/", true, "data", "/srv/data"),
            (".", true, "", "."),
            ("year=2030/a.csv", true, "year=2030/a.csv", "year=2030/a.csv"),
            ("main.py=/srv/a=b.py", false, "main.py", "/srv/a=b.py"),
            (".=data", false, "", "data"),
        ] {
            assert_eq!(parse(argument, is_path)?, (PathBuf::from(name), Path::new(path)), "{argument}");
        }
        for argument in ["/a=b", "a/../../b=c"] {
            assert!(parse(argument, false).is_err(), "{argument}");
        }
        Ok(())
    }

    #[test]
    fn directory_sends_only_its_regular_files() -> Result<()> {
        let dir = tempfile::tempdir()?;
        fs::create_dir(dir.path().join("sub"))?;
        fs::write(dir.path().join("sub/b"), "")?;
        fs::write(dir.path().join(".a"), "")?;
        symlink("sub", dir.path().join("link"))?;

        let root = dir.path().display();
        let files = InputFiles::find(&[format!("in={root}"), format!(".={root}/link")])?;
        let names: Vec<&str> = files.by_name.keys().map(String::as_str).collect();
        assert_eq!(names, ["b", "in/.a", "in/sub/b"]);
        Ok(())
    }

    #[test]
    fn rejects_files_that_cannot_be_sent() -> Result<()> {
        let dir = tempfile::tempdir()?;
        fs::write(dir.path().join("small"), "a")?;
        File::create(dir.path().join("large"))?.set_len(FILES_BYTES_MAX)?;

        let root = dir.path().display();
        let small = |name: &str| format!("{name}={root}/small");
        let too_many: Vec<String> = (0..=FILES_MAX).map(|index| small(&index.to_string())).collect();
        for (arguments, expected) in [
            (vec![format!("{root}/missing")], "failed to read"),
            (vec![small("a\nb")], "invalid file name"),
            (vec![small(".")], "invalid file name"),
            (vec![small("a"), small("./a")], "would be sent as a"),
            (vec![small("a"), format!("{root}/large")], "limit of 256 MiB"),
            (too_many, "limit of 1000 files"),
        ] {
            let error = InputFiles::find(&arguments).err().context(expected)?;
            assert!(error.to_string().contains(expected), "{error}");
        }
        Ok(())
    }
}

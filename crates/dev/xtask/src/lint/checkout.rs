//! The files of the checkout, and which of them belong to the Cargo workspace.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde::Deserialize;

use crate::cargo_command;
use crate::conformance::stdout;
use crate::dist::git;

/// How many bytes of a file are searched for an interpreter line. Linux reads no more.
const SHEBANG_BYTES_MAX: u64 = 256;

/// The tracked files, and the new ones that Git does not ignore. Paths are relative to `root`.
#[derive(Default)]
pub struct Checkout {
    pub root: PathBuf,
    /// Where the checks keep their build artifacts.
    pub cache: PathBuf,
    files: BTreeSet<PathBuf>,
    /// The directories of the workspace's packages.
    members: BTreeSet<PathBuf>,
    /// The root source file of each of their targets.
    crate_roots: BTreeSet<PathBuf>,
}

/// The output of `cargo metadata --no-deps`.
#[derive(Deserialize)]
pub struct Metadata {
    pub packages: Vec<Package>,
    target_directory: PathBuf,
}

/// A member of a Cargo workspace.
#[derive(Deserialize)]
pub struct Package {
    pub name: String,
    pub features: serde_json::Map<String, serde_json::Value>,
    pub metadata: serde_json::Value,
    manifest_path: PathBuf,
    targets: Vec<Target>,
}

#[derive(Deserialize)]
struct Target {
    src_path: PathBuf,
}

impl Checkout {
    /// Lists the files and the workspace's packages.
    pub fn load(root: &Path) -> Result<Self> {
        // Cargo reports paths without symbolic links.
        let root = root.canonicalize().with_context(|| format!("failed to resolve {}", root.display()))?;
        let metadata = Metadata::of(&root)?;
        let mut checkout = Self::list(&root)?;
        checkout.cache = metadata.target_directory.join("lint");

        for package in &metadata.packages {
            checkout.members.insert(directory(package.manifest_path.strip_prefix(&root)?).to_owned());
            for target in &package.targets {
                checkout.crate_roots.insert(target.src_path.strip_prefix(&root)?.to_owned());
            }
        }
        Ok(checkout)
    }

    fn list(root: &Path) -> Result<Self> {
        let listing = git(root, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        let files = listing.split('\0').map(PathBuf::from).filter(|file| root.join(file).is_file()).collect();
        Ok(Self { root: root.to_owned(), files, ..Self::default() })
    }

    pub fn files(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(PathBuf::as_path)
    }

    pub fn contains(&self, file: &Path) -> bool {
        self.files.contains(file)
    }

    pub fn read(&self, file: &Path) -> Result<String> {
        fs::read_to_string(self.root.join(file)).with_context(|| format!("failed to read {}", file.display()))
    }

    /// Returns the closest directory above `file` that has a file called `name`. The root is the empty path.
    pub fn nearest<'a>(&self, file: &'a Path, name: &str) -> Option<&'a Path> {
        file.ancestors().skip(1).find(|directory| self.contains(&directory.join(name)))
    }

    /// Returns the directory of the Cargo package that contains `file`. The root manifest defines no package.
    pub fn package<'a>(&self, file: &'a Path) -> Option<&'a Path> {
        self.nearest(file, "Cargo.toml").filter(|directory| !directory.is_empty())
    }

    pub fn is_member(&self, package: &Path) -> bool {
        self.members.contains(package)
    }

    pub fn is_crate_root(&self, file: &Path) -> bool {
        self.crate_roots.contains(file)
    }

    /// Returns the program that runs a script without an extension, such as `bash` or `python3`.
    pub fn interpreter(&self, file: &Path) -> Option<String> {
        if file.extension().is_some() {
            return None;
        }
        let mut line = String::new();
        let start = File::open(self.root.join(file)).ok()?.take(SHEBANG_BYTES_MAX);
        BufReader::new(start).read_line(&mut line).ok()?;

        let words = line.strip_prefix("#!")?.split_whitespace();
        let mut programs = words.filter_map(|word| word.rsplit('/').next());
        programs.find(|program| *program != "env" && !program.starts_with('-')).map(str::to_owned)
    }
}

impl Metadata {
    /// Describes the Cargo workspace in `directory`.
    pub fn of(directory: &Path) -> Result<Self> {
        let output = stdout(&mut cargo_command(directory, &["metadata", "--no-deps", "--format-version=1"]))?;
        serde_json::from_str(&output).context("failed to parse the output of cargo metadata")
    }
}

/// Returns the directory of a file, which is empty at the root.
pub fn directory(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new(""))
}

pub fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    file.extension().is_some_and(|extension| extensions.iter().any(|known| extension == *known))
}

/// Whether a Python or JavaScript file is a test, or a fixture of one.
pub fn is_test(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    directory(file).iter().any(|part| part == "tests" || part == "testdata")
        || name.starts_with("test_")
        || name.contains(".test.")
        || name == "conftest.py"
}

#[cfg(test)]
impl Checkout {
    /// Creates a repository with untracked files. Its only workspace member is `member`, a binary.
    pub fn with_files(files: &[(&str, &str)]) -> Result<(tempfile::TempDir, Self)> {
        let temporary = tempfile::tempdir()?;
        git(temporary.path(), &["init", "--quiet"])?;
        for (name, text) in files {
            let path = temporary.path().join(name);
            fs::create_dir_all(directory(&path))?;
            fs::write(path, text)?;
        }

        let mut checkout = Self::list(temporary.path())?;
        checkout.members.insert("member".into());
        checkout.crate_roots.insert("member/src/main.rs".into());
        Ok((temporary, checkout))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_tracked_and_new_files_but_not_ignored_or_deleted_ones() -> Result<()> {
        let names = [".gitignore", "deleted.py", "ignored/a.py", "new directory/ü.py", "tracked.py"];
        let (temporary, _) = Checkout::with_files(&names.map(|name| (name, "ignored/\n")))?;
        git(temporary.path(), &["add", "deleted.py", "tracked.py"])?;
        fs::remove_file(temporary.path().join("deleted.py"))?;

        let checkout = Checkout::list(temporary.path())?;
        let expected = [".gitignore", "new directory/ü.py", "tracked.py"].map(Path::new);
        assert_eq!(Vec::from_iter(checkout.files()), expected);
        Ok(())
    }
}

//! Directories whose content need not survive a power loss. The list is process-wide, because a process may
//! run persistent and ephemeral clusters side by side, and all their components write files.

use std::fs::File;
use std::path::{Path, PathBuf};

use parking_lot::RwLock;

static DIRECTORIES: RwLock<Vec<PathBuf>> = RwLock::new(Vec::new());

/// Disables syncing inside a directory until dropped.
#[derive(Debug)]
pub struct Ephemeral(PathBuf);

impl Ephemeral {
    /// Marks `dir`, which must be a canonical path.
    #[must_use]
    pub fn mark(dir: &Path) -> Self {
        DIRECTORIES.write().push(dir.to_owned());
        Self(dir.to_owned())
    }
}

impl Drop for Ephemeral {
    fn drop(&mut self) {
        let mut directories = DIRECTORIES.write();
        if let Some(index) = directories.iter().position(|dir| *dir == self.0) {
            directories.swap_remove(index);
        }
    }
}

/// Whether `path` is inside an ephemeral directory.
pub(super) fn contains(path: &Path) -> bool {
    DIRECTORIES.read().iter().any(|dir| path.starts_with(dir))
}

/// Whether `file` is inside an ephemeral directory. Makes no system call if there is none.
pub(super) fn contains_file(file: &File) -> bool {
    let is_any_marked = !DIRECTORIES.read().is_empty();
    is_any_marked && super::path_of(file).is_ok_and(|path| contains(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn covers_files_inside_the_directory_while_marked() {
        let dir = tempfile::tempdir().unwrap();
        let marked = dir.path().canonicalize().unwrap().join("a");
        std::fs::create_dir(&marked).unwrap();
        let inside = File::create(marked.join("file")).unwrap();
        let outside = File::create(dir.path().join("ab")).unwrap();
        let ephemeral = Ephemeral::mark(&marked);
        assert!(contains_file(&inside) && !contains_file(&outside));
        drop(ephemeral);
        assert!(!contains_file(&inside));
    }
}

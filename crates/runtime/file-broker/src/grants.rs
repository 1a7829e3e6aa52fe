//! The paths that a worker may use. Grants hold no descriptors, and a check takes one lookup per path component.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;

/// What a worker may do with a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Measure the disk usage of exactly this path.
    Measure,
    /// Read a directory tree or a single file.
    Read,
    /// Also change it, but not create, rename or remove the path itself.
    Write,
    /// Like `Write`, and also create and remove a directory at the path. Its parent must exist.
    Layer,
    /// Open the character device that the path leads to, possibly through symlinks.
    Device {
        /// Whether it may be opened for reading.
        is_readable: bool,
        /// Whether it may be opened for writing.
        is_writable: bool,
    },
}

/// A shared handle to one worker's grants.
///
/// Grants add up: one inside a writable tree does not restrict that tree, just as one container's read-only
/// `subPath` does not restrict another container that mounts the whole volume.
#[derive(Debug, Clone, Default)]
pub struct Grants(Arc<RwLock<HashMap<PathBuf, Vec<Access>>>>);

impl Grants {
    /// Grants access to a canonical path, which need not exist.
    pub fn add(&self, path: &Path, access: Access) -> Grant {
        self.0.write().entry(path.to_owned()).or_default().push(access);
        Grant { grants: self.clone(), path: path.to_owned(), access }
    }

    /// Whether exactly this path has a matching grant.
    pub(crate) fn has(&self, path: &Path, is_match: impl Fn(Access) -> bool) -> bool {
        self.0.read().get(path).is_some_and(|granted| granted.iter().copied().any(is_match))
    }

    pub(crate) fn can_read(&self, path: &Path) -> bool {
        path.ancestors()
            .any(|root| self.has(root, |access| !matches!(access, Access::Measure | Access::Device { .. })))
    }

    /// The writable grants at or above `path`.
    pub(crate) fn writable_roots<'a>(&self, path: &'a Path) -> impl Iterator<Item = &'a Path> {
        path.ancestors()
            .filter(|root| self.has(root, |access| matches!(access, Access::Write | Access::Layer)))
    }
}

/// Revokes its access on drop, also for requests relative to directories that the worker has open. Open files stay
/// usable.
#[derive(Debug)]
#[must_use = "dropping a grant revokes it"]
pub struct Grant {
    grants: Grants,
    path: PathBuf,
    access: Access,
}

impl Drop for Grant {
    fn drop(&mut self) {
        let mut paths = self.grants.0.write();
        let Some(granted) = paths.get_mut(&self.path) else { return };
        if let Some(index) = granted.iter().position(|access| *access == self.access) {
            granted.swap_remove(index);
        }
        if granted.is_empty() {
            paths.remove(&self.path);
        }
    }
}

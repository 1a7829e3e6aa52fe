//! The size and free space of the file system that holds a path.

use super::node::{Directory, FileNode, Result};
use super::path::{BaseDirectory, resolve};

/// Amounts in bytes.
pub(crate) struct Space {
    pub(crate) total: u64,
    pub(crate) free: u64,
    /// The part of `free` that is not reserved for the host's superuser.
    pub(crate) available: u64,
}

impl BaseDirectory {
    /// Reports the quota, or the host's file system where that has less.
    pub(crate) fn space(&self, path: &str) -> Result<Space> {
        let mut resolved = resolve(self, path, true)?;
        let parent = resolved.entry.take().map(|(parent, _)| parent);
        let directory = match resolved.node()? {
            FileNode::Directory(directory) => directory,
            _ => parent.unwrap_or_else(|| self.directory.clone()),
        };

        match directory {
            Directory::Tree(directory, _) => Ok(directory.space()),
            Directory::Host(directory) => directory.space(),
        }
    }
}

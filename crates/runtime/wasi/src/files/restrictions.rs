//! CRI's `masked_paths` and `readonly_paths`. As with runc, a masked file reads as `/dev/null`, a masked directory is empty
//! and read-only, mounts below a read-only path keep their mode, and a path that leads nowhere is skipped.
//!
//! A kubelet sends the same dozen paths in `/proc` for every container. Those cost no look-up: generated directories
//! are read-only anyway, and apply their masks when they are read.

use std::sync::Arc;

use super::MountFailed;
use super::device::Device;
use super::host::{Mount, MountBacking};
use super::node::{Directory, File, FileNode, Result};
use super::ownership::Ownership;
use super::path::{BaseDirectory, is_within, resolve};
use super::permissions::Permissions;
use super::tree::{Backing, Tree};
use super::types::ErrorCode;

/// Absolute paths that a container may not read, or not write.
#[derive(Clone, Copy, Default)]
pub struct Restrictions<'a> {
    /// Absolute paths whose contents are hidden.
    pub masked: &'a [String],
    /// Absolute paths that reject writes.
    pub read_only: &'a [String],
}

impl Restrictions<'_> {
    /// Mounts over each path that exists, except for those in the `generated` directory.
    pub(super) fn apply(
        self,
        root: &Directory,
        generated: Option<&str>,
    ) -> std::result::Result<(), MountFailed> {
        let read_only = self.read_only.iter().map(|path| (path, read_only as Cover));
        let masked = self.masked.iter().map(|path| (path, masked as Cover));
        for (path, cover) in read_only.chain(masked) {
            if !generated.is_some_and(|generated| is_within(path, generated)) {
                mount_over(root, path, cover).map_err(|code| MountFailed { target: path.clone(), code })?;
            }
        }
        Ok(())
    }

    /// Returns the masked paths that match `predicate`.
    pub(super) fn masked_paths_matching(self, predicate: impl Fn(&str) -> bool) -> Vec<String> {
        let masks = self.masked.iter().map(|mask| mask.trim_end_matches('/'));
        masks.filter(|mask| !mask.is_empty() && predicate(mask)).map(str::to_owned).collect()
    }
}

/// Builds the mount that covers a node; `None` leaves the node as it is.
type Cover = fn(FileNode) -> Option<Arc<Mount>>;

fn mount_over(root: &Directory, path: &str, cover: Cover) -> Result<()> {
    let found = match resolve(&BaseDirectory::root(root.clone()), path.trim_matches('/'), true) {
        Err(ErrorCode::NoEntry | ErrorCode::NotDirectory) => return Ok(()),
        found => found?,
    };
    let Some(mount) = found.node.and_then(cover) else { return Ok(()) };
    let (parent, name) = found.entry.ok_or(ErrorCode::Invalid)?;
    parent.mount(&name, mount)
}

fn masked(node: FileNode) -> Option<Arc<Mount>> {
    match node {
        FileNode::Directory(_) => {
            let root = Tree::create_root(
                Backing::Memory,
                (0, &Default::default()),
                None,
                Permissions::root_owned(0o555),
            );
            Some(Mount::new(MountBacking::Tree(root), false, Ownership::default()))
        }
        FileNode::File(_) => Some(Mount::new(MountBacking::Device(Device::Null), true, Ownership::default())),
        FileNode::Link(_) => None,
    }
}

fn read_only(node: FileNode) -> Option<Arc<Mount>> {
    if !node.is_writable() {
        return None;
    }
    match node {
        FileNode::Directory(Directory::Tree(root, _)) => {
            Some(Mount::new(MountBacking::Tree(root), false, Ownership::default()))
        }
        FileNode::Directory(Directory::Host(directory)) => Some(directory.read_only_mount()),
        FileNode::File(File::Tree(file, _)) => {
            Some(Mount::new(MountBacking::Text(file), false, Ownership::default()))
        }
        FileNode::File(File::Host(file)) => Some(file.read_only_mount()),
        FileNode::File(File::Device(_) | File::HostDevice(_)) | FileNode::Link(_) => None,
    }
}

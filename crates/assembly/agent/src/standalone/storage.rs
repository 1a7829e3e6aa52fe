//! Chooses where an agent keeps the files that it rewrites: on the disk, or in memory while the disk cannot be written.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_util::fs::remove_tree;
use coracle_util::{disk_fault, memory_dir};

/// Returns a directory in memory that replaces `node_dir`, if the disk has a fault. It has copies of the checkpoints that
/// are directly in `node_dir`. The kubelet copies its own files.
///
/// # Errors
/// If the disk has a fault and the machine has no tmpfs.
pub(super) fn prepare_memory_dir(data_dir: &Path, node_dir: &Path) -> Result<Option<PathBuf>> {
    let Some(fault) = disk_fault::probe(data_dir) else {
        if let Some(outdated) = memory_dir::find(node_dir)
            && let Err(error) = remove_tree(&outdated)
        {
            tracing::warn!(path = %outdated.display(), %error, "failed to remove the node's files from memory");
        }
        return Ok(None);
    };

    let failed = || format!("{fault}, and the node's files cannot be kept in memory");
    let dir = memory_dir::create(node_dir).with_context(failed)?;
    tracing::warn!(path = %dir.display(), "{fault}; keeping the node's files in memory until it recovers");

    let entries = fs::read_dir(node_dir).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.path().is_file()) {
        let copy = dir.join(entry.file_name());
        // The copy from an earlier start is newer.
        if !copy.exists()
            && let Err(error) = fs::copy(entry.path(), &copy)
        {
            tracing::warn!(path = %entry.path().display(), %error, "failed to copy file to memory");
        }
    }
    Ok(Some(dir))
}

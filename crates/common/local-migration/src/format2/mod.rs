//! What differs in a machine's files of format 2.
//!
//! Two builds wrote that format, and one directory can have files of both. Each step therefore recognizes old data by
//! its contents, and can be repeated.
//!
//! | Module | Data | Converted |
//! |---|---|---|
//! | `node_files` | A node's checkpoints | At each start while the directory is pending |
//! | [`outbox`] | MQTT messages in SQLite | When a pod opens it, because it can be in a host path or a volume backup |
//! | [`upgrade_state`] | `releases/state.json` | On each access, because the installed binary also writes it |

mod node_files;
pub mod outbox;
pub mod upgrade_state;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_util::datadir::EXTRA_SERVER_PREFIX;

/// Makes the files of a locked data directory readable by this version. The previous version can still use them.
///
/// # Errors
/// If a file cannot be converted, unless the disk is full, read-only or failing. An agent must start nevertheless.
pub(crate) fn prepare(dir: &Path) -> Result<()> {
    node_directories(dir)?.iter().try_for_each(|node| node_files::prepare(node))
}

/// Removes the files that only the previous version reads.
///
/// # Errors
/// If a file cannot be removed.
pub(crate) fn clean_up(dir: &Path) -> Result<()> {
    node_directories(dir)?.iter().try_for_each(|node| node_files::clean_up(node))
}

/// The directories of the nodes in a data directory, and in those of its further servers.
fn node_directories(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut candidates = entries(dir)?;
    let mut nested = Vec::new();
    for path in &candidates {
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(EXTRA_SERVER_PREFIX)) {
            nested.extend(entries(path)?);
        }
    }
    candidates.extend(nested);

    let mut nodes = Vec::new();
    for path in candidates {
        if has_entry(&path, "kubelet")? || has_entry(&path, "runtime")? {
            nodes.push(path);
        }
    }
    Ok(nodes)
}

/// Lists a directory. A file has no entries.
fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let paths: std::io::Result<Vec<PathBuf>> = match fs::read_dir(dir) {
        Ok(entries) => entries.map(|entry| entry.map(|entry| entry.path())).collect(),
        Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(Vec::new()),
        Err(error) => Err(error),
    };
    paths.with_context(|| format!("failed to list {}", dir.display()))
}

fn has_entry(dir: &Path, name: &str) -> Result<bool> {
    match dir.join(name).try_exists() {
        // A file, or a directory of another user, such as `lost+found`.
        Err(error) if matches!(error.kind(), ErrorKind::NotADirectory | ErrorKind::PermissionDenied) => {
            Ok(false)
        }
        found => found.with_context(|| format!("failed to search {}", dir.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_nodes_of_every_server() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["edge/kubelet", "images/roots", "server-2/node-1/runtime", "server-room/kubelet"] {
            fs::create_dir_all(dir.path().join(path)).unwrap();
        }
        fs::write(dir.path().join("server-notes"), "").unwrap();

        let mut found = node_directories(dir.path()).unwrap();
        found.sort();
        assert_eq!(found, ["edge", "server-2/node-1", "server-room"].map(|path| dir.path().join(path)));
    }
}

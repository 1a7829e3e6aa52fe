//! Limits the logs of each namespace to a share of the disk. A container's own limits do not bound them, since a
//! namespace can have thousands of finished pods.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// A namespace's logs may take this fraction of the disk. Beyond that, its oldest are deleted.
const BUDGET_DIVISOR: u64 = 20;

struct LogFile {
    path: PathBuf,
    bytes: u64,
    modified: Option<SystemTime>,
}

/// The budget of each namespace on a disk of `capacity` bytes.
pub(super) fn budget_bytes(capacity: u64) -> u64 {
    capacity / BUDGET_DIVISOR
}

/// Deletes the oldest files below `root` of each namespace that exceeds `budget` bytes, except for those `in_use`.
/// Blocking.
pub(super) fn enforce(root: &Path, budget: u64, in_use: &HashSet<PathBuf>) {
    for (namespace, mut files) in by_namespace(root) {
        let mut bytes = files.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
        if bytes <= budget {
            continue;
        }
        files.retain(|file| !in_use.contains(&file.path));
        files.sort_by_key(|file| file.modified);
        let mut deleted = 0;
        for file in files {
            if bytes > budget && fs::remove_file(&file.path).is_ok() {
                bytes = bytes.saturating_sub(file.bytes);
                deleted += 1;
            }
        }
        if deleted > 0 {
            tracing::info!(
                namespace,
                deleted,
                budget,
                "deleted the oldest logs of a namespace that exceeds its budget"
            );
        }
    }
}

/// Lists `<root>/<namespace>_<pod>_<uid>/<container>/*`. What cannot be read now is found in a later pass.
fn by_namespace(root: &Path) -> HashMap<String, Vec<LogFile>> {
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    let mut namespaces = HashMap::<String, Vec<LogFile>>::new();
    for pod in list(root.to_owned()) {
        let name = pod.file_name().to_string_lossy().into_owned();
        let Some((namespace, _)) = name.split_once('_') else { continue };
        let entries = list(pod.path()).flat_map(|container| list(container.path()));
        let files = entries.filter_map(|entry| {
            let metadata = entry.metadata().ok().filter(fs::Metadata::is_file)?;
            Some(LogFile { path: entry.path(), bytes: metadata.len(), modified: metadata.modified().ok() })
        });
        namespaces.entry(namespace.to_owned()).or_default().extend(files);
    }
    namespaces
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    // Threat model: Old logs
    #[test]
    fn namespace_loses_its_oldest_logs_that_are_not_in_use() {
        let root = tempfile::tempdir().unwrap();
        let oldest_first =
            ["b_p_1/c/0.log", "a_p_2/c/1.log", "a_p_2/c/1.log.1", "a_done_3/c/0.log", "a_done_4/c/0.log"];
        let paths = oldest_first.map(|name| root.path().join(name));
        for (seconds, path) in (0..).zip(&paths) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let file = fs::File::create(path).unwrap();
            file.set_len(100).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
        }
        enforce(root.path(), 200, &HashSet::from([paths[1].clone()]));
        assert_eq!(paths.map(|path| path.exists()), [true, true, false, false, true]);
    }
}

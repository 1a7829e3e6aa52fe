//! Clean-up of log files (`<root>/<namespace>_<pod>_<uid>/<container>/<attempt>.log`): a log is deleted with
//! its container, the directory with its pod. Their ends are retained first, if the pod asks for that.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::Path;

use super::retained;
use crate::convert::log_path;

/// Removes the log of one attempt of a container, rotated parts included.
pub(crate) fn remove_attempt(pod_dir: &Path, container: &str, attempt: u32) -> io::Result<()> {
    let path = pod_dir.join(log_path(container, attempt));
    retained::retain(pod_dir, &path);
    parts(&path)?.iter().try_for_each(|part| fs::remove_file(part.path()))
}

/// The size of the log of one attempt of a container in bytes, rotated parts included, as far as it can be read.
pub(crate) fn attempt_bytes(pod_dir: &Path, container: &str, attempt: u32) -> u64 {
    let parts = parts(&pod_dir.join(log_path(container, attempt))).unwrap_or_default();
    parts
        .iter()
        .filter_map(|part| part.metadata().ok())
        .map(|metadata| metadata.len())
        .fold(0, u64::saturating_add)
}

/// The log at `path` and its rotated parts.
fn parts(path: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else { return Ok(Vec::new()) };
    let rotated = format!("{}.", name.to_string_lossy());
    let mut entries: Vec<_> = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<_>>()?,
    };
    entries.retain(|entry| {
        entry.file_name() == name || entry.file_name().to_string_lossy().starts_with(&rotated)
    });
    Ok(entries)
}

/// Removes everything that a pod has logged.
pub(crate) fn remove_pod(pod_dir: &Path) -> io::Result<()> {
    retained::retain(pod_dir, pod_dir);
    match fs::remove_dir_all(pod_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Removes the logs of pods whose UID is not in `known`. Tries all, then returns the first error.
pub(crate) fn remove_orphaned(root: &Path, known: &HashSet<String>) -> io::Result<()> {
    let mut outcome = Ok(());
    for entry in fs::read_dir(root)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        // Neither names nor uids have underscores.
        let uid = name.rsplit_once('_').map(|(_, uid)| uid);
        if uid.is_some_and(|uid| !known.contains(uid)) {
            outcome = outcome.and(remove_pod(&entry.path()));
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, path: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
    }

    #[test]
    fn removes_only_the_given_attempt_and_its_rotated_logs() {
        let root = tempfile::tempdir().unwrap();
        for path in ["c/1.log", "c/1.log.20260101", "c/11.log", "d/1.log"] {
            write(root.path(), path);
        }
        remove_attempt(root.path(), "c", 1).unwrap();
        let left = |dir: &str| fs::read_dir(root.path().join(dir)).unwrap().count();
        assert_eq!((left("c"), left("d")), (1, 1));
        remove_attempt(root.path(), "never-started", 0).unwrap();
    }

    #[test]
    fn removes_logs_of_orphaned_pods_only() {
        let root = tempfile::tempdir().unwrap();
        write(root.path(), "ns_web-1_uid-a/c/0.log");
        write(root.path(), "ns_web-1_uid-b/c/0.log");
        write(root.path(), "strange/file");
        remove_orphaned(root.path(), &HashSet::from(["uid-b".to_owned()])).unwrap();
        assert!(!root.path().join("ns_web-1_uid-a").exists());
        assert!(root.path().join("ns_web-1_uid-b").exists() && root.path().join("strange").exists());
        remove_pod(&root.path().join("absent")).unwrap();
    }
}

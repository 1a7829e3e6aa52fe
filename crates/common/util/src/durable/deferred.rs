//! Writes and syncs that a background thread performs in batches, to keep fsync off latency-critical paths.
//!
//! The queue is process-wide, so that all components share a batch. It holds one entry per path: repeated
//! changes cost one write, and a file that is deleted within the delay costs none.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use super::ephemeral;

/// How long changes are collected before they are made durable.
const DELAY: Duration = Duration::from_secs(1);
/// Maximum number of paths that are synced one by one. A larger batch syncs their file systems instead.
const SINGLE_SYNCS_MAX: usize = 128;

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    writes: BTreeMap::new(),
    syncs: BTreeSet::new(),
    in_flight: None,
    is_scheduled: false,
});
/// Held during a batch, so that [`flush`] also waits for the background thread.
static FLUSHING: Mutex<()> = Mutex::new(());
/// Held during one write, so that none is in flight when [`cancel_writes`] returns.
static WRITING: Mutex<()> = Mutex::new(());

struct Queue {
    writes: BTreeMap<PathBuf, Vec<u8>>,
    syncs: BTreeSet<PathBuf>,
    /// The path of the latest write that was started.
    in_flight: Option<PathBuf>,
    /// Whether a thread is waiting to start the next batch.
    is_scheduled: bool,
}

/// Queues a [`write`](super::write), replacing any queued for the same path. It is dropped if the directory
/// no longer exists by then. Other failures are logged.
pub fn write_later(path: PathBuf, contents: Vec<u8>) {
    enqueue(|queue| drop(queue.writes.insert(path, contents)));
}

/// Queues a sync of files and directories. Those that no longer exist by then are skipped. Other failures are
/// logged.
pub fn sync_later(paths: impl IntoIterator<Item = PathBuf>) {
    let mut paths = paths.into_iter().filter(|path| !ephemeral::contains(path)).peekable();
    if paths.peek().is_some() {
        enqueue(|queue| queue.syncs.extend(paths));
    }
}

/// Drops the queued writes at or below `path`. Call it before removing a directory.
pub fn cancel_writes(path: &Path) {
    let mut queue = QUEUE.lock();
    let below = queue.writes.range(path.to_owned()..).map(|(queued, _)| queued);
    let below: Vec<PathBuf> = below.take_while(|queued| queued.starts_with(path)).cloned().collect();
    for queued in below {
        queue.writes.remove(&queued);
    }
    let must_wait = queue.in_flight.as_ref().is_some_and(|in_flight| in_flight.starts_with(path));
    drop(queue);
    if must_wait {
        drop(WRITING.lock());
    }
}

/// Performs everything that is queued, and blocks until it is durable.
pub fn flush() {
    let _flushing = FLUSHING.lock();
    let (syncs, writes) = {
        let mut queue = QUEUE.lock();
        (std::mem::take(&mut queue.syncs), queue.writes.keys().cloned().collect::<Vec<_>>())
    };
    sync_all(&syncs);
    for path in writes {
        let _writing = WRITING.lock();
        let contents = {
            let mut queue = QUEUE.lock();
            queue.in_flight = Some(path.clone());
            queue.writes.remove(&path)
        };
        if let Some(contents) = contents {
            log_failure(&path, super::write(&path, contents));
        }
    }
}

fn enqueue(add: impl FnOnce(&mut Queue)) {
    let mut queue = QUEUE.lock();
    add(&mut queue);
    if queue.is_scheduled {
        return;
    }
    let spawned = std::thread::Builder::new().name("fsync".to_owned()).spawn(|| {
        std::thread::sleep(DELAY);
        // Wait for a slow batch first, so that threads do not pile up behind it.
        drop(FLUSHING.lock());
        QUEUE.lock().is_scheduled = false;
        flush();
    });
    match spawned {
        Ok(_) => queue.is_scheduled = true,
        Err(error) => tracing::warn!(%error, "failed to start the fsync thread; retrying at the next write"),
    }
}

fn sync_all(paths: &BTreeSet<PathBuf>) {
    if paths.len() <= SINGLE_SYNCS_MAX {
        return paths.iter().for_each(|path| log_failure(path, super::sync_path(path)));
    }
    let mut synced_devices = HashSet::new();
    for path in paths {
        let Ok(metadata) = path.metadata() else { continue };
        if !synced_devices.contains(&metadata.dev()) {
            let synced = super::sync_file_system(path);
            synced_devices.extend(synced.is_ok().then_some(metadata.dev()));
            log_failure(path, synced);
        }
    }
}

fn log_failure(path: &Path, result: io::Result<()>) {
    if let Err(error) = result
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to write file to disk");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn writes_the_latest_content_unless_canceled() {
        let dir = tempfile::tempdir().unwrap();
        let kept = dir.path().join("pod-b");
        let removed = dir.path().join("pod");
        fs::create_dir(&removed).unwrap();
        write_later(kept.clone(), b"first".to_vec());
        write_later(kept.clone(), b"second".to_vec());
        write_later(removed.join("file"), Vec::new());
        cancel_writes(&removed);
        fs::remove_dir_all(&removed).unwrap();
        fs::create_dir(&removed).unwrap();
        flush();
        assert_eq!(fs::read(kept).unwrap(), b"second");
        assert!(!removed.join("file").exists());
    }
}

//! Snapshots as files: taken from a store that runs, looked at, and made into the directory
//! of a new one.
//!
//! The format is our own, in a byte table in this crate's documentation; `etcdctl snapshot
//! save` fetches it, and `etcdctl snapshot restore` cannot read it.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};

use crate::{
    datadir::{DataDir, LOG_FILE, LOG_FILE_FORMAT_1, OpenError, STATE_FILE},
    fault::Fault,
    kv::Error,
    mvcc::{
        copy::{Restorer, Summary},
        disk::View,
        snapshot::{self, ReadError, Stopped, Writer},
        store::io_error,
    },
};

/// Bytes of one piece of a snapshot on its way.
const CHUNK_BYTES: usize = 64 * 1024;
/// Most pieces that wait for whoever takes them; the snapshot waits then.
const CHUNKS_MAX: usize = 8;
/// Pages of the new file that stay in memory while it is restored.
const RESTORE_CACHE_BYTES: usize = 64 * 1024 * 1024;

/// A snapshot on its way. Dropping it ends it.
#[derive(Debug)]
pub struct Snapshot {
    /// Size of the whole, in bytes.
    pub bytes: u64,
    /// Revision up to which it goes.
    pub revision: i64,
    /// The pieces, in order; without an error at the end, it is whole.
    pub chunks: mpsc::Receiver<Result<Bytes, Error>>,
}

/// What a snapshot holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// Begin of its sha256.
    pub hash: u32,
    /// Newest revision.
    pub revision: i64,
    /// Keys that exist at that revision.
    pub keys: u64,
    /// Size of the file, in bytes.
    pub bytes: u64,
}

/// Why a snapshot cannot be saved, read or restored. The texts say what to do.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file cannot be read or written.
    #[error("the snapshot {}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// The file is no snapshot, or is damaged.
    #[error("the snapshot {} cannot be used: {reason}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// There is a store already.
    #[error("{} holds a store already; restore into a new directory", path.display())]
    Exists {
        /// The directory.
        path: PathBuf,
    },
    /// The new directory cannot be made.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// The store that should give the snapshot failed.
    #[error("the store gave no snapshot: {0}")]
    Store(Error),
}

/// How a snapshot is restored.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreOptions {
    /// Added to the snapshot's revision. If it is more than what was written since, no
    /// revision is given twice; everything before counts as compacted, so watches and caches
    /// that saw a later state start afresh.
    pub bump_revision: i64,
}

/// How long a piece waits for who should take it. Beyond it the snapshot ends: it keeps old
/// pages of the state file, and a thread.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a view as a snapshot, on a thread of its own.
pub(crate) async fn send(view: Arc<View>, permit: impl Send + 'static) -> Result<Snapshot, Error> {
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    let (size, size_receiver) = oneshot::channel();
    let revision = view.meta.revision;
    let runtime = Handle::current();
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let mut rows = 0;
        let counted = view.rows::<Fault>(|_, key, value| {
            rows += snapshot::row_size(key.len(), value.len());
            Ok(())
        });
        let counted = counted.map(|()| snapshot::size(rows)).map_err(io_error);
        let failed = counted.is_err();
        if size.send(counted).is_err() || failed {
            return;
        }
        let mut writer = Writer::new(CHUNK_BYTES, |chunk| {
            let sent = runtime.block_on(sender.send_timeout(Ok(chunk), CHUNK_TIMEOUT));
            sent.map_err(|_| Stopped)
        });
        let done = view.rows::<Aborted>(|section, key, value| Ok(writer.row(section, key, value)?));
        match done {
            Ok(()) => drop(writer.finish()),
            Err(Aborted::Stopped) => {}
            Err(Aborted::Fault(fault)) => {
                // Whoever took the pieces may be gone.
                let _ = sender.blocking_send(Err(io_error(fault)));
            }
        }
    });
    let bytes = size_receiver.await.map_err(|_| Error::Closed)??;
    Ok(Snapshot { bytes, revision, chunks })
}

/// Why a snapshot ended before its end.
enum Aborted {
    Stopped,
    Fault(Fault),
}

impl From<Stopped> for Aborted {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

impl From<Fault> for Aborted {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// Writes the pieces of a snapshot to a file, which appears only when it is whole and on
/// disk, with mode 0600.
///
/// # Errors
/// When the pieces end with an error, are no whole snapshot, or cannot be written.
pub async fn save(
    mut chunks: impl Stream<Item = Result<Bytes, Error>> + Unpin,
    path: &Path,
) -> Result<SnapshotInfo, SnapshotError> {
    let mut name = path.as_os_str().to_owned();
    name.push(".part");
    let part = PathBuf::from(name);
    let failed = |source| SnapshotError::Io { path: part.clone(), source };
    let options = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&part);
    let mut file = options.map_err(failed)?;
    let written = async {
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(SnapshotError::Store)?;
            file.write_all(&chunk).map_err(failed)?;
        }
        file.sync_all().map_err(failed)?;
        status(&part)
    };
    let info = written.await;
    if info.is_err() {
        // It would only be in the way.
        let _ = fs::remove_file(&part);
    }
    let info = info?;
    let failed = |source| SnapshotError::Io { path: path.to_owned(), source };
    fs::rename(&part, path).map_err(failed)?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent).and_then(|parent| parent.sync_all()).map_err(failed)?;
    Ok(info)
}

/// Reads a snapshot file and checks its checksum.
///
/// # Errors
/// When it cannot be read, is none, or is damaged.
pub fn status(path: &Path) -> Result<SnapshotInfo, SnapshotError> {
    let mut summary = Summary::default();
    let (checksum, bytes) = read(path, |section, key, value| summary.row(section, key, value))?;
    let lacking =
        || SnapshotError::Damaged { path: path.to_owned(), reason: "it lacks its state record".into() };
    let revision = summary.meta.ok_or_else(lacking)?.revision;
    Ok(SnapshotInfo { hash: short_hash(checksum), revision, keys: summary.keys, bytes })
}

/// Makes a new store's directory of a snapshot. The member that opens it next is the only
/// one of a new cluster; others join it. Leases begin anew with their full time.
///
/// # Errors
/// When the snapshot cannot be read or is damaged, or when `directory` holds a store.
pub fn restore(
    path: &Path,
    directory: &Path,
    options: RestoreOptions,
) -> Result<SnapshotInfo, SnapshotError> {
    // A damaged snapshot is found before anything is made of it.
    let info = status(path)?;
    let has = |file: &str| directory.join(file).exists();
    if has(STATE_FILE) || has(LOG_FILE) || has(LOG_FILE_FORMAT_1) {
        return Err(SnapshotError::Exists { path: directory.to_owned() });
    }
    let lock = DataDir::open(directory)?;
    let done = write_state(path, directory, options);
    if done.is_err() {
        // Else the next attempt would find half a store.
        let _ = fs::remove_file(directory.join(STATE_FILE));
    }
    let revision = done?;
    let failed = |source| SnapshotError::Io { path: directory.to_owned(), source };
    File::open(directory).and_then(|dir| dir.sync_all()).map_err(failed)?;
    drop(lock);
    Ok(SnapshotInfo { revision, ..info })
}

fn write_state(path: &Path, directory: &Path, options: RestoreOptions) -> Result<i64, SnapshotError> {
    let failed = |e: ReadError| snapshot_error(path, e);
    let restorer = Restorer::new(directory, RESTORE_CACHE_BYTES).map_err(|e| failed(e.into()))?;
    let mut restorer = restorer;
    read(path, |section, key, value| restorer.row(section, key, value))?;
    restorer.finish(options.bump_revision).map_err(failed)
}

fn read(
    path: &Path,
    each: impl FnMut(snapshot::Section, &[u8], &[u8]) -> Result<(), ReadError>,
) -> Result<([u8; 32], u64), SnapshotError> {
    let failed = |source| SnapshotError::Io { path: path.to_owned(), source };
    let file = File::open(path).map_err(failed)?;
    let bytes = file.metadata().map_err(failed)?.len();
    let checksum = snapshot::read(file, bytes, each).map_err(|e| snapshot_error(path, e))?;
    Ok((checksum, bytes))
}

fn snapshot_error(path: &Path, e: ReadError) -> SnapshotError {
    let path = path.to_owned();
    match e {
        ReadError::Io(source) if source.kind() == io::ErrorKind::UnexpectedEof => {
            SnapshotError::Damaged { path, reason: "it is cut short".into() }
        }
        ReadError::Io(source) => SnapshotError::Io { path, source },
        other => SnapshotError::Damaged { path, reason: other.to_string() },
    }
}

fn short_hash(checksum: [u8; 32]) -> u32 {
    let [a, b, c, d, ..] = checksum;
    u32::from_be_bytes([a, b, c, d])
}

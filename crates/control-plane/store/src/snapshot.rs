//! Snapshots: streaming one from a store, verifying it, and restoring it to a new data directory.
//!
//! The format is Coracle's own and described in the crate documentation. `etcdctl snapshot save` can fetch
//! it, but `etcdctl snapshot restore` cannot read it.

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt as _;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::{
    datadir::{DataDir, LOG_FILE, OpenError, STATE_FILE},
    fault::Fault,
    kv::{Error, KeyRange},
    mvcc::{
        copy::{Restorer, Summary},
        disk::View,
        record::Head,
        snapshot::{self, ReadError, Stopped, Writer},
        store::{Store, io_error},
    },
};

/// Chunk size of a streamed snapshot.
const CHUNK_BYTES: usize = 64 * 1024;
/// Maximum chunks queued for the consumer. Beyond that, the producer waits.
const CHUNKS_MAX: usize = 8;
/// Page cache size for the file being restored.
const RESTORE_CACHE_BYTES: usize = 64 * 1024 * 1024;

/// The first bytes of a snapshot.
pub const MAGIC: &[u8] = snapshot::MAGIC;

/// A snapshot stream. Dropping it cancels the snapshot.
pub struct Snapshot {
    /// The total size, in bytes.
    pub bytes: u64,
    /// The snapshot's revision.
    pub revision: i64,
    /// The chunks, in order. A read failure or a timeout is sent as the last item.
    pub chunks: mpsc::Receiver<Result<Bytes, Error>>,
    view: Arc<View>,
    /// The store, if it was opened only for this snapshot. Closing it would invalidate `view`.
    _owned_store: Option<Arc<Store>>,
}

impl Snapshot {
    /// Snapshots a store that nothing else uses. It stays open until both the snapshot and its sender are done.
    pub(crate) async fn of_owned_store(store: Arc<Store>) -> Result<Self, Error> {
        let snapshot = send(store.view(), store.clone()).await?;
        Ok(Self { _owned_store: Some(store), ..snapshot })
    }

    /// Lists the snapshot's keys that start with `prefix`. Blocks.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn keys(&self, prefix: &str) -> Result<Vec<Vec<u8>>, Error> {
        let list = || {
            let mut keys = Vec::new();
            for row in self.view.heads(&KeyRange::prefix(prefix.to_owned()))? {
                let (key, head) = row?;
                if Head::decode(head.value())?.is_live() {
                    keys.push(key.value().to_vec());
                }
            }
            Ok(keys)
        };
        list().map_err(io_error)
    }

    /// Returns a blocking reader of the snapshot's bytes.
    pub fn into_reader(self) -> impl Read {
        let chunks = ReceiverStream::new(self.chunks).map_err(io::Error::other);
        SyncIoBridge::new(StreamReader::new(chunks))
    }
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshot").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// A summary of a snapshot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The first four bytes of its SHA-256.
    pub hash: u32,
    /// Newest revision.
    pub revision: i64,
    /// Keys that exist at that revision.
    pub keys: u64,
    /// Size of the file, in bytes.
    pub bytes: u64,
}

/// An error saving, reading or restoring a snapshot. The messages tell the user what to do.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file cannot be read or written.
    #[error("failed to access snapshot {}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file is corrupt or not a snapshot.
    #[error("invalid snapshot {}: {reason}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The reason the snapshot is invalid.
        reason: String,
    },
    /// The target directory already holds a store.
    #[error("{} already contains a datastore; restore into a new directory", path.display())]
    Exists {
        /// The directory.
        path: PathBuf,
    },
    /// The target directory cannot be created or locked.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// The store failed to produce the snapshot.
    #[error("failed to create snapshot: {0}")]
    Store(Error),
}

/// How a snapshot is restored.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreOptions {
    /// Added to the snapshot's revision. If it exceeds the number of writes since the snapshot, no revision
    /// is reused. Earlier revisions are marked compacted, so watches and caches that saw a later state start
    /// afresh.
    pub bump_revision: i64,
    /// The bump is increased as needed to reach this revision.
    pub revision_min: i64,
}

/// How long a chunk waits for the consumer before the snapshot is aborted, since it pins old pages of the
/// state file and a thread. A consumer may pause to upload over a slow link.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(600);

/// Sends a view as a snapshot, on a dedicated thread.
pub(crate) async fn send(view: Arc<View>, permit: impl Send + 'static) -> Result<Snapshot, Error> {
    let (sender, chunks) = mpsc::channel::<Result<Bytes, Error>>(CHUNKS_MAX + 1);
    // Reserved so that an error can be sent without waiting for the consumer.
    let error_slot = sender.clone().try_reserve_owned().map_err(|_| Error::Closed)?;
    let (size, size_receiver) = oneshot::channel();
    let revision = view.meta.revision;
    let shared_view = view.clone();
    let runtime = Handle::current();
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let mut rows = 0;
        let counted = view.for_each_row::<Fault>(|_, key, value| {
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
        let done =
            view.for_each_row::<Aborted>(|section, key, value| Ok(writer.write_row(section, key, value)?));
        let error = match done.and_then(|()| writer.finish().map_err(Aborted::from)) {
            Ok(_) => return,
            // The receiver is too slow, or was dropped and never sees this error.
            Err(Aborted::Stopped) => Error::Timeout,
            Err(Aborted::Fault(fault)) => io_error(fault),
        };
        error_slot.send(Err(error));
    });
    let bytes = size_receiver.await.map_err(|_| Error::Closed)??;
    Ok(Snapshot { bytes, revision, chunks, view: shared_view, _owned_store: None })
}

/// Why a snapshot was aborted.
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

/// Reads a snapshot of `bytes` from `source` and checks its checksum. `name` is for error messages.
///
/// # Errors
/// If the snapshot is unreadable or corrupt.
pub fn verify(name: &Path, source: impl Read, bytes: u64) -> Result<SnapshotInfo, SnapshotError> {
    read(source, bytes, |_, _, _| Ok(())).map_err(|e| snapshot_error(name, e))
}

/// Restores a snapshot of `bytes` from `source` to a new data directory. The member that opens it starts a new
/// single-member cluster, which others can join. Lease deadlines restart, as after a leader change. `name` is for
/// error messages. `on_key` is called for each key that exists.
///
/// # Errors
/// When the snapshot cannot be read or is corrupt, or when `directory` holds a store.
pub fn restore(
    name: &Path,
    source: impl Read,
    bytes: u64,
    directory: &Path,
    options: RestoreOptions,
    on_key: impl FnMut(&[u8]),
) -> Result<SnapshotInfo, SnapshotError> {
    let has = |file: &str| directory.join(file).exists();
    if has(STATE_FILE) || has(LOG_FILE) {
        return Err(SnapshotError::Exists { path: directory.to_owned() });
    }
    let lock = DataDir::open(directory)?;
    let done = write_state(source, bytes, directory, options, on_key);
    if done.is_err() {
        // Otherwise the next attempt would find a partial store.
        let _ = fs::remove_file(directory.join(STATE_FILE));
    }
    let failed = |source| SnapshotError::Io { path: directory.to_owned(), source };
    let info = done.map_err(|error| match error {
        ReadError::Store(fault) => failed(fault.into()),
        other => snapshot_error(name, other),
    })?;
    coracle_util::durable::sync_path(directory).map_err(failed)?;
    drop(lock);
    Ok(info)
}

fn write_state(
    source: impl Read,
    bytes: u64,
    directory: &Path,
    options: RestoreOptions,
    mut on_key: impl FnMut(&[u8]),
) -> Result<SnapshotInfo, ReadError> {
    let mut restorer = Restorer::new(directory, RESTORE_CACHE_BYTES)?;
    let info = read(source, bytes, |section, key, value| {
        if matches!(section, snapshot::Section::Keys) && Head::decode(value)?.is_live() {
            on_key(key);
        }
        restorer.add_row(section, key, value)
    })?;
    Ok(SnapshotInfo { revision: restorer.finish(options.bump_revision, options.revision_min)?, ..info })
}

fn read(
    source: impl Read,
    bytes: u64,
    mut each: impl FnMut(snapshot::Section, &[u8], &[u8]) -> Result<(), ReadError>,
) -> Result<SnapshotInfo, ReadError> {
    let mut summary = Summary::default();
    let checksum = snapshot::read(source, bytes, |section, key, value| {
        summary.add_row(section, key, value)?;
        each(section, key, value)
    })?;
    let revision = summary.meta.ok_or(ReadError::Corrupt("missing state record"))?.revision;
    Ok(SnapshotInfo { hash: short_hash(checksum), revision, keys: summary.keys, bytes })
}

fn snapshot_error(path: &Path, e: ReadError) -> SnapshotError {
    let path = path.to_owned();
    match e {
        ReadError::Io(source) if source.kind() == io::ErrorKind::UnexpectedEof => {
            SnapshotError::Corrupt { path, reason: "the file is truncated".into() }
        }
        ReadError::Io(source) => SnapshotError::Io { path, source },
        other => SnapshotError::Corrupt { path, reason: other.to_string() },
    }
}

fn short_hash(checksum: [u8; 32]) -> u32 {
    let [a, b, c, d, ..] = checksum;
    u32::from_be_bytes([a, b, c, d])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Embedded, EmbeddedConfig, Kv as _, Op, PutRequest, TxnRequest};

    #[tokio::test]
    async fn a_stalled_snapshot_ends_with_an_error() {
        let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let put = Op::Put(PutRequest::new("k", vec![1_u8; (CHUNKS_MAX + 2) * CHUNK_BYTES]));
        store.txn(TxnRequest { compare: Vec::new(), success: vec![put], failure: Vec::new() }).await.unwrap();
        let mut chunks = store.snapshot().await.unwrap().chunks;
        tokio::time::pause();
        while !chunks.is_closed() {
            let step = if chunks.capacity() == 0 { CHUNK_TIMEOUT } else { Duration::ZERO };
            tokio::time::advance(step).await;
        }
        let last = std::iter::from_fn(|| chunks.try_recv().ok()).last().unwrap();
        assert_eq!(last.err(), Some(Error::Timeout));
    }
}

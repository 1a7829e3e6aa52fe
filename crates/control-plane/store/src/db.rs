//! A redb database that can be shared, closed and reopened. redb's own handle cannot be cloned, closes only
//! on drop, and fails every operation after a failed write.

use std::{
    fs::{File, OpenOptions},
    io,
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use coracle_util::durable;
use parking_lot::{Mutex, RwLock};
use redb::{
    BackendError, Builder, CompactionMode, Database, ReadTransaction, ReadableDatabase, WriteTransaction,
};

use crate::{
    backend::StorageBackend,
    checksums::BlockChecksums,
    disk_health::{DiskFile, DiskHealth},
    fault::Fault,
    memory::SparseMemory,
    overlay::Overlay,
};

/// Maximum number of unsynced ranges tracked. Beyond it they are merged into one.
const RANGES_MAX: usize = 4_096;

/// The storage behind a database.
#[derive(Debug)]
pub(crate) enum DatabaseSource {
    /// A file, created with mode 0600 if it is not there.
    File(PathBuf),
    /// Like `File`, but without fsync.
    Unsynced(PathBuf),
    /// An existing file whose changes stay in memory.
    Overlay(PathBuf),
    /// A backend supplied by the caller.
    Backend(Box<dyn StorageBackend>),
}

impl DatabaseSource {
    /// In-memory storage, freed with the database.
    pub(crate) fn memory() -> Self {
        Self::Backend(Box::new(SparseMemory::default()))
    }

    /// Opens or creates the storage. A new file is staged: call `rename_into_place` once it is initialized.
    pub(crate) fn open(self) -> io::Result<(SharedBackend, Option<StagedFile>)> {
        let mut staged = None;
        let syncs = !matches!(self, Self::Unsynced(_));
        let storage: Arc<dyn StorageBackend> = match self {
            Self::Backend(backend) => {
                truncate_if_uninitialised(&*backend)?;
                Arc::from(backend)
            }
            Self::Overlay(path) => match Overlay::open(&path)? {
                overlay if overlay.len()? == 0 => {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is empty"));
                }
                overlay => Arc::new(overlay),
            },
            Self::File(path) | Self::Unsynced(path) => {
                let mut options = OpenOptions::new();
                options.read(true).write(true);
                let file = match options.open(&path) {
                    Err(e) if e.kind() == io::ErrorKind::NotFound => {
                        let new = StagedFile { temp_path: path.with_extension("new"), path };
                        options.create(true).truncate(true).mode(0o600);
                        staged.insert(new).open(&options)?
                    }
                    opened => opened?,
                };
                if staged.is_none() && file.metadata()?.len() == 0 {
                    // Files are initialized before they are renamed into place.
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is empty"));
                }
                Arc::new(FileStorage { file, syncs })
            }
        };
        Ok((
            SharedBackend { storage, unsynced: Arc::default(), retry: Arc::default(), checksums: None },
            staged,
        ))
    }
}

/// A new file that is renamed into place once initialized. Otherwise a power loss during creation could not
/// be distinguished from corruption.
pub(crate) struct StagedFile {
    temp_path: PathBuf,
    path: PathBuf,
}

impl StagedFile {
    fn open(&self, options: &OpenOptions) -> io::Result<File> {
        options.open(&self.temp_path)
    }

    pub(crate) fn rename_into_place(&self) -> io::Result<()> {
        durable::rename(&self.temp_path, &self.path)
    }
}

/// Length of the non-zero magic number at the start of every database.
const MAGIC_BYTES: usize = 9;

/// Truncates storage whose initialization was interrupted by a power loss. The magic number is written last,
/// and no data is stored before it exists.
fn truncate_if_uninitialised(storage: &dyn StorageBackend) -> io::Result<()> {
    let length = storage.len()?;
    let mut magic = [0; MAGIC_BYTES];
    let magic_len = usize::try_from(length).unwrap_or(usize::MAX).min(MAGIC_BYTES);
    storage.read(0, &mut magic[..magic_len])?;
    if length > 0 && magic == [0; MAGIC_BYTES] { storage.set_len(0) } else { Ok(()) }
}

/// A file backend. The caller must hold the data directory's lock.
#[derive(Debug)]
struct FileStorage {
    file: File,
    syncs: bool,
}

impl StorageBackend for FileStorage {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.syncs { durable::sync_data(&self.file) } else { Ok(()) }
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }
}

/// A backend that outlives its database, so that the database can be reopened.
///
/// After a failed fsync the kernel may drop the dirty pages, so a later successful fsync does not make them
/// durable. They are therefore rewritten before the next sync.
///
/// With retries enabled, a write blocks until it succeeds. This hides a full disk from redb, which would
/// otherwise fail reads too.
#[derive(Debug, Clone)]
pub(crate) struct SharedBackend {
    storage: Arc<dyn StorageBackend>,
    unsynced: Arc<Mutex<Unsynced>>,
    retry: Arc<RwLock<Option<(DiskHealth, DiskFile)>>>,
    /// Present for database files. The Raft log has its own checksums.
    checksums: Option<Arc<BlockChecksums>>,
}

#[derive(Debug, Default)]
struct Unsynced {
    ranges: Vec<Range<u64>>,
    failed: bool,
}

impl Unsynced {
    fn add(&mut self, range: Range<u64>) {
        if let Some(last) = self.ranges.last_mut().filter(|last| last.end == range.start) {
            last.end = range.end;
            return;
        }
        self.ranges.push(range);
        if self.ranges.len() > RANGES_MAX {
            let start = self.ranges.iter().map(|range| range.start).min().unwrap_or(0);
            let end = self.ranges.iter().map(|range| range.end).max().unwrap_or(0);
            self.ranges.clear();
            self.ranges.push(start..end);
        }
    }
}

impl SharedBackend {
    /// From now on, retries failed writes until they succeed.
    pub(crate) fn enable_retries(&self, disk_health: DiskHealth, file: DiskFile) {
        *self.retry.write() = Some((disk_health, file));
    }

    /// Runs a disk write, with retries if they are enabled.
    pub(crate) fn with_retries<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let retry = self.retry.read().clone();
        match retry {
            Some((disk_health, file)) => disk_health.retry_write(file, write),
            None => write(),
        }
    }

    /// Reports that the file is corrupt, which stops the store.
    pub(crate) fn report_corruption(&self, reason: &dyn std::fmt::Display) {
        if let Some((disk_health, file)) = &*self.retry.read() {
            disk_health.report_corruption(*file, reason);
        }
    }

    /// A best-effort write without retries. Returns whether it succeeded.
    pub(crate) fn try_write(&self, offset: u64, data: &[u8]) -> bool {
        self.storage.write(offset, data).is_ok()
    }

    fn sync(&self) -> io::Result<()> {
        // Whatever is written while this runs counts as not yet synced.
        let (ranges, needs_rewrite) = {
            let mut unsynced = self.unsynced.lock();
            (std::mem::take(&mut unsynced.ranges), unsynced.failed)
        };
        let synced = if needs_rewrite { self.rewrite(&ranges) } else { Ok(()) };
        let synced = synced.and_then(|()| self.storage.sync_data());
        let mut unsynced = self.unsynced.lock();
        unsynced.failed = synced.is_err();
        if synced.is_err() {
            for range in ranges {
                unsynced.add(range);
            }
        }
        synced
    }

    fn rewrite(&self, ranges: &[Range<u64>]) -> io::Result<()> {
        let length = self.storage.len()?;
        let mut buffer = vec![0; 64 * 1024];
        for range in ranges {
            let mut at = range.start;
            let end = range.end.min(length);
            while at < end {
                let part = usize::try_from(end - at).unwrap_or(usize::MAX).min(buffer.len());
                let part = &mut buffer[..part];
                self.storage.read(at, part)?;
                self.storage.write(at, part)?;
                at += part.len() as u64;
            }
        }
        Ok(())
    }
}

impl StorageBackend for SharedBackend {
    fn len(&self) -> io::Result<u64> {
        self.storage.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let read = self.storage.read(offset, out);
        let Some(checksums) = &self.checksums else { return read };
        let verified = read.and_then(|()| {
            checksums.verify(offset, out).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
        });
        verified.inspect_err(|e| {
            if is_corruption(e) {
                self.report_corruption(e);
            }
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if let Some(checksums) = &self.checksums {
            checksums.truncate(len);
        }
        self.with_retries(|| self.storage.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with_retries(|| self.sync())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.unsynced.lock().add(offset..offset + data.len() as u64);
        if let Some(checksums) = &self.checksums {
            checksums.record(offset, data);
        }
        self.with_retries(|| self.storage.write(offset, data))
    }
}

/// Adapts a backend to redb's interface.
#[derive(Debug)]
struct RedbBackend(SharedBackend);

impl redb::StorageBackend for RedbBackend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write(offset, data)?)
    }
}

/// Whether an I/O error means that a file has the wrong contents or was truncated.
pub(crate) fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

enum Handle {
    Open(Box<Database>),
    /// The database failed and has not been reopened yet.
    Broken,
    Closed,
}

impl Handle {
    fn get(&self) -> Result<&Database, Fault> {
        match self {
            Self::Open(db) => Ok(db),
            Self::Broken => Err(Fault::needs_reopen()),
            Self::Closed => Err(Fault::closed()),
        }
    }
}

/// A database handle. Clones share the database.
#[derive(Clone)]
pub(crate) struct Db {
    inner: Arc<RwLock<Handle>>,
    backend: Arc<RwLock<SharedBackend>>,
    path: Option<Arc<Path>>,
    cache_bytes: usize,
}

impl Db {
    /// Opens or creates the database. A file larger than `compact_beyond` bytes is compacted to release
    /// unused space. An existing file is verified completely; see [`crate::checksums`].
    pub(crate) fn open(
        source: DatabaseSource,
        cache_bytes: usize,
        compact_beyond: u64,
    ) -> Result<Self, Fault> {
        let path = match &source {
            DatabaseSource::File(path) | DatabaseSource::Unsynced(path) | DatabaseSource::Overlay(path) => {
                Some(Arc::from(path.as_path()))
            }
            DatabaseSource::Backend(_) => None,
        };
        let (mut backend, staged) = source.open().map_err(redb::StorageError::Io)?;
        backend.checksums = path.is_some().then(Arc::default);
        let mut db = open_database(&backend, cache_bytes, path.is_some() && staged.is_none())?;
        if let Some(staged) = staged {
            staged.rename_into_place().map_err(redb::StorageError::Io)?;
        }
        if backend.len().is_ok_and(|bytes| bytes > compact_beyond) {
            db.compact(CompactionMode::Balanced)?;
        }
        let inner = Arc::new(RwLock::new(Handle::Open(Box::new(db))));
        Ok(Self { inner, backend: Arc::new(RwLock::new(backend)), path, cache_bytes })
    }

    /// Begins a read transaction on the current state.
    pub(crate) fn read(&self) -> Result<ReadTransaction, Fault> {
        Ok(self.inner.read().get()?.begin_read()?)
    }

    /// Begins a write transaction. Only one runs at a time.
    pub(crate) fn write(&self) -> Result<WriteTransaction, Fault> {
        Ok(self.inner.read().get()?.begin_write()?)
    }

    /// Reopens the database after a failure, rolling back to the last durable commit. Existing read
    /// transactions fail from then on.
    pub(crate) fn reopen(&self) -> Result<(), Fault> {
        let mut handle = self.inner.write();
        if matches!(*handle, Handle::Closed) {
            return Err(Fault::closed());
        }
        // Drop the old handle first to release its file lock.
        *handle = Handle::Broken;
        *handle = Handle::Open(Box::new(open_database(&self.backend.read(), self.cache_bytes, false)?));
        Ok(())
    }

    /// Swaps in `other` and returns the old database, still open. A closed handle stays closed.
    pub(crate) fn replace(&self, other: &Self) -> Option<Database> {
        let new = std::mem::replace(&mut *other.inner.write(), Handle::Closed);
        let mut handle = self.inner.write();
        if matches!(*handle, Handle::Closed) {
            return None;
        }
        // Swap the backend too, so that `reopen` opens the new database.
        let backend = other.backend.read().clone();
        let retry = self.backend.read().retry.read().clone();
        *backend.retry.write() = retry;
        *self.backend.write() = backend;
        match std::mem::replace(&mut *handle, new) {
            Handle::Open(old) => Some(*old),
            Handle::Broken | Handle::Closed => None,
        }
    }

    /// The storage backend.
    pub(crate) fn backend(&self) -> SharedBackend {
        self.backend.read().clone()
    }

    /// Closes the database. Transactions in progress fail or finish on their own.
    pub(crate) fn close(&self) {
        *self.inner.write() = Handle::Closed;
    }

    /// The path, if the database is file-backed.
    pub(crate) fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// The disk space allocated to the file, or the length of another backend.
    pub(crate) fn bytes(&self) -> u64 {
        match &self.path {
            // Count blocks, not length: the file is sparse and grows by doubling.
            Some(path) => path.metadata().map_or(0, |file| file.blocks() * 512),
            None => self.backend.read().len().unwrap_or(0),
        }
    }
}

fn open_database(backend: &SharedBackend, cache_bytes: usize, verify: bool) -> Result<Database, Fault> {
    let mut builder = Builder::new();
    builder.set_cache_size(cache_bytes).set_check_integrity_on_open(verify);
    Ok(builder.create_with_backend(RedbBackend(backend.clone()))?)
}

/// Runs blocking file I/O on the blocking pool, or on the calling thread if `inline` is set.
pub(crate) async fn blocking<T: Send + 'static>(
    inline: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if inline {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use redb::ReadableTable as _;

    use super::*;

    /// Storage that drops unsynced writes when a sync fails, as kernels do.
    #[derive(Debug, Clone, Default)]
    struct LossyStorage(Arc<Disk>);

    #[derive(Debug, Default)]
    struct Disk {
        /// The page cache and the durable contents.
        seen: Mutex<(Vec<u8>, Vec<u8>)>,
        dirty: Mutex<Vec<Range<usize>>>,
        fail: Mutex<bool>,
    }

    impl StorageBackend for LossyStorage {
        fn len(&self) -> io::Result<u64> {
            Ok(self.0.seen.lock().0.len() as u64)
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
            let at = offset as usize;
            out.copy_from_slice(&self.0.seen.lock().0[at..at + out.len()]);
            Ok(())
        }

        fn set_len(&self, len: u64) -> io::Result<()> {
            let mut seen = self.0.seen.lock();
            seen.0.resize(len as usize, 0);
            seen.1.resize(len as usize, 0);
            Ok(())
        }

        fn sync_data(&self) -> io::Result<()> {
            let dirty = std::mem::take(&mut *self.0.dirty.lock());
            if *self.0.fail.lock() {
                return Err(io::Error::other("no"));
            }
            let (seen, disk) = &mut *self.0.seen.lock();
            for range in dirty {
                disk[range.clone()].copy_from_slice(&seen[range]);
            }
            Ok(())
        }

        fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
            let at = offset as usize;
            self.0.seen.lock().0[at..at + data.len()].copy_from_slice(data);
            self.0.dirty.lock().push(at..at + data.len());
            Ok(())
        }
    }

    #[test]
    fn sync_after_failed_sync_persists_all_writes() {
        const TABLE: redb::TableDefinition<u64, &[u8]> = redb::TableDefinition::new("t");
        let storage = LossyStorage::default();
        let db = Db::open(DatabaseSource::Backend(Box::new(storage.clone())), 1 << 20, u64::MAX).unwrap();
        let write = |n: u64| -> Result<(), Fault> {
            let txn = db.write()?;
            txn.open_table(TABLE)?.insert(n, [n as u8; 5_000].as_slice())?;
            txn.commit()?;
            Ok(())
        };
        write(0).unwrap();
        for n in 1..20 {
            *storage.0.fail.lock() = true;
            write(n).unwrap_err();
            assert!(write(n).is_err(), "writes fail until the database is reopened");
            *storage.0.fail.lock() = false;
            db.reopen().unwrap();
            write(n).unwrap();
        }
        // Simulate a power loss: only durable data survives.
        let disk = storage.0.seen.lock().1.clone();
        let left = Disk { seen: Mutex::new((disk.clone(), disk)), ..Disk::default() };
        let left = DatabaseSource::Backend(Box::new(LossyStorage(Arc::new(left))));
        let db = Db::open(left, 1 << 20, u64::MAX).unwrap();
        let txn = db.read().unwrap();
        let table = txn.open_table(TABLE).unwrap();
        for n in 0..20 {
            assert_eq!(table.get(n).unwrap().unwrap().value(), [n as u8; 5_000]);
        }
    }
}

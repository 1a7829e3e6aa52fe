//! A redb file that can be shared, closed and opened again: redb's handle cannot be cloned,
//! closes only when it is dropped, and refuses everything once a write has failed.

use std::{
    fs::{self, File, OpenOptions},
    io,
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::{Mutex, RwLock};
use redb::{Builder, Database, ReadTransaction, ReadableDatabase, StorageBackend, WriteTransaction};

use crate::{
    disk_health::{DiskFile, DiskHealth},
    fault::Fault,
    memory::SparseMemory,
};

/// Ranges written since the last sync that are kept apart; more become one.
const RANGES_MAX: usize = 4_096;

/// Where a database's bytes are.
#[derive(Debug)]
pub(crate) enum Source {
    /// A file, created with mode 0600 if it is not there.
    File(PathBuf),
    /// Such a file, whose writes are left to the system to sync.
    Unsynced(PathBuf),
    /// Somebody else's storage.
    Backend(Box<dyn StorageBackend>),
}

impl Source {
    /// Memory that goes away with the database.
    pub(crate) fn memory() -> Self {
        Self::Backend(Box::new(SparseMemory::default()))
    }

    /// Opens it, or makes it; in that case, what is left to do when the database is whole.
    pub(crate) fn open(self) -> io::Result<(SharedBackend, Option<StagedFile>)> {
        let mut staged = None;
        let syncs = !matches!(self, Self::Unsynced(_));
        let storage: Arc<dyn StorageBackend> = match self {
            Self::Backend(backend) => {
                truncate_if_uninitialised(&*backend)?;
                Arc::from(backend)
            }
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
                Arc::new(FileStorage { file, syncs })
            }
        };
        Ok((SharedBackend { storage, unsynced: Arc::default(), retry: Arc::default() }, staged))
    }
}

/// A file that gets its name when what is in it is whole: one that lost power while it was
/// made could not be told from one that is damaged.
pub(crate) struct StagedFile {
    temp_path: PathBuf,
    path: PathBuf,
}

impl StagedFile {
    fn open(&self, options: &OpenOptions) -> io::Result<File> {
        options.open(&self.temp_path)
    }

    pub(crate) fn finish(&self) -> io::Result<()> {
        fs::rename(&self.temp_path, &self.path)?;
        File::open(self.path.parent().unwrap_or(Path::new(".")))?.sync_all()
    }
}

/// Bytes at the beginning of every database, not zero.
const MAGIC_BYTES: usize = 9;

/// Lets storage that lost power while its database was made begin again: the first bytes
/// are the last that are written then, and nothing is kept before they are there.
fn truncate_if_uninitialised(storage: &dyn StorageBackend) -> io::Result<()> {
    let length = storage.len()?;
    let mut magic = [0; MAGIC_BYTES];
    let magic_len = usize::try_from(length).unwrap_or(usize::MAX).min(MAGIC_BYTES);
    storage.read(0, &mut magic[..magic_len])?;
    if length > 0 && magic == [0; MAGIC_BYTES] { storage.set_len(0) } else { Ok(()) }
}

/// A file. Whoever opens it holds the lock of its directory.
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
        if self.syncs { self.file.sync_data() } else { Ok(()) }
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }
}

/// A backend that outlives the database that uses it, so that it can be opened again.
///
/// What was written before a sync that failed may not be on the disk even when a later one
/// succeeds, since systems forget it. So it is written once more before the next sync.
///
/// A patient one never fails a write: whoever writes waits until the disk takes it. So redb
/// does not learn of a full disk, after which it would refuse reads too.
#[derive(Debug, Clone)]
pub(crate) struct SharedBackend {
    storage: Arc<dyn StorageBackend>,
    unsynced: Arc<Mutex<Unsynced>>,
    retry: Arc<RwLock<Option<(DiskHealth, DiskFile)>>>,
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
    /// Lets writes wait for the disk from now on.
    pub(crate) fn enable_retries(&self, disk_health: DiskHealth, file: DiskFile) {
        *self.retry.write() = Some((disk_health, file));
    }

    /// Does something that only the disk can fail, in the way that this one has.
    pub(crate) fn with_retries<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let retry = self.retry.read().clone();
        match retry {
            Some((disk_health, file)) => disk_health.retry_write(file, write),
            None => write(),
        }
    }

    /// Writes what may as well not be there; tells whether it is.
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
            let (mut at, end) = (range.start, range.end.min(length));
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
        self.storage.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with_retries(|| self.storage.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with_retries(|| self.sync())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.unsynced.lock().add(offset..offset + data.len() as u64);
        self.with_retries(|| self.storage.write(offset, data))
    }
}

enum Handle {
    Open(Box<Database>),
    /// It failed and does not open again yet.
    Broken,
    Closed,
}

impl Handle {
    fn get(&self) -> Result<&Database, Fault> {
        match self {
            Self::Open(db) => Ok(db),
            Self::Broken => Err(Fault::broken()),
            Self::Closed => Err(Fault::closed()),
        }
    }
}

/// The handle; clones are the same database.
#[derive(Clone)]
pub(crate) struct Db {
    inner: Arc<RwLock<Handle>>,
    backend: Arc<RwLock<SharedBackend>>,
    path: Option<Arc<Path>>,
    cache_bytes: usize,
}

impl Db {
    /// Opens or creates the database. A file larger than `compact_beyond` bytes gives back
    /// the space that it does not use.
    pub(crate) fn open(source: Source, cache_bytes: usize, compact_beyond: u64) -> Result<Self, Fault> {
        let path = match &source {
            Source::File(path) | Source::Unsynced(path) => Some(Arc::from(path.as_path())),
            Source::Backend(_) => None,
        };
        let (backend, staged) = source.open().map_err(redb::StorageError::Io)?;
        let mut db = open_database(&backend, cache_bytes)?;
        if let Some(staged) = staged {
            staged.finish().map_err(redb::StorageError::Io)?;
        }
        if backend.len().is_ok_and(|bytes| bytes > compact_beyond) {
            db.compact()?;
        }
        let inner = Arc::new(RwLock::new(Handle::Open(Box::new(db))));
        Ok(Self { inner, backend: Arc::new(RwLock::new(backend)), path, cache_bytes })
    }

    /// Begins a read of the state as of now.
    pub(crate) fn read(&self) -> Result<ReadTransaction, Fault> {
        Ok(self.inner.read().get()?.begin_read()?)
    }

    /// Begins a write; there is one at a time.
    pub(crate) fn write(&self) -> Result<WriteTransaction, Fault> {
        Ok(self.inner.read().get()?.begin_write()?)
    }

    /// After a failure: goes back to what was last committed for good. Reads that began
    /// before fail from now on.
    pub(crate) fn reopen(&self) -> Result<(), Fault> {
        let mut handle = self.inner.write();
        if matches!(*handle, Handle::Closed) {
            return Err(Fault::closed());
        }
        // The old handle's lock on the file has to go first.
        *handle = Handle::Broken;
        *handle = Handle::Open(Box::new(open_database(&self.backend.read(), self.cache_bytes)?));
        Ok(())
    }

    /// Lets another database take this one's place, which is given back still open. One that
    /// is closed stays so.
    pub(crate) fn replace(&self, other: &Self) -> Option<Database> {
        let new = std::mem::replace(&mut *other.inner.write(), Handle::Closed);
        let mut handle = self.inner.write();
        if matches!(*handle, Handle::Closed) {
            return None;
        }
        // What a failure goes back to is the new one, too.
        let backend = other.backend.read().clone();
        let retry = self.backend.read().retry.read().clone();
        *backend.retry.write() = retry;
        *self.backend.write() = backend;
        match std::mem::replace(&mut *handle, new) {
            Handle::Open(old) => Some(*old),
            Handle::Broken | Handle::Closed => None,
        }
    }

    /// Where its bytes are.
    pub(crate) fn backend(&self) -> SharedBackend {
        self.backend.read().clone()
    }

    /// Closes the database. Transactions under way fail or end by themselves.
    pub(crate) fn close(&self) {
        *self.inner.write() = Handle::Closed;
    }

    /// Where it is, if it is a file.
    pub(crate) fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Bytes of disk that the file takes, or the size of whatever is in its place.
    pub(crate) fn bytes(&self) -> u64 {
        match &self.path {
            // The file is longer than what is allocated: it grows by doubling, and sparsely.
            Some(path) => path.metadata().map_or(0, |file| file.blocks() * 512),
            None => self.backend.read().len().unwrap_or(0),
        }
    }
}

fn open_database(backend: &SharedBackend, cache_bytes: usize) -> Result<Database, Fault> {
    Ok(Builder::new().set_cache_size(cache_bytes).create_with_backend(backend.clone())?)
}

/// Runs what touches files: in the caller if it is `inline`, where nothing may leave the
/// caller's thread, else where blocking does no harm.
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
    use super::*;

    /// Storage that forgets what was not synced when a sync fails, as systems do.
    #[derive(Debug, Clone, Default)]
    struct Forgetful(Arc<Disk>);

    #[derive(Debug, Default)]
    struct Disk {
        /// What reads see, and what is on the disk.
        seen: Mutex<(Vec<u8>, Vec<u8>)>,
        dirty: Mutex<Vec<Range<usize>>>,
        fail: Mutex<bool>,
    }

    impl StorageBackend for Forgetful {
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
    fn a_sync_that_succeeds_after_one_that_failed_has_everything() {
        const TABLE: redb::TableDefinition<u64, &[u8]> = redb::TableDefinition::new("t");
        let storage = Forgetful::default();
        let db = Db::open(Source::Backend(Box::new(storage.clone())), 1 << 20, u64::MAX).unwrap();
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
            assert!(write(n).is_err(), "it is broken");
            *storage.0.fail.lock() = false;
            db.reopen().unwrap();
            write(n).unwrap();
        }
        // The power goes: only what is on the disk is left.
        let disk = storage.0.seen.lock().1.clone();
        let left = Disk { seen: Mutex::new((disk.clone(), disk)), ..Disk::default() };
        let left = Source::Backend(Box::new(Forgetful(Arc::new(left))));
        let db = Db::open(left, 1 << 20, u64::MAX).unwrap();
        let txn = db.read().unwrap();
        let table = txn.open_table(TABLE).unwrap();
        for n in 0..20 {
            assert_eq!(table.get(n).unwrap().unwrap().value(), [n as u8; 5_000]);
        }
    }
}

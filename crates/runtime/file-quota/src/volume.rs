//! The quota of a directory or file on the host, and the operations that change its usage.
//!
//! Usage is measured at the first change, and counted from then on. Writes hold a shared lock. Measurements, and
//! changes that can release space, hold it exclusively, so that nothing is released twice. Where concurrent writes
//! make the count uncertain, it is too high.
//!
//! Other processes can change the directory too. So before an operation is rejected, the limit is read again, and the
//! directory is measured again unless that was done recently.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::Read as _;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use coracle_file_broker::{self as broker, Direction, Location, Open};
use coracle_util::disk_usage::{ENTRY_BYTES, size_of};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use rustix::fs::{SeekFrom, Stat, fstat, seek};
use rustix::io::{Errno, Result};
use serde::{Deserialize, Serialize};

use crate::Quota;

/// The shortest time between two measurements.
const MEASUREMENT_PERIOD: Duration = Duration::from_secs(60);

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// The most that is read of a capacity file.
const CAPACITY_FILE_BYTES_MAX: u64 = 32;

/// The quotas that are in use in this process, by their roots.
static VOLUMES: Mutex<BTreeMap<PathBuf, Weak<Volume>>> = Mutex::new(BTreeMap::new());

/// Which files share a limit, and what the limit is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VolumeLimit {
    /// The canonical host path of the directory or file.
    pub root: PathBuf,
    /// A fixed limit, in bytes.
    #[serde(default)]
    pub bytes: Option<u64>,
    /// The canonical host path of a file whose first line is the limit in bytes, which can be raised at any time. There
    /// is no limit while the file is missing.
    #[serde(default)]
    pub capacity_file: Option<PathBuf>,
    /// Whether the files count against their pod's ephemeral storage limit.
    #[serde(default)]
    pub ephemeral: bool,
    /// For a claim, the bytes in all of its namespace's claims on the node. It can be zero while the disk has so much
    /// free space that they do not affect the namespace's share.
    #[serde(default)]
    pub namespace_bytes: Option<u64>,
}

/// Changes files within a [`VolumeLimit`]. Every method blocks, and fails with `ENOSPC` if the change does not fit.
/// Clones are the same quota. The default performs the operations without counting them.
#[derive(Debug, Clone, Default)]
pub struct VolumeQuota(Option<Arc<Volume>>);

#[derive(Debug)]
struct Volume {
    limit: VolumeLimit,
    quota: Quota,
    measured_at: RwLock<Option<Instant>>,
    /// The result of the first measurement.
    initial_bytes: OnceLock<u64>,
    open: Mutex<HashMap<Inode, Handles>>,
}

/// Device and inode number.
type Inode = (i128, i128);

#[derive(Debug, Default)]
struct Handles {
    count: usize,
    /// Whether the file has lost a name since it was opened, so that a measurement could miss it.
    is_unlinked: bool,
}

/// Keeps a file counted, even without a name, until this is dropped.
#[derive(Debug)]
pub struct OpenInode {
    quota: VolumeQuota,
    file: Arc<File>,
    inode: Inode,
}

impl VolumeQuota {
    /// Returns the quota that all users of `limit.root` in this process share. A new one counts against `parent`.
    #[must_use]
    pub fn shared(limit: VolumeLimit, parent: &Quota) -> Self {
        if let Some(bytes) = limit.namespace_bytes {
            parent.set_stored(bytes);
        }
        let mut volumes = VOLUMES.lock();
        if let Some(volume) = volumes.get(&limit.root).and_then(Weak::upgrade) {
            return Self(Some(volume));
        }
        let volume = Arc::new(Volume {
            quota: parent.child(limit.bytes),
            limit,
            measured_at: RwLock::default(),
            initial_bytes: OnceLock::new(),
            open: Mutex::default(),
        });
        volumes.insert(volume.limit.root.clone(), Arc::downgrade(&volume));
        Self(Some(volume))
    }

    /// Whether both are the same quota.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }

    /// Whether the files have been measured, which precedes their first change.
    #[must_use]
    pub fn is_measured(&self) -> bool {
        self.0.as_ref().is_none_or(|volume| volume.measured_at.read().is_some())
    }

    /// Returns the counter with its current limit, unless nothing is counted.
    pub fn current(&self) -> Result<Option<&Quota>> {
        let Some(volume) = &self.0 else { return Ok(None) };
        drop(volume.lock_shared()?);
        volume.read_limit()?;
        Ok(Some(&volume.quota))
    }

    /// Opens a file with `open`.
    pub fn open(&self, open: impl FnOnce() -> Result<File>) -> Result<OpenInode> {
        // The file must not be removed before it is registered.
        let _shared = self.0.as_ref().map(|volume| volume.measured_at.read());
        self.register(open()?)
    }

    fn register(&self, file: File) -> Result<OpenInode> {
        let mut inode = Inode::default();
        if let Some(volume) = &self.0 {
            inode = inode_of(&fstat(&file)?);
            volume.open.lock().entry(inode).or_default().count += 1;
        }
        Ok(OpenInode { quota: self.clone(), file: Arc::new(file), inode })
    }

    /// Writes `length` bytes at `offset`, or at the end. `write` gets the number of bytes to write. As on a full disk,
    /// a write that does not fit is performed in part, and then fails. The file's position is unspecified afterward.
    pub fn write(
        &self,
        file: BorrowedFd<'_>,
        offset: Option<u64>,
        length: usize,
        write: &mut dyn FnMut(usize) -> Result<()>,
    ) -> Result<()> {
        let Some(volume) = self.0.as_ref().filter(|_| length > 0) else { return write(length) };
        let growth_of = |size: u64| offset.unwrap_or(size).saturating_add(length as u64).saturating_sub(size);
        let mut shared = volume.lock_shared()?;
        // After `fstat`, recent Linux kernels update the file's timestamps on the next write, which slows that down.
        let current_size = || seek(file, SeekFrom::End(0));
        let mut size = current_size()?;
        if growth_of(size) > volume.quota.available() {
            drop(shared);
            shared = RwLockWriteGuard::downgrade(volume.lock_for(growth_of(size))?);
            size = current_size()?;
        }
        let _shared = shared;

        let growth = growth_of(size);
        if let Err(error) = volume.quota.check_disk(file, length as u64)
            && (growth > 0 || has_holes(&fstat(file)?))
        {
            return Err(error);
        }
        let charged = volume.quota.charge_up_to(growth);
        let fitting = length.saturating_sub(usize::try_from(growth - charged).unwrap_or(usize::MAX));
        let written = write(fitting);
        if written.is_ok() && fitting == length {
            return Ok(());
        }

        let grown = current_size()?.saturating_sub(size);
        volume.quota.release(charged.saturating_sub(grown));
        written.and(Err(Errno::NOSPC))
    }

    /// Truncates or extends a file. Holes count in full.
    pub fn set_size(&self, file: BorrowedFd<'_>, bytes: u64) -> Result<()> {
        let resize = || rustix::io::retry_on_intr(|| rustix::fs::ftruncate(file, bytes));
        let Some(volume) = &self.0 else { return resize() };
        let _exclusive = volume.lock_for(bytes.saturating_sub(size_of(&fstat(file)?)))?;
        let before = size_of(&fstat(file)?);
        let growth = bytes.saturating_sub(before);
        volume.quota.check_disk(file, growth)?;
        volume.quota.charge(growth)?;
        let resized = resize();
        volume.quota.release(if resized.is_ok() { before.saturating_sub(bytes) } else { growth });
        resized
    }

    /// Creates a file that must not exist.
    pub fn create_file(&self, directory: &File, name: &str, mode: u32) -> Result<File> {
        self.add_entry(directory, 0, || broker::open(Location::entry(directory, name), Open::Create(mode)))
    }

    /// Like [`Self::create_file`], for a file that others can remove while it is open.
    pub fn create_and_open(&self, directory: &File, name: &str, mode: u32) -> Result<OpenInode> {
        let create = || broker::open(Location::entry(directory, name), Open::Create(mode));
        self.add_entry(directory, 0, || self.register(create()?))
    }

    /// Creates a directory.
    pub fn create_directory(&self, directory: &File, name: &str, mode: u32) -> Result<()> {
        let entry = Location::entry(directory, name);
        self.add_entry(directory, 0, || {
            broker::create_directory(entry, mode)?;
            // The size of an empty directory depends on the file system.
            if let Some(volume) = &self.0
                && let Ok(Some((_, stat))) = inspect(entry)
            {
                volume.quota.adjust(0, size_of(&stat));
            }
            Ok(())
        })
    }

    /// Creates a symlink to `target`.
    pub fn symlink(&self, target: &str, directory: &File, name: &str) -> Result<()> {
        self.add_entry(directory, target.len() as u64, || {
            broker::symlink(target, Location::entry(directory, name))
        })
    }

    /// Creates a hard link to a file of the same volume.
    pub fn hard_link(&self, from: Location<'_>, directory: &File, name: &str) -> Result<()> {
        self.add_entry(directory, 0, || broker::hard_link(from, Location::entry(directory, name)))
    }

    /// Counts an empty file that the caller is about to create in `directory` by other means.
    pub fn expect_file(&self, directory: &File) -> Result<()> {
        self.add_entry(directory, 0, || Ok(()))
    }

    fn add_entry<T>(&self, directory: &File, size: u64, create: impl FnOnce() -> Result<T>) -> Result<T> {
        let Some(volume) = &self.0 else { return create() };
        let bytes = ENTRY_BYTES + size;
        let _exclusive = volume.lock_for(bytes)?;
        let _size = volume.track_size(directory)?;
        volume.quota.check_disk(directory.as_fd(), bytes)?;
        volume.quota.charge(bytes)?;
        create().inspect_err(|_| volume.quota.release(bytes))
    }

    /// Removes an entry that is not a directory.
    pub fn remove_file(&self, directory: &File, name: &std::ffi::OsStr) -> Result<()> {
        self.remove(directory, Location::entry(directory, name), broker::remove_file)
    }

    /// Removes an empty directory.
    pub fn remove_directory(&self, directory: &File, name: &str) -> Result<()> {
        self.remove(directory, Location::entry(directory, name), broker::remove_directory)
    }

    fn remove(
        &self,
        directory: &File,
        entry: Location<'_>,
        remove: fn(Location<'_>) -> Result<()>,
    ) -> Result<()> {
        let Some(volume) = &self.0 else { return remove(entry) };
        let _exclusive = volume.lock_for(0)?;
        let _size = volume.track_size(directory)?;
        volume.unlink(entry, &|| remove(entry))
    }

    /// Renames an entry within the volume, replacing any existing one.
    pub fn rename(&self, from: &File, name: &str, to: &File, new_name: &str) -> Result<()> {
        let target = Location::entry(to, new_name);
        let rename = || broker::rename(Location::entry(from, name), target);
        let Some(volume) = &self.0 else { return rename() };
        let _exclusive = volume.lock_for(0)?;
        let source_size = volume.track_size(from)?;
        let is_move = source_size.inode != inode_of(&fstat(to)?);
        // Some file systems never shrink a directory, so moving entries around could grow a volume without end.
        if is_move && volume.quota.is_exceeded() {
            return Err(Errno::NOSPC);
        }
        let _target_size = is_move.then(|| volume.track_size(to)).transpose()?;
        volume.unlink(target, &rename)
    }
}

impl Volume {
    fn lock_shared(&self) -> Result<RwLockReadGuard<'_, Option<Instant>>> {
        let shared = self.measured_at.read();
        if shared.is_some() {
            return Ok(shared);
        }
        drop(shared);
        self.lock_for(0).map(RwLockWriteGuard::downgrade)
    }

    /// Takes the exclusive lock, and updates the limit and the usage if they are unknown or `bytes` do not fit.
    fn lock_for(&self, bytes: u64) -> Result<RwLockWriteGuard<'_, Option<Instant>>> {
        let mut measured_at = self.measured_at.write();
        if measured_at.is_some() && bytes <= self.quota.available() {
            return Ok(measured_at);
        }
        self.read_limit()?;
        let has_unlinked = self.open.lock().values().any(|handles| handles.is_unlinked);
        if measured_at.is_none_or(|at| at.elapsed() >= MEASUREMENT_PERIOD && !has_unlinked) {
            let bytes = broker::measure(&self.limit.root)?;
            self.quota.adjust(self.quota.used(), bytes);
            self.initial_bytes.get_or_init(|| bytes);
            *measured_at = Some(Instant::now());
        }
        Ok(measured_at)
    }

    fn read_limit(&self) -> Result<()> {
        let Some(path) = &self.limit.capacity_file else { return Ok(()) };
        let file = match broker::open(Location::Canonical(path), Open::File(Direction::Read)) {
            Err(Errno::NOENT) => return Ok(()),
            opened => opened?,
        };
        let mut text = String::new();
        file.take(CAPACITY_FILE_BYTES_MAX).read_to_string(&mut text).map_err(|_| Errno::IO)?;
        let first_line = text.lines().next().unwrap_or_default();
        self.quota.set_limit(Some(first_line.parse().map_err(|_| Errno::IO)?));
        Ok(())
    }

    fn track_size<'a>(&'a self, directory: &'a File) -> Result<TrackedDirectory<'a>> {
        let stat = fstat(directory)?;
        Ok(TrackedDirectory { quota: &self.quota, directory, inode: inode_of(&stat), size: size_of(&stat) })
    }

    /// Runs an operation that removes or replaces `entry`, and releases what that frees.
    fn unlink(&self, entry: Location<'_>, operation: &dyn Fn() -> Result<()>) -> Result<()> {
        let Some((file, before)) = inspect(entry)? else { return operation() };
        operation()?;
        // Renaming a file to one of its own names removes nothing.
        let Some(after) = fstat(&file).ok().filter(|after| after.st_nlink < before.st_nlink) else {
            return Ok(());
        };
        self.quota.release(ENTRY_BYTES);
        match self.open.lock().get_mut(&inode_of(&before)) {
            Some(handles) => handles.is_unlinked = true,
            None if after.st_nlink == 0 => self.quota.release(size_of(&before)),
            None => {}
        }
        Ok(())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // A claim's files outlive its pods. The namespace's size includes those from before the mount.
        if let Some(namespace_bytes) = self.limit.namespace_bytes {
            let included = self.initial_bytes.get().map_or(0, |bytes| namespace_bytes.min(*bytes));
            self.quota.keep_stored(self.quota.used().saturating_sub(included));
        }
        let mut volumes = VOLUMES.lock();
        // A new quota may have replaced this one already.
        if volumes.get(&self.limit.root).is_some_and(|volume| volume.strong_count() == 0) {
            volumes.remove(&self.limit.root);
        }
    }
}

/// Counts the change in a directory's own size when it is dropped.
struct TrackedDirectory<'a> {
    quota: &'a Quota,
    directory: &'a File,
    inode: Inode,
    size: u64,
}

impl Drop for TrackedDirectory<'_> {
    fn drop(&mut self) {
        if let Ok(stat) = fstat(self.directory) {
            self.quota.adjust(self.size, size_of(&stat));
        }
    }
}

impl OpenInode {
    /// The open file. It must be changed only through [`Self::quota`].
    #[must_use]
    pub fn file(&self) -> &Arc<File> {
        &self.file
    }

    /// The quota that the file counts against.
    #[must_use]
    pub fn quota(&self) -> &VolumeQuota {
        &self.quota
    }
}

/// Wraps a file that has no quota.
impl From<File> for OpenInode {
    fn from(file: File) -> Self {
        Self { quota: VolumeQuota::default(), file: Arc::new(file), inode: Inode::default() }
    }
}

impl Drop for OpenInode {
    fn drop(&mut self) {
        let Some(volume) = &self.quota.0 else { return };
        let mut open = volume.open.lock();
        let Some(handles) = open.get_mut(&self.inode) else { return };
        handles.count -= 1;
        if handles.count > 0 {
            return;
        }
        if handles.is_unlinked
            && let Ok(stat) = fstat(&*self.file)
            && stat.st_nlink == 0
        {
            volume.quota.release(size_of(&stat));
        }
        open.remove(&self.inode);
    }
}

fn inspect(entry: Location<'_>) -> Result<Option<(File, Stat)>> {
    let file = match broker::open(entry, Open::Inspect) {
        Err(Errno::NOENT) => return Ok(None),
        opened => opened?,
    };
    let stat = fstat(&file)?;
    Ok(Some((file, stat)))
}

/// Whether overwriting a part of the file can take more disk space.
fn has_holes(stat: &Stat) -> bool {
    (stat.st_blocks as u64).saturating_mul(BLOCK_BYTES) < size_of(stat)
}

/// The types of both numbers differ between systems.
fn inode_of(stat: &Stat) -> Inode {
    (stat.st_dev.into(), stat.st_ino.into())
}

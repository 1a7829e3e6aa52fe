//! Takes consistent copies of the SQLite databases in a volume, for its archive. All functions block.
//!
//! The runtime copies the databases that it manages, and the kubelet never interprets one. The files of a guest that
//! embeds SQLite must not reach native SQLite, so they are copied as they are, with their journals. SQLite recovers such a
//! copy as it does after a crash. A lock pauses the guest's transactions, but not every guest takes or releases it, so
//! the copy is also checked for changes.
//!
//! Copies are stored outside the volume, and are unlinked before they are read.

use std::fs::{self, File};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use coracle_cri::DATABASE_DIRECTORY;
use coracle_file_broker::DatabaseLock;
use coracle_util::disk_reserve::Unreserved;
use coracle_util::fs::remove_tree;
use coracle_util::no_follow;
use flate2::CrcReader;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, openat, statat};
use rustix::io::Errno;

/// The directory of the copies, in the kubelet's state directory.
const COPIES_DIR: &str = "database-copies";
/// The start of every SQLite database.
const MAGIC: &[u8; 16] = b"SQLite format 3\0";
/// The suffixes of the files that hold a database's content.
const PARTS: [&str; 3] = ["", "-journal", "-wal"];
/// How long to try to copy an embedded database between two writes. Saving then fails.
const QUIET_TIMEOUT: Duration = Duration::from_secs(30);
/// How long each attempt waits for a transaction to finish. It then copies the database without the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// Tenths of the free disk that a copy may take.
const FREE_TENTHS_MAX: u64 = 9;

/// Has the runtime copy the database at a path in the volume to a host path. Returns `false` if it cannot be read as
/// a database, so that its files must be saved unchanged.
pub(crate) type BackUp<'a> = &'a dyn Fn(&Path, &Path) -> io::Result<bool>;

/// Copies the databases of one volume.
pub(crate) struct Databases<'a> {
    pub(crate) state_dir: &'a Path,
    pub(crate) back_up: BackUp<'a>,
}

/// Files to archive, with their names.
type Copies = Vec<(String, File)>;

/// A temporary directory.
struct Scratch(PathBuf);

/// Removes the copies that a crash has left.
pub(crate) fn remove_leftovers(state_dir: &Path) {
    drop(Scratch(state_dir.join(COPIES_DIR)));
}

impl Databases<'_> {
    /// Returns what to archive instead of the entry at `path`, or `None` if it does not belong to a database.
    pub(super) fn substitute(&self, parent: &File, path: &Path) -> io::Result<Option<Copies>> {
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else { return Ok(None) };
        let is_managed = path.parent().is_some_and(|directory| directory.ends_with(DATABASE_DIRECTORY));
        let is_database = if is_managed { name.ends_with(".sqlite") } else { is_embedded(parent, name)? };
        if !is_database {
            // For a managed database, these are its journals and the copies taken before migrations.
            let is_omitted = if is_managed { name.contains(".sqlite-") } else { is_auxiliary(parent, name)? };
            return Ok(is_omitted.then(Vec::new));
        }
        let Some(stat) = stat_file(parent, name)? else { return Ok(None) };
        let bytes = u64::try_from(stat.st_size).unwrap_or(0);
        if is_managed && let Some(copy) = self.copy_managed(path, bytes)? {
            return Ok(Some(vec![(name.to_owned(), copy)]));
        }
        self.copy_unchanged(parent, name).map(Some)
    }

    fn copy_managed(&self, path: &Path, bytes: u64) -> io::Result<Option<File>> {
        let scratch = Scratch::new(self.state_dir)?;
        scratch.check_space(bytes)?;
        if !(self.back_up)(path, &scratch.0.join("copy"))? {
            return Ok(None);
        }
        let copy = open_file(&File::open(&scratch.0)?, "copy")?;
        copy.map(Some).ok_or_else(|| io::Error::other("the runtime did not create a copy"))
    }

    /// Copies a database and its journals. Pauses transactions only if the first attempt meets a write.
    fn copy_unchanged(&self, parent: &File, name: &str) -> io::Result<Copies> {
        let names = PARTS.map(|suffix| format!("{name}{suffix}"));
        if let Some(copies) = self.try_copy(parent, &names)? {
            return Ok(copies);
        }
        let give_up = Instant::now() + QUIET_TIMEOUT;
        let lock = open_file(parent, name)?.map(|file| DatabaseLock::new(Arc::new(file), false));
        while Instant::now() < give_up {
            if let Some(lock) = &lock
                && let Err(error) = pause_transactions(lock)
            {
                tracing::debug!(name, %error, "failed to lock a database");
            }
            if let Some(copies) = self.try_copy(parent, &names)? {
                return Ok(copies);
            }
            std::thread::sleep(RETRY_DELAY);
        }
        Err(io::Error::other("the SQLite database changes too often to be copied while its workload runs"))
    }

    /// Reads files twice. If nothing differs, they all had that content between the passes.
    fn try_copy(&self, parent: &File, names: &[String]) -> io::Result<Option<Copies>> {
        let scratch = Scratch::new(self.state_dir)?;
        let mut copies = Vec::new();
        let mut first = Vec::new();
        let mut second = Vec::new();
        // A guest could make a file huge between the passes.
        let mut bytes_max = 0;
        for name in names {
            let Some(file) = open_file(parent, name)? else { continue };
            let metadata = file.metadata()?;
            let mut copy = File::create_new(scratch.0.join(name))?;
            scratch.check_space(metadata.len())?;
            first.push((name, fingerprint(&file, metadata.len(), &mut copy)?));
            bytes_max = metadata.len().max(bytes_max);
            copy.set_modified(metadata.modified()?)?;
            copies.push((name.clone(), File::open(scratch.0.join(name))?));
            copy.set_permissions(metadata.permissions())?;
        }
        for name in names {
            let Some(file) = open_file(parent, name)? else { continue };
            second.push((name, fingerprint(&file, bytes_max + 1, &mut io::sink())?));
        }
        Ok((first == second).then_some(copies))
    }
}

impl Scratch {
    fn new(state_dir: &Path) -> io::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let root = state_dir.join(COPIES_DIR);
        fs::create_dir_all(&root)?;
        let path = root.canonicalize()?.join(NEXT.fetch_add(1, Ordering::Relaxed).to_string());
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self(path))
    }

    /// Fails rather than fill the disk, which would fail the writes of applications.
    fn check_space(&self, bytes: u64) -> io::Result<()> {
        if bytes > Unreserved::at(&self.0)?.bytes / 10 * FREE_TENTHS_MAX {
            return Err(Errno::NOSPC.into());
        }
        Ok(())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = remove_tree(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.0.display(), %error, "failed to remove temporary database copies");
        }
    }
}

/// Prevents new transactions, and waits for the current one for up to [`LOCK_TIMEOUT`].
fn pause_transactions(lock: &DatabaseLock) -> io::Result<()> {
    let give_up = Instant::now() + LOCK_TIMEOUT;
    while Instant::now() < give_up {
        if lock.try_lock_gate()? && lock.try_lock_data()? {
            break;
        }
        std::thread::sleep(RETRY_DELAY);
    }
    Ok(())
}

/// Copies a file, and returns its size, change time and checksum.
fn fingerprint(file: &File, bytes_max: u64, to: &mut impl Write) -> io::Result<(u64, i64, i64, u32)> {
    let metadata = file.metadata()?;
    let mut reader = CrcReader::new(file.take(metadata.len().min(bytes_max)));
    let bytes = io::copy(&mut reader, to)?;
    Ok((bytes, metadata.ctime(), metadata.ctime_nsec(), reader.crc().sum()))
}

fn is_embedded(parent: &File, name: &str) -> io::Result<bool> {
    let Some(file) = open_file(parent, name)? else { return Ok(false) };
    let mut start = [0; MAGIC.len()];
    Ok(file.read_at(&mut start, 0)? == start.len() && start == *MAGIC)
}

/// Whether an entry is a journal, the index or the lock of an embedded database.
fn is_auxiliary(parent: &File, name: &str) -> io::Result<bool> {
    // Some guests lock with an empty directory. Restoring it would lock the database forever.
    if let Some(database) = name.strip_suffix(".lock") {
        let entries = openat(parent, name, no_follow::DIRECTORY, Mode::empty()).and_then(Dir::new);
        return Ok(
            entries.is_ok_and(|mut entries| entries.nth(2).is_none()) && is_embedded(parent, database)?
        );
    }
    match name.rsplit_once('-') {
        Some((database, "journal" | "wal" | "shm")) => {
            Ok(stat_file(parent, name)?.is_some() && is_embedded(parent, database)?)
        }
        _ => Ok(false),
    }
}

/// Describes an entry if it is a regular file. Opening and closing a database would release this process's locks.
fn stat_file(parent: &File, name: &str) -> io::Result<Option<Stat>> {
    match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) => Ok((FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile).then_some(stat)),
        Err(Errno::NOENT | Errno::NAMETOOLONG) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Opens an entry if it is a regular file.
fn open_file(parent: &File, name: &str) -> io::Result<Option<File>> {
    if stat_file(parent, name)?.is_none() {
        return Ok(None);
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    match openat(parent, name, flags, Mode::empty()) {
        Err(Errno::NOENT) => Ok(None),
        opened => Ok(Some(opened?.into())),
    }
}

//! Writes that survive power loss. Every fsync in Coracle goes through this module.
//!
//! | function | after a power loss | cost for the caller |
//! |---|---|---|
//! | [`write()`], [`write_with`], [`create_new`] | the new content; the old one if the call had not returned | two fsyncs |
//! | [`write_later`] | the old or the new content | none |
//! | [`sync_later`] | anything for about a second, so readers must verify the file | none |
//!
//! Nothing is synced inside a directory that is marked as [`Ephemeral`]. [`simulation`] lets
//! tests discard whatever was not synced.

mod deferred;
mod ephemeral;
pub mod simulation;

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

pub use deferred::{cancel_writes, flush, sync_later, write_later};
pub use ephemeral::Ephemeral;
use rustix::fs::{FlockOperation, OFlags, flock};

/// The mode of files that only their owner may access.
pub const PRIVATE: u32 = 0o600;

/// Atomically and durably replaces `path` with `contents`, mode 0600.
///
/// # Errors
/// As [`write_with`].
pub fn write(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    write_with(path, PRIVATE, |file| file.write_all(contents.as_ref()))
}

/// Atomically and durably replaces `path` with what `fill` writes to `<path>.tmp`. Concurrent writers, also
/// in other processes, take turns.
///
/// # Errors
/// The error of `fill` or of the file system. The file then has its old content, or the new content if only
/// the final sync failed.
pub fn write_with<T>(path: &Path, mode: u32, fill: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<T> {
    let mut staged = Staged::lock(path, mode)?;
    let filled = fill(&mut staged.file)?;
    staged.commit(path)?;
    Ok(filled)
}

/// Like [`write()`], but leaves an existing file unchanged and then returns `false`.
///
/// # Errors
/// As [`write_with`].
pub fn create_new(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<bool> {
    let mut staged = Staged::lock(path, PRIVATE)?;
    if path.try_exists()? {
        return Ok(false);
    }
    staged.file.write_all(contents.as_ref())?;
    staged.commit(path).map(|()| true)
}

/// Durably renames a file or directory whose content is already synced.
///
/// # Errors
/// The error of the file system.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_path(parent(to))
}

/// Durably removes a file. Succeeds if it does not exist.
///
/// # Errors
/// The error of the file system.
pub fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_path(parent(path))),
    }
}

/// Durably creates a directory and its parents with mode 0700. Syncs nothing if it exists.
///
/// # Errors
/// The error of the file system.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    missing.into_iter().try_for_each(|dir| sync_path(parent(dir)))
}

/// Syncs a file's content, or a directory's entries.
///
/// # Errors
/// The error of the file system. Directories that cannot be synced, because they are unreadable or the file
/// system lacks support, are skipped.
pub fn sync_path(path: &Path) -> io::Result<()> {
    let is_unsupported = |error: &io::Error| {
        matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) && path.is_dir()
    };
    match File::open(path).and_then(|file| sync_file(&file)) {
        Err(error) if is_unsupported(&error) => Ok(()),
        synced => synced,
    }
}

/// Syncs an open file or directory: fsync(2).
///
/// # Errors
/// The error of the file system.
pub fn sync_file(file: &File) -> io::Result<()> {
    sync(file, Scope::File)
}

/// Syncs an open file's content and length, but not its timestamps: fdatasync(2).
///
/// # Errors
/// The error of the file system.
pub fn sync_data(file: &File) -> io::Result<()> {
    sync(file, Scope::Data)
}

/// Syncs the whole file system that holds `path`, which is faster than syncing many small files.
///
/// # Errors
/// The error of the file system.
pub fn sync_file_system(path: &Path) -> io::Result<()> {
    sync(&File::open(path)?, Scope::FileSystem)
}

/// What a sync makes durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Data,
    File,
    FileSystem,
}

fn sync(file: &File, scope: Scope) -> io::Result<()> {
    if ephemeral::contains_file(file) {
        return Ok(());
    }
    if let Some(recorded) = simulation::record(file, scope) {
        return recorded;
    }
    match scope {
        Scope::Data => file.sync_data(),
        Scope::File => file.sync_all(),
        #[cfg(target_os = "linux")]
        Scope::FileSystem => Ok(rustix::fs::syncfs(file)?),
        // `sync` hands everything to the drive, and `F_FULLFSYNC` of any file empties the drive's cache.
        #[cfg(not(target_os = "linux"))]
        Scope::FileSystem => {
            rustix::fs::sync();
            file.sync_all()
        }
    }
}

/// The current path of an open file.
fn path_of(file: &File) -> io::Result<PathBuf> {
    #[cfg(target_os = "linux")]
    return fs::read_link(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file)));
    #[cfg(not(target_os = "linux"))]
    Ok(<std::ffi::OsString as std::os::unix::ffi::OsStringExt>::from_vec(
        rustix::fs::getpath(file)?.into_bytes(),
    )
    .into())
}

/// The directory that holds `path`, which is `.` for a bare file name.
#[must_use]
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The locked temporary file of a write, removed on drop unless it is committed. Its name is fixed, so
/// repeated power losses do not accumulate files.
struct Staged {
    file: File,
    /// `None` once renamed.
    path: Option<PathBuf>,
}

impl Staged {
    fn lock(target: &Path, mode: u32) -> io::Result<Self> {
        let mut path = target.as_os_str().to_owned();
        path.push(".tmp");
        let path = PathBuf::from(path);
        loop {
            // An existing file is never written: another user may have planted it, and hold it open.
            match OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(&path) {
                Ok(file) if lock_named(&file, &path)? => {
                    let staged = Self { file, path: Some(path) };
                    if staged.file.metadata()?.mode() & 0o7777 != mode {
                        staged.file.set_permissions(Permissions::from_mode(mode))?;
                    }
                    return Ok(staged);
                }
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::AlreadyExists => match remove_leftover(&path) {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    _ => {}
                },
                Err(error) => return Err(error),
            }
        }
    }

    fn commit(mut self, target: &Path) -> io::Result<()> {
        sync_file(&self.file)?;
        self.path.iter().try_for_each(|path| fs::rename(path, target))?;
        self.path = None;
        // A binary cannot be executed while it is open for writing.
        drop(self);
        sync_path(parent(target))
    }
}

/// Locks `file`, and returns whether `path` still names it: the previous holder may have renamed or removed it.
fn lock_named(file: &File, path: &Path) -> io::Result<bool> {
    flock(file, FlockOperation::LockExclusive)?;
    match fs::symlink_metadata(path) {
        Ok(named) => Ok(named.ino() == file.metadata()?.ino()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Removes what occupies a temporary file's name, after waiting for a concurrent writer to finish.
fn remove_leftover(path: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if !found.is_file() || found.uid() != rustix::process::geteuid().as_raw() {
        return fs::remove_file(path);
    }
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let removed = if lock_named(&file, path)? { fs::remove_file(path) } else { Ok(()) };
    // Closing is not enough while a forked child shares the descriptor.
    removed.and(Ok(flock(&file, FlockOperation::Unlock)?))
}

impl Drop for Staged {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // The next write removes a leftover.
            let _ = fs::remove_file(path);
        }
        // Closing is not enough while a forked child shares the descriptor.
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_write_keeps_old_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write(&path, "old").unwrap();
        let failed = write_with(&path, PRIVATE, |file| {
            file.write_all(b"new").and(Err::<(), _>(io::Error::other("x")))
        });
        assert!(failed.is_err());
        assert!(!create_new(&path, "new").unwrap());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn replaces_leftover_of_interrupted_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(dir.path().join("file.tmp"), "a longer leftover").unwrap();
        assert!(create_new(&path, "new").unwrap());
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().mode() & 0o777, PRIVATE);
    }

    #[test]
    fn concurrent_writers_never_mix_their_content() {
        let dir = crate::datadir::DataDir::temporary().unwrap();
        let path = dir.path().join("file");
        std::thread::scope(|scope| {
            for byte in 0..4_u8 {
                let path = &path;
                scope.spawn(move || {
                    for _ in 0..100 {
                        write(path, vec![byte; 1000 + usize::from(byte)]).unwrap();
                        let read = fs::read(path).unwrap();
                        assert_eq!(read, vec![read[0]; 1000 + usize::from(read[0])]);
                    }
                });
            }
        });
    }

    // Threat model: Other local users
    #[test]
    fn never_writes_to_a_planted_file() {
        let dir = tempfile::tempdir().unwrap();
        let [path, staged, loot] = ["file", "file.tmp", "loot"].map(|name| dir.path().join(name));
        fs::write(&loot, "").unwrap();
        for is_symlink in [false, true] {
            let plant = if is_symlink { std::os::unix::fs::symlink } else { fs::hard_link };
            plant(&loot, &staged).unwrap();
            write(&path, "key").unwrap();
            assert_eq!((fs::read(&path).unwrap(), fs::read(&loot).unwrap()), (b"key".to_vec(), Vec::new()));
        }
    }
}

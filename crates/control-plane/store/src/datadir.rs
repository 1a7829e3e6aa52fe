//! The data directory: private to its owner, locked while in use, and marked with a format version.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use coracle_util::durable;
use rustix::fs::{FlockOperation, flock};

/// Format of the directory that this version writes.
pub(crate) const FORMAT: u32 = 2;
/// Oldest format whose readers can read what this version writes.
const OLDEST_READER: u32 = 2;

/// File name of the Raft log.
pub(crate) const LOG_FILE: &str = "log.wal";
/// File name of the state file, which holds the keyspace.
pub(crate) const STATE_FILE: &str = "state.redb";
/// File name of the space that is held for a full disk.
pub(crate) const BALLAST_FILE: &str = "ballast";
const LOCK: &str = "LOCK";
const VERSION: &str = "VERSION";
/// Marks the directory of a member that no longer belongs to its cluster.
const REMOVED: &str = "REMOVED";

/// Read limit for the `LOCK` and `VERSION` files.
const FILE_BYTES_MAX: u64 = 4_096;

/// An error opening a store. The messages tell the user what to do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory cannot be created or written.
    #[error("datastore directory {} is not writable: {source}", path.display())]
    NotWritable {
        /// The directory or the file in it.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The directory is locked by another instance.
    #[error("the datastore in {} is in use by {holder}; stop that process, or choose another data directory", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The lock holder, as recorded in the `LOCK` file.
        holder: String,
    },
    /// The directory was written by a newer, incompatible version.
    #[error(
        "the datastore in {} has format {found} and requires support for format {oldest_reader}, but \
         this version supports up to {FORMAT}; use a newer version",
        path.display()
    )]
    TooNew {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// Oldest format whose readers can read it.
        oldest_reader: u32,
    },
    /// The directory was written in an older format, which this version cannot read.
    #[error(
        "the datastore in {} has format {found}, but this version requires format {FORMAT}; use the version \
         that created it, or choose another data directory",
        path.display()
    )]
    TooOld {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// The directory's contents are corrupt.
    #[error("{} is corrupt: {reason}", path.display())]
    Corrupt {
        /// The directory or the file in it.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// The member was removed, or its cluster was replaced by a reset or a restore.
    #[error("the datastore in {} belongs to a server that was removed from its cluster", path.display())]
    Removed {
        /// The directory.
        path: PathBuf,
    },
    /// Raft failed to start.
    #[error("failed to start the datastore: {0}")]
    Raft(String),
}

/// A locked data directory. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct DataDir {
    lock: File,
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // Closing the file is not enough while a child process that has not called `exec` yet shares it.
        let _ = flock(&self.lock, FlockOperation::Unlock);
    }
}

impl DataDir {
    /// Creates the directory if needed (mode 0700), locks it, and checks or writes its `VERSION`.
    pub(crate) fn open(path: &Path) -> Result<Self, OpenError> {
        durable::create_dir_all(path).map_err(|e| not_writable(path, e))?;
        // Check before `LOCK` is written, and again once no other process can change the format.
        check_readable(path)?;
        let lock = lock(path)?;
        match read(&path.join(VERSION))? {
            None => write_version(path)?,
            Some(text) => check_version(path, &text)?,
        }
        Ok(Self { lock })
    }
}

/// Checks that this version can read the directory, without changing it.
pub(crate) fn check_readable(dir: &Path) -> Result<(), OpenError> {
    read(&dir.join(VERSION))?.map_or(Ok(()), |text| check_version(dir, &text))
}

/// Records that the member must never serve again, not even with a quorum of other former members.
pub(crate) fn mark_removed(dir: &Path) -> io::Result<()> {
    durable::write(&dir.join(REMOVED), "")
}

/// Fails if the directory was [marked](mark_removed).
pub(crate) fn check_not_removed(dir: &Path) -> Result<(), OpenError> {
    match dir.join(REMOVED).try_exists().map_err(|e| not_writable(dir, e))? {
        true => Err(OpenError::Removed { path: dir.to_owned() }),
        false => Ok(()),
    }
}

/// Undoes [`mark_removed`].
pub(crate) fn clear_removed(dir: &Path) -> Result<(), OpenError> {
    durable::remove_file(&dir.join(REMOVED)).map_err(|e| not_writable(dir, e))
}

fn not_writable(path: &Path, source: io::Error) -> OpenError {
    OpenError::NotWritable { path: path.to_owned(), source }
}

fn read(path: &Path) -> Result<Option<String>, OpenError> {
    let mut text = String::new();
    match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text)) {
        Ok(_) => Ok(Some(text)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) if e.kind() == io::ErrorKind::InvalidData => {
            Err(OpenError::Corrupt { path: path.to_owned(), reason: "invalid UTF-8".into() })
        }
        Err(e) => Err(not_writable(path, e)),
    }
}

fn lock(dir: &Path) -> Result<File, OpenError> {
    let path = dir.join(LOCK);
    let open = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
    let mut file = open.map_err(|e| not_writable(&path, e))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let holder = read(&path)?.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
            let holder = holder.unwrap_or_else(|| "another process".into());
            return Err(OpenError::Locked { path: dir.to_owned(), holder });
        }
        Err(e) => return Err(not_writable(&path, e.into())),
    }
    // The PID is only for error messages; `flock` does the locking.
    let write = file.set_len(0).and_then(|()| writeln!(file, "process {}", std::process::id()));
    write.map_err(|e| not_writable(&path, e))?;
    Ok(file)
}

fn write_version(dir: &Path) -> Result<(), OpenError> {
    let path = dir.join(VERSION);
    // This syncs the directory, and so also the entries of files created earlier.
    durable::write(&path, format!("format {FORMAT}\noldest-reader {OLDEST_READER}\n"))
        .map_err(|e| not_writable(&path, e))
}

/// Fails if this version cannot read the directory.
fn check_version(dir: &Path, text: &str) -> Result<(), OpenError> {
    let field =
        |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u32>().ok());
    let (Some(found), Some(oldest_reader)) = (field("format "), field("oldest-reader ")) else {
        let reason = "expected the lines \"format N\" and \"oldest-reader N\"".into();
        return Err(OpenError::Corrupt { path: dir.join(VERSION), reason });
    };
    if oldest_reader > found {
        let reason = "oldest-reader is greater than format".into();
        return Err(OpenError::Corrupt { path: dir.join(VERSION), reason });
    }
    if oldest_reader > FORMAT {
        return Err(OpenError::TooNew { path: dir.to_owned(), found, oldest_reader });
    }
    if found < FORMAT {
        return Err(OpenError::TooOld { path: dir.to_owned(), found });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn scratch() -> tempfile::TempDir {
        tempfile::tempdir().unwrap()
    }

    #[test]
    fn is_private_locked_and_versioned() {
        let scratch = scratch();
        let dir = scratch.path().join("a/b");
        let held = DataDir::open(&dir).unwrap();
        assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(fs::read_to_string(dir.join(VERSION)).unwrap(), "format 2\noldest-reader 2\n");
        let error = DataDir::open(&dir).unwrap_err();
        assert!(
            matches!(&error, OpenError::Locked { holder, .. } if *holder == format!("process {}", std::process::id()))
        );
        assert!(error.to_string().contains("in use by process"), "{error}");
        drop(held);
        DataDir::open(&dir).unwrap();
    }

    #[test]
    fn rejects_newer_format_unless_marked_compatible() {
        let scratch = scratch();
        let check = |text: &str| {
            fs::write(scratch.path().join(VERSION), text).unwrap();
            DataDir::open(scratch.path()).map(drop)
        };
        assert!(matches!(
            check("format 5\noldest-reader 4\n"),
            Err(OpenError::TooNew { found: 5, oldest_reader: 4, .. })
        ));
        assert!(check("format 4\noldest-reader 1\n").is_ok());
        assert_eq!(fs::read_to_string(scratch.path().join(VERSION)).unwrap(), "format 4\noldest-reader 1\n");
        assert!(matches!(check("what\n"), Err(OpenError::Corrupt { .. })));
    }

    #[test]
    fn rejects_older_format_without_modifying_the_directory() {
        let scratch = scratch();
        let text = "format 1\noldest-reader 1\n";
        fs::write(scratch.path().join(VERSION), text).unwrap();
        assert!(matches!(DataDir::open(scratch.path()), Err(OpenError::TooOld { found: 1, .. })));
        assert_eq!(fs::read_to_string(scratch.path().join(VERSION)).unwrap(), text);
        assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 1);
    }

    #[test]
    fn reports_path_that_is_not_a_directory() {
        let scratch = scratch();
        let path = scratch.path().join("file");
        fs::write(&path, "").unwrap();
        let error = DataDir::open(&path.join("store")).unwrap_err();
        assert!(matches!(error, OpenError::NotWritable { .. }));
        assert!(error.to_string().contains("file/store"), "{error}");
    }
}

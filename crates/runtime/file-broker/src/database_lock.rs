//! The lock on a SQLite database that a guest embeds, which workers and the node's backups both take.
//!
//! It consists of open file description locks, so it also works within one process, and ends when its holder dies.
//! They cover the bytes that native SQLite locks. The data can be locked only while the gate is, so a backup that
//! holds the gate gets the data after the current transaction.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use libc::{c_short, off_t};

/// The start and length of SQLite's pending byte.
const GATE: (off_t, off_t) = (1 << 30, 1);
/// The start and length of SQLite's reserved and shared bytes.
const DATA: (off_t, off_t) = (GATE.0 + 1, 511);
const UNLOCK: c_short = libc::F_UNLCK as c_short;

/// Releases what it has locked when it is dropped. An open file can have one at a time. No method waits.
pub struct DatabaseLock {
    file: Arc<File>,
    kind: c_short,
}

impl DatabaseLock {
    /// Locks nothing yet. An exclusive lock requires a file that is open for writing.
    #[must_use]
    pub fn new(file: Arc<File>, is_exclusive: bool) -> Self {
        let kind = if is_exclusive { libc::F_WRLCK as c_short } else { libc::F_RDLCK as c_short };
        Self { file, kind }
    }

    /// Prevents new transactions. Returns `false` on a conflict.
    ///
    /// # Errors
    /// If the file system does not support locks.
    pub fn try_lock_gate(&self) -> io::Result<bool> {
        self.set(GATE, self.kind)
    }

    /// Locks the data, after the gate. Returns `false` on a conflict.
    ///
    /// # Errors
    /// If the file system does not support locks.
    pub fn try_lock_data(&self) -> io::Result<bool> {
        self.set(DATA, self.kind)
    }

    /// Lets a backup that holds the gate lock the data too. Writers in other processes remain excluded.
    ///
    /// # Errors
    /// If the file system does not support locks, or the file is not open for reading.
    pub fn share_data(&self) -> io::Result<()> {
        self.set(DATA, libc::F_RDLCK as c_short).map(drop)
    }

    /// Lets a backup queue for the data.
    ///
    /// # Errors
    /// If the file system does not support locks.
    pub fn unlock_gate(&self) -> io::Result<()> {
        self.set(GATE, UNLOCK).map(drop)
    }

    #[expect(unsafe_code, reason = "rustix has no open file description locks")]
    fn set(&self, (start, length): (off_t, off_t), kind: c_short) -> io::Result<bool> {
        // SAFETY: The structure has only integers.
        let mut lock: libc::flock = unsafe { std::mem::zeroed() };
        lock.l_type = kind;
        lock.l_whence = libc::SEEK_SET as c_short;
        lock.l_start = start;
        lock.l_len = length;
        // SAFETY: The descriptor is open, and the pointer is valid during the call.
        if unsafe { libc::fcntl(self.file.as_raw_fd(), libc::F_OFD_SETLK, &raw mut lock) } == 0 {
            return Ok(true);
        }
        let error = io::Error::last_os_error();
        if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EACCES)) { Ok(false) } else { Err(error) }
    }
}

impl Drop for DatabaseLock {
    fn drop(&mut self) {
        // If this fails, closing the file releases the lock.
        let _ = self.set((GATE.0, GATE.1 + DATA.1), UNLOCK);
    }
}

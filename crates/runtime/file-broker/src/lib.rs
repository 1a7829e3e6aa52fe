//! File operations that a node performs for its worker processes, which cannot use paths.
//!
//! The node [serves](serve) each worker within its [`Grants`]. After [`connect`], each function here is one blocking
//! round trip to the node. Otherwise, it makes the system call itself. Either way, it fails with the error number of
//! that call, and does not follow a symlink at its location. The node denies a request with `EACCES`.
//!
//! The worker reads, writes, lists, locks and syncs the files that it has opened without the node.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod client;
mod database_lock;
mod grants;
mod policy;
mod protocol;
mod server;
mod system;
#[cfg(all(test, target_os = "linux"))]
mod tests;

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::time::SystemTime;

use rustix::io::{Errno, Result};
use serde::{Deserialize, Serialize};

use client::run;
pub use client::{connect, is_connected, node_cpu_time};
pub use database_lock::DatabaseLock;
pub use grants::{Access, Grant, Grants};
use protocol::{Operation, Output};
pub use server::serve;
pub use system::stat_without_links;

/// The file that an operation applies to.
#[derive(Debug, Clone, Copy)]
pub enum Location<'a> {
    /// An absolute path. The operation fails if it leads through a symlink.
    Canonical(&'a Path),
    /// A path in which no guest can create a symlink. In a worker, it must be canonical unless it names a device.
    Trusted(&'a Path),
    /// One name in an open directory, or `.` for the directory.
    Entry(BorrowedFd<'a>, &'a OsStr),
    /// An open file. Only its mode and times can be changed.
    Descriptor(BorrowedFd<'a>),
}

impl<'a> Location<'a> {
    /// Creates a [`Location::Entry`].
    pub fn entry(directory: &'a impl AsFd, name: &'a (impl AsRef<OsStr> + ?Sized)) -> Self {
        Self::Entry(directory.as_fd(), name.as_ref())
    }
}

/// What to open, and for which purpose.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Open {
    /// Any file, for its metadata or for lookups. On Linux, closing it releases no POSIX locks.
    Inspect,
    /// A directory, for lookups.
    Search,
    /// A directory, to list or sync it.
    List,
    /// An existing regular file. The type is checked only for a worker.
    File(Direction),
    /// A new file with this mode, for reading and writing.
    Create(u32),
    /// A character device, non-blocking. Symlinks are followed, since stable device names are symlinks.
    Device(Direction),
}

/// The access mode of an open file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// `O_RDONLY`.
    Read,
    /// `O_WRONLY`.
    Write,
    /// `O_RDWR`.
    ReadWrite,
}

/// Opens a file or directory.
pub fn open(location: Location<'_>, how: Open) -> Result<File> {
    run(Operation::Open(how), &[location])?.file.ok_or(Errno::IO)
}

/// Describes the regular file, directory or granted device at a [trusted](Location::Trusted) path.
pub fn metadata(path: &Path) -> io::Result<Metadata> {
    if is_connected() { open(Location::Trusted(path), Open::Inspect)?.metadata() } else { path.metadata() }
}

/// Returns the [usage](coracle_util::disk_usage) of the directory tree or file at a canonical path, in bytes. A tree
/// that cannot be scanned completely is reported as larger than any disk.
pub fn measure(path: &Path) -> Result<u64> {
    let bytes = run(Operation::Measure, &[Location::Canonical(path)])?.bytes;
    bytes.try_into().map(u64::from_le_bytes).map_err(|_| Errno::IO)
}

/// Returns the target of a symlink.
pub fn read_link(location: Location<'_>) -> Result<Vec<u8>> {
    run(Operation::ReadLink, &[location]).map(|Output { bytes, .. }| bytes)
}

/// Creates a directory in an existing one.
pub fn create_directory(location: Location<'_>, mode: u32) -> Result<()> {
    run(Operation::CreateDirectory(mode), &[location]).map(drop)
}

/// Creates a symlink to `target`.
pub fn symlink(target: &str, location: Location<'_>) -> Result<()> {
    run(Operation::Symlink(target.into()), &[location]).map(drop)
}

/// Creates a hard link. One writable grant must contain both locations.
pub fn hard_link(from: Location<'_>, to: Location<'_>) -> Result<()> {
    run(Operation::HardLink, &[from, to]).map(drop)
}

/// Renames an entry, replacing `to`. One writable grant must contain both locations.
pub fn rename(from: Location<'_>, to: Location<'_>) -> Result<()> {
    run(Operation::Rename, &[from, to]).map(drop)
}

/// Removes an entry that is not a directory.
pub fn remove_file(location: Location<'_>) -> Result<()> {
    run(Operation::RemoveFile, &[location]).map(drop)
}

/// Removes an empty directory.
pub fn remove_directory(location: Location<'_>) -> Result<()> {
    run(Operation::RemoveDirectory, &[location]).map(drop)
}

/// Changes the mode of an open file. Ignores the setuid bit, and the setgid bit except on a directory.
pub fn set_mode(file: &File, mode: u32) -> Result<()> {
    run(Operation::SetMode(mode), &[Location::Descriptor(file.as_fd())]).map(drop)
}

/// Sets the access and modification times; `None` leaves one unchanged. Times before 1970 become 1970.
pub fn set_times(location: Location<'_>, times: (Option<SystemTime>, Option<SystemTime>)) -> Result<()> {
    let since_epoch = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    run(Operation::SetTimes(times.0.map(since_epoch), times.1.map(since_epoch)), &[location]).map(drop)
}

//! Access to a container's file system, with the guest's permissions and quotas.

use std::io;

/// The names of a directory's regular files.
pub type FileNames = Box<dyn Iterator<Item = io::Result<String>> + Send>;

/// A container's file system. Paths are absolute, and the empty path is the root. Every method may block, and fails
/// with the [`io::ErrorKind`] of its counterpart in [`std::fs`].
pub trait Files: Send + Sync {
    /// Whether a volume is mounted at exactly this path.
    fn is_mount_point(&self, path: &str) -> bool;

    /// Describes a file or directory, following symbolic links.
    fn metadata(&self, path: &str) -> io::Result<Metadata>;

    /// Opens a regular file for reading.
    fn open(&self, path: &str) -> io::Result<Box<dyn File>>;

    /// Creates a file that does not exist yet, and opens it for writing.
    fn create(&self, path: &str) -> io::Result<Box<dyn File>>;

    /// Renames a file, replacing the file at `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove_file(&self, path: &str) -> io::Result<()>;

    /// Lists a directory.
    fn list(&self, path: &str) -> io::Result<FileNames>;

    /// Creates a directory in an existing one.
    fn create_directory(&self, path: &str) -> io::Result<()>;

    /// Removes an empty directory.
    fn remove_directory(&self, path: &str) -> io::Result<()>;

    /// Makes changes to a directory's entries durable.
    fn sync_directory(&self, path: &str) -> io::Result<()>;
}

/// An open file. Every method may block.
pub trait File: Send + Sync {
    /// The size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Reads at `offset` and returns the number of bytes, which is 0 at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the content durable.
    fn sync(&self) -> io::Result<()>;
}

/// A description of a file or directory.
#[derive(Debug, Clone, Copy)]
pub struct Metadata {
    /// Whether it is a directory.
    pub is_directory: bool,
    /// The size in bytes.
    pub size: u64,
    /// The time of the last modification, in seconds since the Unix epoch.
    pub modified: u64,
}

/// A file on a volume that no guest can access.
pub struct PrivateFile {
    /// The host path of the file, which leads through `directory`.
    pub path: std::path::PathBuf,
    /// The open directory of the file.
    pub directory: std::fs::File,
    /// The quota of the volume.
    pub quota: coracle_file_quota::VolumeQuota,
}

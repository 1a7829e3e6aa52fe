//! Path operations relative to an open directory: the shared implementation behind `wasi:filesystem` and WASI
//! 0.1.
//!
//! Everything here may block on disk I/O, except [`BaseDirectory::run_at`].

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use wasmtime_wasi::p2::bindings::filesystem::types::{
    DescriptorFlags, DescriptorStat, DescriptorType, ErrorCode, OpenFlags,
};

use super::node::{Directory, File, FileId, FileNode, NewTimes, OpenFile, Result};
use super::path::{BaseDirectory, check_path, resolve};
use super::permissions::{Credentials, Permissions, READ, WRITE};
use crate::blocking::spawn_blocking;

/// Directory entries fetched per batch.
const BATCH_ENTRIES: usize = 256;
/// Attempts to open a file that is concurrently being created and deleted.
const ATTEMPTS_MAX: usize = 8;

/// Hashes file ids so that they reveal nothing about the host.
static FILE_ID_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A file's id as guests see it: two hashes, either of which can serve as an inode number.
pub(crate) fn guest_file_id(identity: FileId) -> (u64, u64) {
    (FILE_ID_HASHER.hash_one(identity), FILE_ID_HASHER.hash_one((identity, 0)))
}

/// An open file or directory.
#[derive(Clone)]
pub(crate) enum FileDescription {
    Directory(BaseDirectory),
    File { file: OpenFile, read: bool, write: bool },
}

impl FileDescription {
    pub(crate) fn identity(&self) -> Result<FileId> {
        match self {
            Self::Directory(base) => base.directory.identity(),
            Self::File { file, .. } => file.identity(),
        }
    }

    pub(crate) fn stat(&self) -> Result<DescriptorStat> {
        match self {
            Self::Directory(base) => base.directory.stat(),
            Self::File { file, .. } => file.stat(),
        }
    }

    pub(crate) fn sync(&self) -> Result<()> {
        match self {
            Self::Directory(base) => base.directory.sync(),
            Self::File { file, .. } => file.sync(),
        }
    }

    pub(crate) fn set_times(&self, times: NewTimes) -> Result<()> {
        match self {
            Self::Directory(base) if base.directory.is_writable() => base.directory.set_times(times),
            Self::File { file, write: true, .. } => file.set_times(times),
            _ => Err(ErrorCode::NotPermitted),
        }
    }
}

impl BaseDirectory {
    /// Runs an operation on `path`: inline if it is unlikely to block, and otherwise on the blocking pool.
    pub(crate) async fn run_at<T: Send + 'static>(
        self,
        path: String,
        operation: impl Fn(&Self, &str) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        check_path(&path)?;
        if let Directory::Tree(directory, _) = &self.directory
            && let Some(output) = directory.try_at(&path, || operation(&self, &path))
        {
            return output;
        }
        spawn_blocking(move || operation(&self, &path)).await
    }

    pub(crate) fn identity(&self) -> Result<FileId> {
        self.directory.identity()
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.directory.is_writable()
    }

    pub(crate) fn create_directory(&self, path: &str) -> Result<()> {
        let found = resolve(self, path.trim_end_matches('/'), false)?;
        if found.node.is_some() {
            return Err(ErrorCode::Exist);
        }
        let credentials = found.credentials.clone();
        let (parent, name) = found.into_writable_entry()?;
        parent.create_directory(&name, credentials.as_deref())
    }

    /// Returns a file's metadata and id. Follows a final symlink if `follow`.
    pub(crate) fn stat_at(&self, path: &str, follow: bool) -> Result<(DescriptorStat, FileId)> {
        let node = resolve(self, path, follow)?.node()?;
        Ok((node.stat()?, node.identity()?))
    }

    pub(crate) fn set_times_at(&self, path: &str, follow: bool, times: NewTimes) -> Result<()> {
        let found = resolve(self, path, follow)?;
        if let (Some(FileNode::Link(_)), Some((parent, name))) = (&found.node, &found.entry) {
            return if parent.is_writable() {
                parent.set_link_times(name, times)
            } else {
                Err(ErrorCode::ReadOnly)
            };
        }
        let credentials = found.credentials.clone();
        let node = found.node()?;
        if !node.is_writable() {
            return Err(ErrorCode::ReadOnly);
        }
        if let Some(credentials) = credentials {
            let permissions = node.permissions(&credentials)?;
            credentials.check_owner(permissions).or_else(|_| credentials.check(permissions, WRITE))?;
        }
        node.set_times(times)
    }

    /// Returns a file's mode and owner. Follows a final symlink if `follow`.
    pub(crate) fn permissions(
        &self,
        path: &str,
        follow: bool,
        credentials: &Credentials,
    ) -> Result<Permissions> {
        resolve(self, path, follow)?.node()?.permissions(credentials)
    }

    /// Changes a file's mode, following symlinks (`chmod`).
    pub(crate) fn set_mode(&self, path: &str, mode: u32, credentials: &Credentials) -> Result<()> {
        let node = resolve(self, path, true)?.node()?;
        if !node.is_writable() {
            return Err(ErrorCode::ReadOnly);
        }
        credentials.check_owner(node.permissions(credentials)?)?;
        node.set_mode(mode)
    }

    /// Creates a hard link at `new_path` relative to `to`. A symlink is linked itself, not followed.
    pub(crate) fn link(&self, old_path: &str, to: &Self, new_path: &str) -> Result<()> {
        let old = resolve(self, old_path, false)?;
        if matches!(old.node, Some(FileNode::Directory(_))) {
            return Err(ErrorCode::NotPermitted);
        }
        let (old_parent, old_name) = old.into_writable_entry()?;
        let new = resolve(to, new_path, false)?;
        if new.node.is_some() {
            return Err(ErrorCode::Exist);
        }
        let (parent, name) = new.into_writable_entry()?;
        parent.link(&name, &old_parent, &old_name)
    }

    pub(crate) fn read_link(&self, path: &str) -> Result<String> {
        match resolve(self, path, false)?.node()? {
            FileNode::Link(link) if link.target.starts_with('/') && !self.is_root => {
                Err(ErrorCode::NotPermitted)
            }
            FileNode::Link(link) => Ok(link.target.clone()),
            _ => Err(ErrorCode::Invalid),
        }
    }

    pub(crate) fn remove_directory(&self, path: &str) -> Result<()> {
        let found = resolve(self, path.trim_end_matches('/'), false)?;
        let exists = found.node.is_some();
        let (parent, name) = found.into_removable_entry()?;
        if exists { parent.remove_directory(&name) } else { Err(ErrorCode::NoEntry) }
    }

    pub(crate) fn rename(&self, old_path: &str, to: &Self, new_path: &str) -> Result<()> {
        let (old_parent, old_name) =
            resolve(self, old_path.trim_end_matches('/'), false)?.into_removable_entry()?;
        let (parent, name) = resolve(to, new_path.trim_end_matches('/'), false)?.into_removable_entry()?;
        old_parent.rename(&old_name, &parent, &name)
    }

    pub(crate) fn create_link(&self, target: &str, path: &str) -> Result<()> {
        check_path(target)?;
        let found = resolve(self, path, false)?;
        if found.node.is_some() {
            return Err(ErrorCode::Exist);
        }
        let (parent, name) = found.into_writable_entry()?;
        parent.create_link(&name, target)
    }

    pub(crate) fn remove_file(&self, path: &str) -> Result<()> {
        let found = resolve(self, path, false)?;
        // A path that ends in a slash, `.` or `..` names a directory.
        if found.entry.is_none() {
            return Err(ErrorCode::IsDirectory);
        }
        let (parent, name) = found.into_removable_entry()?;
        parent.remove_file(&name)
    }

    pub(crate) fn open(
        &self,
        path: &str,
        follow: bool,
        open_flags: OpenFlags,
        flags: DescriptorFlags,
    ) -> Result<FileDescription> {
        let synchronous = DescriptorFlags::FILE_INTEGRITY_SYNC
            | DescriptorFlags::DATA_INTEGRITY_SYNC
            | DescriptorFlags::REQUESTED_WRITE_SYNC;
        if flags.intersects(synchronous) {
            return Err(ErrorCode::Unsupported);
        }
        if open_flags.contains(OpenFlags::DIRECTORY) && open_flags != OpenFlags::DIRECTORY {
            return Err(ErrorCode::Invalid);
        }
        let create = open_flags.contains(OpenFlags::CREATE);
        let exclusive = open_flags.contains(OpenFlags::EXCLUSIVE);
        let truncate = open_flags.contains(OpenFlags::TRUNCATE);
        let write = flags.contains(DescriptorFlags::WRITE);
        for _ in 0..ATTEMPTS_MAX {
            let found = resolve(self, path, follow && !(create && exclusive))?;
            let credentials = found.credentials.clone();
            let file = match found.node {
                None if create => {
                    let (parent, name) = found.into_writable_entry()?;
                    match parent.create_file(&name, credentials.as_deref()) {
                        // Created concurrently; retry.
                        Err(ErrorCode::Exist) if !exclusive => continue,
                        // The creator may write the file regardless of its mode. A new file needs no truncation.
                        created => return open_file(&created?, flags, false),
                    }
                }
                None => return Err(ErrorCode::NoEntry),
                Some(_) if create && exclusive => return Err(ErrorCode::Exist),
                Some(FileNode::Link(_)) => return Err(ErrorCode::Loop),
                Some(FileNode::Directory(_)) if write || truncate || create => {
                    return Err(ErrorCode::IsDirectory);
                }
                Some(FileNode::Directory(directory)) => {
                    let is_root = self.is_root && directory.identity()? == self.directory.identity()?;
                    return Ok(FileDescription::Directory(Self { directory, is_root, credentials }));
                }
                Some(FileNode::File(_)) if open_flags.contains(OpenFlags::DIRECTORY) => {
                    return Err(ErrorCode::NotDirectory);
                }
                Some(FileNode::File(file)) => file,
            };
            if let Some(credentials) = credentials {
                let read = if is_readable(flags) { READ } else { 0 };
                credentials.check(
                    file.permissions(&credentials)?,
                    read | if write || truncate { WRITE } else { 0 },
                )?;
            }
            return open_file(&file, flags, truncate);
        }
        Err(ErrorCode::Busy)
    }

    /// Opens a stream of the directory's entries.
    pub(crate) fn list(&self) -> Result<DirStream> {
        if let Some(credentials) = &self.credentials {
            credentials.check(self.directory.permissions(credentials)?, READ)?;
        }
        DirStream::new(self.directory.clone())
    }

    /// Returns the file id of the entry `name`.
    pub(crate) fn identity_of(&self, name: &str) -> Result<FileId> {
        self.directory.look_up(name)?.ok_or(ErrorCode::NoEntry)?.identity()
    }
}

/// Whether `flags` grant read access: always, unless they are write-only.
fn is_readable(flags: DescriptorFlags) -> bool {
    flags.contains(DescriptorFlags::READ) || !flags.contains(DescriptorFlags::WRITE)
}

fn open_file(file: &File, flags: DescriptorFlags, truncate: bool) -> Result<FileDescription> {
    let write = flags.contains(DescriptorFlags::WRITE);
    if (write || truncate) && !file.is_writable() {
        return Err(ErrorCode::ReadOnly);
    }
    Ok(FileDescription::File {
        file: file.open(write || truncate, truncate)?,
        read: is_readable(flags),
        write,
    })
}

/// Reads a directory's entries in batches.
pub(crate) enum DirStream {
    /// Holds the last name returned.
    Tree(Arc<super::tree::Directory>, Option<Arc<str>>),
    Host(super::host::ReadDir),
}

impl DirStream {
    pub(super) fn new(directory: Directory) -> Result<Self> {
        Ok(match directory {
            Directory::Tree(directory, _) => Self::Tree(directory, None),
            Directory::Host(directory) => Self::Host(directory.list()?),
        })
    }

    /// Returns the next batch; empty at the end.
    pub(crate) fn next_batch(&mut self) -> Result<Vec<(String, DescriptorType)>> {
        let mut fetched = Vec::new();
        match self {
            Self::Tree(directory, last) => {
                for (name, kind) in directory.list(last.as_deref(), BATCH_ENTRIES)? {
                    fetched.push((name.as_ref().to_owned(), kind));
                    *last = Some(name);
                }
            }
            Self::Host(names) => {
                while fetched.len() < BATCH_ENTRIES
                    && let Some(next) = names.next()?
                {
                    fetched.push(next);
                }
            }
        }
        Ok(fetched)
    }
}

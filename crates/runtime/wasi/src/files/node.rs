//! File system nodes, backed by an in-memory tree or by a host directory. Operations here do not check
//! permissions; their callers do.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use coracle_file_quota::OpenInode;
use coracle_util::budget::Reservation;
use parking_lot::Mutex;
use wasmtime_wasi::p2::bindings::clocks::wall_clock::Datetime;
use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorStat, DescriptorType, ErrorCode};

use super::device::{Device, StandardStream};
use super::host::{self, Mount};
use super::host_device::{HostDevice, OpenDevice, device_stat};
use super::permissions::{Credentials, Permissions};
use super::tree::{self, TreeInode};
use super::tree_file;

pub(crate) type Result<T> = std::result::Result<T, ErrorCode>;

/// A directory, file or symlink.
#[derive(Clone)]
pub(super) enum FileNode {
    Directory(Directory),
    File(File),
    Link(Arc<Link>),
}

/// A symbolic link.
pub(super) struct Link {
    pub(super) target: String,
    pub(super) identity: FileId,
    /// Metadata of the link itself.
    pub(super) stat: Mutex<DescriptorStat>,
    /// Pays for the target of a link in a tree.
    pub(super) _charge: Option<Reservation>,
}

impl Link {
    /// Creates a link with the current time as its timestamps.
    pub(super) fn new(target: String, identity: FileId, charge: Reservation) -> Arc<Self> {
        let data = stat(DescriptorType::SymbolicLink, 1, target.len() as u64, Some(SystemTime::now()));
        Arc::new(Self { target, identity, stat: Mutex::new(data), _charge: Some(charge) })
    }

    /// Sets the timestamps of a link in an in-memory tree.
    pub(super) fn set_times(&self, (accessed, modified): NewTimes) {
        let mut stat = self.stat.lock();
        if let Some(accessed) = accessed {
            stat.data_access_timestamp = datetime(accessed);
        }
        if let Some(modified) = modified {
            stat.data_modification_timestamp = datetime(modified);
        }
        stat.status_change_timestamp = datetime(SystemTime::now());
    }
}

#[derive(Clone)]
pub(super) enum Directory {
    /// The flag indicates whether guests may modify the directory.
    Tree(Arc<tree::Directory>, bool),
    Host(host::Directory),
}

#[derive(Clone)]
pub(super) enum File {
    /// The flag indicates whether guests may write the file.
    Tree(Arc<tree_file::File>, bool),
    Host(Box<host::File>),
    Device(Device),
    HostDevice(Arc<HostDevice>),
}

/// Device and inode number; the same for all hard links to a file.
pub(crate) type FileId = (u64, u64);

/// New access and modification times; `None` leaves one unchanged.
pub(crate) type NewTimes = (Option<SystemTime>, Option<SystemTime>);

impl FileNode {
    pub(super) fn stat(&self) -> Result<DescriptorStat> {
        match self {
            Self::Directory(directory) => directory.stat(),
            Self::File(File::Tree(file, _)) => file.stat(),
            Self::File(File::Host(file)) => Ok(file.stat()),
            Self::File(File::Device(device)) => Ok(device.stat()),
            Self::File(File::HostDevice(_)) => Ok(device_stat()),
            Self::Link(link) => Ok(*link.stat.lock()),
        }
    }

    pub(super) fn identity(&self) -> Result<FileId> {
        match self {
            Self::Directory(directory) => directory.identity(),
            Self::File(File::Tree(file, _)) => Ok(file.identity()),
            Self::File(File::Host(file)) => Ok(file.identity()),
            Self::File(File::Device(device)) => Ok(device.identity()),
            Self::File(File::HostDevice(device)) => device.identity(),
            Self::Link(link) => Ok(link.identity),
        }
    }

    /// The mode and owner, as seen by a caller with `credentials`.
    pub(super) fn permissions(&self, credentials: &Credentials) -> Result<Permissions> {
        match self {
            Self::Directory(directory) => directory.permissions(credentials),
            Self::File(file) => file.permissions(credentials),
            Self::Link(_) => Ok(Permissions::root_owned(0o777)),
        }
    }

    pub(super) fn set_mode(&self, mode: u32) -> Result<()> {
        match self {
            Self::Directory(Directory::Tree(directory, _)) => directory.set_mode(mode),
            Self::Directory(Directory::Host(directory)) => directory.set_mode(mode),
            Self::File(File::Tree(file, _)) => file.set_mode(mode),
            Self::File(File::Host(file)) => file.set_mode(mode),
            Self::File(File::Device(_) | File::HostDevice(_)) | Self::Link(_) => Err(ErrorCode::NotPermitted),
        }
    }

    pub(super) fn is_writable(&self) -> bool {
        match self {
            Self::Directory(directory) => directory.is_writable(),
            Self::File(file) => file.is_writable(),
            Self::Link(_) => false,
        }
    }

    pub(super) fn set_times(&self, times: NewTimes) -> Result<()> {
        match self {
            Self::Directory(directory) => directory.set_times(times),
            // Opening a device may have side effects.
            Self::File(File::HostDevice(_)) => Ok(()),
            Self::File(file) => file.open(true, false)?.set_times(times),
            // Handled by the parent directory's `set_link_times`.
            Self::Link(_) => Err(ErrorCode::Unsupported),
        }
    }
}

impl Directory {
    pub(super) fn look_up(&self, name: &str) -> Result<Option<FileNode>> {
        let (found, writable) = match self {
            Self::Tree(directory, writable) => (directory.look_up(name)?, *writable),
            Self::Host(directory) => return directory.look_up(name),
        };
        Ok(Some(match found {
            None => return Ok(None),
            Some(TreeInode::Directory(directory)) => FileNode::Directory(Self::Tree(directory, writable)),
            Some(TreeInode::File(file)) => FileNode::File(File::Tree(file, writable)),
            Some(TreeInode::Link(link)) => FileNode::Link(link),
            Some(TreeInode::Mount(mount)) => mount.open_root()?,
        }))
    }

    pub(super) fn is_writable(&self) -> bool {
        match self {
            Self::Tree(_, writable) => *writable,
            Self::Host(directory) => directory.is_writable(),
        }
    }

    pub(super) fn permissions(&self, credentials: &Credentials) -> Result<Permissions> {
        match self {
            Self::Tree(directory, _) => directory.permissions(),
            Self::Host(directory) => directory.permissions(credentials),
        }
    }

    /// Creates a file that must not exist yet. Without a `creator` it belongs to root.
    pub(super) fn create_file(&self, name: &str, creator: Option<&Credentials>) -> Result<File> {
        match self {
            Self::Tree(directory, writable) => {
                Ok(File::Tree(directory.create_file(name, creator)?, *writable))
            }
            Self::Host(directory) => Ok(File::Host(Box::new(directory.create_file(name)?))),
        }
    }

    pub(super) fn create_directory(&self, name: &str, creator: Option<&Credentials>) -> Result<()> {
        match self {
            Self::Tree(directory, _) => directory.create_directory(name, creator),
            Self::Host(directory) => directory.create_directory(name),
        }
    }

    pub(super) fn create_link(&self, name: &str, target: &str) -> Result<()> {
        match self {
            Self::Tree(directory, _) => directory.create_link(name, target),
            Self::Host(directory) => directory.create_link(name, target),
        }
    }

    /// Sets the timestamps of the symlink `name` itself, not of its target.
    pub(super) fn set_link_times(&self, name: &str, times: NewTimes) -> Result<()> {
        match self {
            Self::Tree(directory, _) => match directory.look_up(name)? {
                Some(TreeInode::Link(link)) => {
                    link.set_times(times);
                    Ok(())
                }
                _ => Err(ErrorCode::NoEntry),
            },
            Self::Host(directory) => directory.set_link_times(name, times),
        }
    }

    /// Creates `name` as a hard link to `old_name` in `from`, which must be in the same tree or mount.
    pub(super) fn link(&self, name: &str, from: &Self, old_name: &str) -> Result<()> {
        match (self, from) {
            (Self::Tree(to, _), Self::Tree(from, _)) if to.is_in_same_tree(from) => {
                to.link(name, from, old_name)
            }
            (Self::Host(to), Self::Host(from)) => to.link(name, from, old_name),
            _ => Err(ErrorCode::CrossDevice),
        }
    }

    pub(super) fn remove_file(&self, name: &str) -> Result<()> {
        match self {
            Self::Tree(directory, _) => directory.remove_file(name),
            Self::Host(directory) => directory.remove_file(name),
        }
    }

    pub(super) fn remove_directory(&self, name: &str) -> Result<()> {
        match self {
            Self::Tree(directory, _) => directory.remove_directory(name),
            Self::Host(directory) => directory.remove_directory(name),
        }
    }

    /// Renames `name` to `new_name` in `to`, replacing any existing entry.
    pub(super) fn rename(&self, name: &str, to: &Self, new_name: &str) -> Result<()> {
        match (self, to) {
            (Self::Tree(from, _), Self::Tree(to, _)) if from.is_in_same_tree(to) => {
                from.rename(name, to, new_name)
            }
            (Self::Host(from), Self::Host(to)) => from.rename(name, to, new_name),
            _ => Err(ErrorCode::CrossDevice),
        }
    }

    pub(super) fn mount(&self, name: &str, mount: Arc<Mount>) -> Result<()> {
        match self {
            Self::Tree(directory, _) => directory.mount(name, mount),
            Self::Host(directory) => directory.mount(name, mount),
        }
    }

    pub(super) fn stat(&self) -> Result<DescriptorStat> {
        match self {
            Self::Tree(directory, _) => Ok(directory.stat()),
            Self::Host(directory) => directory.stat(),
        }
    }

    pub(super) fn set_times(&self, times: NewTimes) -> Result<()> {
        match self {
            Self::Tree(directory, _) => {
                directory.set_modified(times.1);
                Ok(())
            }
            Self::Host(directory) => directory.set_times(times),
        }
    }

    pub(super) fn identity(&self) -> Result<FileId> {
        match self {
            Self::Tree(directory, _) => Ok(directory.identity()),
            Self::Host(directory) => directory.identity(),
        }
    }

    pub(super) fn sync(&self) -> Result<()> {
        match self {
            // The tree does not outlive the container, so there is nothing to persist.
            Self::Tree(..) => Ok(()),
            Self::Host(directory) => directory.sync(),
        }
    }
}

impl File {
    pub(super) fn permissions(&self, credentials: &Credentials) -> Result<Permissions> {
        match self {
            Self::Tree(file, _) => file.permissions(),
            Self::Host(file) => Ok(file.permissions(credentials)),
            Self::Device(_) | Self::HostDevice(_) => Ok(Permissions::root_owned(0o666)),
        }
    }

    pub(super) fn is_writable(&self) -> bool {
        match self {
            Self::Tree(_, writable) => *writable,
            Self::Host(file) => file.is_writable(),
            Self::Device(_) => true,
            Self::HostDevice(device) => device.is_writable,
        }
    }

    pub(super) fn open(&self, write: bool, truncate: bool) -> Result<OpenFile> {
        match self {
            Self::Tree(file, _) => file.open(write, truncate).map(|open| OpenFile::Tree(Arc::new(open))),
            Self::Host(file) => file.open(write, truncate).map(OpenFile::Host),
            Self::Device(device) => Ok(OpenFile::Device(*device)),
            Self::HostDevice(device) => device.open(write).map(OpenFile::HostDevice),
        }
    }
}

/// A shared handle to an open file.
#[derive(Clone)]
pub enum OpenFile {
    Tree(Arc<tree_file::OpenFile>),
    Host(Arc<OpenInode>),
    Device(Device),
    /// Read and written only through the device's own async methods.
    HostDevice(OpenDevice),
}

impl OpenFile {
    pub(crate) fn kind(&self) -> DescriptorType {
        match self {
            Self::Tree(_) | Self::Host(_) => DescriptorType::RegularFile,
            Self::Device(_) | Self::HostDevice(_) => DescriptorType::CharacterDevice,
        }
    }

    /// The standard stream that this file refers to, if any.
    pub(crate) fn standard_stream(&self) -> Option<StandardStream> {
        if let Self::Device(Device::Standard(stream)) = self { Some(*stream) } else { None }
    }

    /// The host device that this file refers to, if any.
    pub(crate) fn host_device(&self) -> Option<OpenDevice> {
        if let Self::HostDevice(device) = self { Some(device.clone()) } else { None }
    }

    /// Reads at `offset` and returns the byte count: possibly short, 0 at EOF.
    pub(crate) fn read(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        match self {
            Self::Tree(file) => file.read(buffer, offset),
            Self::Host(file) => Ok(file.file().read_at(buffer, offset)?),
            Self::Device(device) => device.read(buffer),
            Self::HostDevice(_) => Err(ErrorCode::Unsupported),
        }
    }

    /// Like `read`, but returns `None` if it might block.
    pub(crate) fn try_read(&self, buffer: &mut [u8], offset: u64) -> Option<usize> {
        match self {
            Self::Tree(file) => file.try_read(buffer, offset),
            Self::Host(file) => super::system::read_nowait(file.file(), buffer, offset),
            Self::Device(device) => device.read(buffer).ok(),
            Self::HostDevice(_) => None,
        }
    }

    /// Performs a small write inline if it is unlikely to block; otherwise returns `None`.
    pub(crate) fn try_write(&self, bytes: &[u8], offset: Option<u64>) -> Option<Result<()>> {
        match self {
            Self::Tree(file) => file.try_write(bytes, offset),
            Self::Host(_) | Self::HostDevice(_) => None,
            Self::Device(device) => Some(device.write()),
        }
    }

    /// Writes all of `bytes` at `offset`, or appends if that is `None`.
    pub(crate) fn write(&self, bytes: &[u8], offset: Option<u64>) -> Result<()> {
        match (self, offset) {
            (Self::Tree(file), offset) => file.write(bytes, offset),
            (Self::Host(file), offset) => host::write(file, bytes, offset),
            (Self::Device(device), _) => device.write(),
            (Self::HostDevice(_), _) => Err(ErrorCode::Unsupported),
        }
    }

    pub(crate) fn set_size(&self, bytes: u64) -> Result<()> {
        match self {
            _ if i64::try_from(bytes).is_err() => Err(ErrorCode::Invalid),
            Self::Tree(file) => file.set_size(bytes),
            Self::Host(file) => host::set_size(file, bytes),
            Self::Device(_) | Self::HostDevice(_) => Err(ErrorCode::Invalid),
        }
    }

    pub(crate) fn set_times(&self, times: NewTimes) -> Result<()> {
        match self {
            Self::Tree(file) => file.set_times(times),
            Self::Host(file) => host::set_times(file.file(), times),
            Self::Device(_) | Self::HostDevice(_) => Ok(()),
        }
    }

    pub(crate) fn stat(&self) -> Result<DescriptorStat> {
        match self {
            Self::Tree(file) => file.stat(),
            Self::Host(file) => Ok(stat_of(&file.file().metadata()?)),
            Self::Device(device) => Ok(device.stat()),
            Self::HostDevice(_) => Ok(device_stat()),
        }
    }

    pub(crate) fn identity(&self) -> Result<FileId> {
        match self {
            Self::Tree(file) => Ok(file.identity()),
            Self::Host(file) => {
                let data = file.file().metadata()?;
                Ok((data.dev(), data.ino()))
            }
            Self::Device(device) => Ok(device.identity()),
            Self::HostDevice(device) => device.identity(),
        }
    }

    pub(crate) fn sync(&self) -> Result<()> {
        match self {
            Self::Tree(_) | Self::Device(_) | Self::HostDevice(_) => Ok(()),
            Self::Host(file) => Ok(coracle_util::durable::sync_file(file.file())?),
        }
    }
}

/// Builds metadata with all three timestamps set to `modified`.
pub(super) fn stat(
    kind: DescriptorType,
    links: u64,
    bytes: u64,
    modified: Option<SystemTime>,
) -> DescriptorStat {
    let time = modified.and_then(datetime);
    DescriptorStat {
        type_: kind,
        link_count: links,
        size: bytes,
        data_access_timestamp: time,
        data_modification_timestamp: time,
        status_change_timestamp: time,
    }
}

/// Converts host metadata to WASI's.
pub(super) fn stat_of(data: &fs::Metadata) -> DescriptorStat {
    let changed = Duration::new(u64::try_from(data.ctime()).unwrap_or(0), data.ctime_nsec() as u32);
    DescriptorStat {
        type_: match data.file_type() {
            kind if kind.is_dir() => DescriptorType::Directory,
            kind if kind.is_symlink() => DescriptorType::SymbolicLink,
            kind if kind.is_file() => DescriptorType::RegularFile,
            _ => DescriptorType::Unknown,
        },
        link_count: data.nlink(),
        size: data.len(),
        data_access_timestamp: data.accessed().ok().and_then(datetime),
        data_modification_timestamp: data.modified().ok().and_then(datetime),
        status_change_timestamp: datetime(SystemTime::UNIX_EPOCH + changed),
    }
}

/// Returns `None` before 1970, which WASI cannot represent.
fn datetime(time: SystemTime) -> Option<Datetime> {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    Some(Datetime { seconds: since.as_secs(), nanoseconds: since.subsec_nanos() })
}

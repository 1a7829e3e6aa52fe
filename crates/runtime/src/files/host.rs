//! Directories and files of the host that are mounted into a container: always as they are now, since
//! others change them too.
//!
//! Every step into a directory is one name looked up in an open directory, never following a link of the
//! host's; links are text, which `path` follows within the container. So nothing that a guest or anybody
//! else puts there, at whatever moment, leads out of the mount. Renaming and linking stay within one
//! mount, so that what is mounted read-only cannot be reached for writing through another.

use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use parking_lot::{Mutex, RwLock};
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT};
use rustix::io::Errno;
use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorStat, DescriptorType, ErrorCode};

use super::device::Device;
use super::generated::GeneratedDirectory;
use super::host_device::HostDevice;
use super::node::{FileId, FileNode, Link, NewTimes, Result, file_times, stat_of};
use super::permissions::{Credentials, Permissions};
use super::system::{self, STEP};
use super::tree::MODE_BITS;
use super::{node, tree};

/// Something that takes the place of a name in a container.
pub(super) struct Mount {
    source: Source,
    writable: bool,
    /// To whom its files belong, besides their owner (`fsGroup`).
    group: Option<u32>,
    /// What is mounted in directories of this mount. Few have any.
    submounts: RwLock<Vec<Submount>>,
}

pub(super) enum Source {
    /// The real path of a directory, without links.
    Directory(PathBuf),
    /// That of a file.
    File(PathBuf),
    /// A directory of another mount, or with a name a file in it.
    Opened(Arc<fs::File>, Option<String>),
    /// A file in memory.
    Text(Arc<tree::File>),
    Device(Device),
    HostDevice(Arc<HostDevice>),
    /// What the runtime tells by files.
    Generated(GeneratedDirectory),
    /// A directory of a volume in memory, or of an image, whose files stay while it is held.
    Tree {
        root: Arc<tree::Directory>,
        _image: Option<coracle_images::Root>,
    },
}

/// A mount in a directory of the host: names are looked up here before they are there.
#[derive(Clone)]
struct Submount {
    directory: FileId,
    name: String,
    mount: Arc<Mount>,
}

impl Mount {
    pub(super) fn new(source: Source, writable: bool, group: Option<u32>) -> Arc<Self> {
        Arc::new(Self { source, writable, group, submounts: RwLock::default() })
    }

    pub(super) fn kind(&self) -> DescriptorType {
        match self.source {
            Source::File(_) | Source::Text(_) | Source::Opened(_, Some(_)) => DescriptorType::RegularFile,
            Source::Device(_) | Source::HostDevice(_) => DescriptorType::CharacterDevice,
            _ => DescriptorType::Directory,
        }
    }

    /// What is mounted. The host's file is opened anew each time: containers that rest hold none open.
    pub(super) fn open_root(self: &Arc<Self>) -> Result<FileNode> {
        let mount = || Arc::clone(self);
        match &self.source {
            Source::Tree { root, .. } => {
                Ok(FileNode::Directory(node::Directory::Tree(Arc::clone(root), self.writable)))
            }
            Source::Directory(path) => {
                let fd = Arc::new(open_directory(path)?);
                Ok(FileNode::Directory(node::Directory::Host(Directory {
                    mount: mount(),
                    fd,
                    is_mount_root: true,
                })))
            }
            Source::File(path) => {
                let (Some(parent), Some(name)) = (path.parent(), path.file_name().and_then(|n| n.to_str()))
                else {
                    return Err(ErrorCode::NoEntry);
                };
                let parent =
                    Directory { mount: mount(), fd: Arc::new(open_directory(parent)?), is_mount_root: false };
                parent.look_up_on_host(name)?.ok_or(ErrorCode::NoEntry)
            }
            Source::Opened(fd, name) => {
                let directory = Directory { mount: mount(), fd: Arc::clone(fd), is_mount_root: false };
                match name {
                    Some(name) => directory.look_up_on_host(name)?.ok_or(ErrorCode::NoEntry),
                    None => Ok(FileNode::Directory(node::Directory::Host(directory))),
                }
            }
            Source::Text(file) => Ok(FileNode::File(node::File::Tree(Arc::clone(file), self.writable))),
            Source::Device(device) => Ok(FileNode::File(node::File::Device(*device))),
            Source::HostDevice(device) => Ok(FileNode::File(node::File::HostDevice(Arc::clone(device)))),
            Source::Generated(generated) => {
                Ok(FileNode::Directory(node::Directory::Tree(generated.snapshot()?, false)))
            }
        }
    }
}

impl Mount {
    /// The host knows one owner, the user that the runtime runs as. What the kubelet has put there belongs to root,
    /// what guests write to whoever asks.
    fn permissions(
        &self,
        metadata: &fs::Metadata,
        credentials: &Credentials,
        is_mount_root: bool,
    ) -> Permissions {
        let is_root_owned = is_mount_root || !self.writable;
        let (own_user, own_group) = *RUNTIME_IDS;
        let user = match metadata.uid() {
            uid if uid != own_user => uid,
            _ if is_root_owned => 0,
            _ => credentials.user,
        };
        let group = match metadata.gid() {
            _ if self.group.is_some() => self.group.unwrap_or_default(),
            gid if gid != own_group => gid,
            _ if is_root_owned => 0,
            _ => credentials.group,
        };
        Permissions { mode: metadata.mode() & MODE_BITS, user, group }
    }
}

/// The user and the group that the runtime runs as.
static RUNTIME_IDS: LazyLock<(u32, u32)> =
    LazyLock::new(|| (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw()));

/// An absolute path without links; a link that is there all the same is an error.
pub(super) fn open_directory(path: &Path) -> Result<fs::File> {
    match system::open_without_links(path, OFlags::DIRECTORY) {
        // Kernels before 5.6, and those whose container forbids the call.
        Err(Errno::NOSYS | Errno::PERM) => {}
        opened => return Ok(opened.map_err(error_code)?.into()),
    }
    let flags = STEP | OFlags::DIRECTORY;
    let mut fd = rustix::fs::openat(CWD, "/", flags, Mode::empty()).map_err(error_code)?;
    for part in path.components() {
        if let Component::Normal(name) = part {
            fd = rustix::fs::openat(&fd, name, flags, Mode::empty()).map_err(error_code)?;
        }
    }
    Ok(fd.into())
}

/// What is at an absolute path that has neither links nor `..`, by one look. None for other paths, where
/// nothing is, and on kernels that cannot tell.
pub(crate) fn stat_without_links(path: &Path) -> Option<fs::Metadata> {
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        return None;
    }
    fs::File::from(system::open_without_links(path, OFlags::empty()).ok()?).metadata().ok()
}

#[derive(Clone)]
pub(super) struct Directory {
    mount: Arc<Mount>,
    fd: Arc<fs::File>,
    /// Whether it is what is mounted, which the kubelet has made, and not one of the guests.
    is_mount_root: bool,
}

impl Directory {
    pub(super) fn is_writable(&self) -> bool {
        self.mount.writable
    }

    /// A read-only mount of this directory, or of the `file` in it. What is mounted below stays.
    pub(super) fn read_only(&self, file: Option<String>) -> Arc<Mount> {
        let mount = Mount::new(Source::Opened(Arc::clone(&self.fd), file), false, self.mount.group);
        mount.submounts.write().clone_from(&self.mount.submounts.read());
        mount
    }

    pub(super) fn look_up(&self, name: &str) -> Result<Option<FileNode>> {
        match self.submount(name)? {
            Some(mount) => mount.open_root().map(Some),
            None => self.look_up_on_host(name),
        }
    }

    fn look_up_on_host(&self, name: &str) -> Result<Option<FileNode>> {
        let found: fs::File = match rustix::fs::openat(&*self.fd, name, STEP, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(None),
            opened => opened.map_err(error_code)?.into(),
        };
        let metadata = found.metadata()?;
        if metadata.is_dir() {
            let directory =
                Self { mount: Arc::clone(&self.mount), fd: Arc::new(found), is_mount_root: false };
            return Ok(Some(FileNode::Directory(node::Directory::Host(directory))));
        }
        if metadata.is_symlink() {
            let target = rustix::fs::readlinkat(&*self.fd, name, Vec::new()).map_err(error_code)?;
            let target = target.into_string().map_err(|_| ErrorCode::IllegalByteSequence)?;
            let stat = Mutex::new(stat_of(&metadata));
            return Ok(Some(FileNode::Link(Arc::new(Link { target, identity: identity(&metadata), stat }))));
        }
        let file = File { parent: self.clone(), name: name.to_owned(), metadata };
        Ok(Some(FileNode::File(node::File::Host(Box::new(file)))))
    }

    /// What is mounted here under `name`.
    fn submount(&self, name: &str) -> Result<Option<Arc<Mount>>> {
        let inner = self.mount.submounts.read();
        if inner.is_empty() {
            return Ok(None);
        }
        let here = self.identity()?;
        let found = inner.iter().rfind(|inner| inner.name == name && inner.directory == here);
        Ok(found.map(|inner| Arc::clone(&inner.mount)))
    }

    pub(super) fn mount(&self, name: &str, mount: Arc<Mount>) -> Result<()> {
        let directory = self.identity()?;
        self.mount.submounts.write().push(Submount { directory, name: name.to_owned(), mount });
        Ok(())
    }

    fn check_not_mount_point(&self, name: &str) -> Result<()> {
        self.submount(name)?.map_or(Ok(()), |_| Err(ErrorCode::Busy))
    }

    fn check_same_mount(&self, other: &Self) -> Result<()> {
        if Arc::ptr_eq(&self.mount, &other.mount) { Ok(()) } else { Err(ErrorCode::CrossDevice) }
    }

    pub(super) fn permissions(&self, credentials: &Credentials) -> Result<Permissions> {
        Ok(self.mount.permissions(&self.fd.metadata()?, credentials, self.is_mount_root))
    }

    pub(super) fn set_mode(&self, mode: u32) -> Result<()> {
        Ok(system::set_mode(&self.fd, mode)?)
    }

    pub(super) fn create_file(&self, name: &str) -> Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let created: fs::File = rustix::fs::openat(&*self.fd, name, flags, Mode::from_raw_mode(0o666))
            .map_err(error_code)?
            .into();
        Ok(File { parent: self.clone(), name: name.to_owned(), metadata: created.metadata()? })
    }

    pub(super) fn create_directory(&self, name: &str) -> Result<()> {
        rustix::fs::mkdirat(&*self.fd, name, Mode::from_raw_mode(0o777)).map_err(error_code)
    }

    pub(super) fn create_link(&self, name: &str, target: &str) -> Result<()> {
        rustix::fs::symlinkat(target, &*self.fd, name).map_err(error_code)
    }

    pub(super) fn link(&self, name: &str, from: &Self, old_name: &str) -> Result<()> {
        self.check_same_mount(from)?;
        from.check_not_mount_point(old_name)?;
        rustix::fs::linkat(&*from.fd, old_name, &*self.fd, name, AtFlags::empty()).map_err(error_code)
    }

    pub(super) fn remove_file(&self, name: &str) -> Result<()> {
        self.check_not_mount_point(name)?;
        rustix::fs::unlinkat(&*self.fd, name, AtFlags::empty()).map_err(error_code)
    }

    pub(super) fn remove_directory(&self, name: &str) -> Result<()> {
        self.check_not_mount_point(name)?;
        rustix::fs::unlinkat(&*self.fd, name, AtFlags::REMOVEDIR).map_err(error_code)
    }

    pub(super) fn rename(&self, name: &str, to: &Self, new_name: &str) -> Result<()> {
        self.check_same_mount(to)?;
        self.check_not_mount_point(name)?;
        to.check_not_mount_point(new_name)?;
        rustix::fs::renameat(&*self.fd, name, &*to.fd, new_name).map_err(error_code)
    }

    pub(super) fn stat(&self) -> Result<DescriptorStat> {
        Ok(stat_of(&self.fd.metadata()?))
    }

    pub(super) fn identity(&self) -> Result<FileId> {
        Ok(identity(&self.fd.metadata()?))
    }

    /// Itself, opened for more than looking up names.
    fn reopen(&self) -> Result<fs::File> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&*self.fd, ".", flags, Mode::empty()).map_err(error_code)?.into())
    }

    pub(super) fn set_times(&self, times: NewTimes) -> Result<()> {
        Ok(self.reopen()?.set_times(file_times(times))?)
    }

    pub(super) fn set_link_times(&self, name: &str, (accessed, modified): NewTimes) -> Result<()> {
        let time = |given: Option<SystemTime>| match given {
            Some(time) => {
                let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                let tv_sec = i64::try_from(since.as_secs()).unwrap_or(i64::MAX);
                Timespec { tv_sec, tv_nsec: since.subsec_nanos().into() }
            }
            None => Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        };
        let times = Timestamps { last_access: time(accessed), last_modification: time(modified) };
        rustix::fs::utimensat(&*self.fd, name, &times, AtFlags::SYMLINK_NOFOLLOW).map_err(error_code)
    }

    pub(super) fn sync(&self) -> Result<()> {
        Ok(self.reopen()?.sync_all()?)
    }

    /// Its names, to be read bit by bit.
    pub(super) fn list(&self) -> Result<ReadDir> {
        let here = self.identity()?;
        let inner = self.mount.submounts.read();
        let mounted = inner.iter().filter(|inner| inner.directory == here);
        let mounted: Vec<_> = mounted.map(|inner| (inner.name.clone(), inner.mount.kind())).collect();
        let entries = Dir::new(self.reopen()?).map_err(error_code)?;
        Ok(ReadDir { next_mounted: 0, mounted, entries })
    }
}

/// The names in a directory of the host: those of mounts, then the others.
pub(crate) struct ReadDir {
    mounted: Vec<(String, DescriptorType)>,
    /// How many of those have been told.
    next_mounted: usize,
    entries: Dir,
}

impl ReadDir {
    pub(super) fn next(&mut self) -> Result<Option<(String, DescriptorType)>> {
        if let Some(mounted) = self.mounted.get(self.next_mounted) {
            self.next_mounted += 1;
            return Ok(Some(mounted.clone()));
        }
        while let Some(entry) = self.entries.read() {
            let entry = entry.map_err(error_code)?;
            let name = entry.file_name().to_str().map_err(|_| ErrorCode::IllegalByteSequence)?;
            if name != "." && name != ".." && !self.mounted.iter().any(|(mounted, _)| mounted == name) {
                return Ok(Some((name.to_owned(), kind(entry.file_type()))));
            }
        }
        Ok(None)
    }
}

fn kind(file_type: FileType) -> DescriptorType {
    match file_type {
        FileType::Directory => DescriptorType::Directory,
        FileType::RegularFile => DescriptorType::RegularFile,
        FileType::Symlink => DescriptorType::SymbolicLink,
        _ => DescriptorType::Unknown,
    }
}

#[derive(Clone)]
pub(super) struct File {
    parent: Directory,
    name: String,
    metadata: fs::Metadata,
}

impl File {
    pub(super) fn is_writable(&self) -> bool {
        self.parent.is_writable()
    }

    /// A read-only mount of this file.
    pub(super) fn read_only(&self) -> Arc<Mount> {
        self.parent.read_only(Some(self.name.clone()))
    }

    pub(super) fn stat(&self) -> DescriptorStat {
        stat_of(&self.metadata)
    }

    pub(super) fn identity(&self) -> FileId {
        identity(&self.metadata)
    }

    pub(super) fn permissions(&self, credentials: &Credentials) -> Permissions {
        // A file that is mounted by itself is one of the kubelet's.
        let is_mount_root = matches!(self.parent.mount.source, Source::File(_));
        self.parent.mount.permissions(&self.metadata, credentials, is_mount_root)
    }

    pub(super) fn set_mode(&self, mode: u32) -> Result<()> {
        let file: fs::File =
            rustix::fs::openat(&*self.parent.fd, &self.name, STEP, Mode::empty()).map_err(error_code)?.into();
        if identity(&file.metadata()?) != self.identity() {
            return Err(ErrorCode::NoEntry);
        }
        Ok(system::set_mode(&file, mode)?)
    }

    /// Only ordinary files: others may do anything when they are opened.
    pub(super) fn open(&self, write: bool, truncate: bool) -> Result<fs::File> {
        if !self.metadata.is_file() {
            return Err(ErrorCode::NotPermitted);
        }
        // Should another kind of file have taken its place, it is not waited for.
        let mut flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        flags |= if write { OFlags::RDWR } else { OFlags::RDONLY };
        let opened = rustix::fs::openat(&*self.parent.fd, &self.name, flags, Mode::empty());
        let opened: fs::File = match opened {
            // To be written, and not read.
            Err(Errno::ACCESS) if write => {
                let flags = flags.difference(OFlags::RDWR) | OFlags::WRONLY;
                rustix::fs::openat(&*self.parent.fd, &self.name, flags, Mode::empty())
                    .map_err(error_code)?
                    .into()
            }
            opened => opened.map_err(error_code)?.into(),
        };
        if !opened.metadata()?.is_file() {
            return Err(ErrorCode::NotPermitted);
        }
        if truncate {
            opened.set_len(0)?;
        }
        Ok(opened)
    }
}

pub(super) fn append(file: &fs::File, mut bytes: &[u8]) -> Result<()> {
    while !bytes.is_empty() {
        match system::append_once(file, bytes) {
            Ok(0) => return Err(ErrorCode::Io),
            Ok(count) => bytes = &bytes[count..],
            Err(Errno::INTR) => {}
            // File systems that cannot: what others append at the same moment may be lost.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                return Ok(file.write_all_at(bytes, file.metadata()?.len())?);
            }
            Err(error) => return Err(error_code(error)),
        }
    }
    Ok(())
}

fn identity(metadata: &fs::Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

/// What the host's error is to a guest.
fn error_code(error: Errno) -> ErrorCode {
    match error {
        Errno::ROFS => ErrorCode::ReadOnly,
        Errno::XDEV => ErrorCode::CrossDevice,
        Errno::DQUOT => ErrorCode::Quota,
        other => ErrorCode::from(io::Error::from(other)),
    }
}

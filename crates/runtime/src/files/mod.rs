//! A container's files: one tree from `/` down, which all its instances share and nobody else sees.
//!
//! | below | is | written |
//! |---|---|---|
//! | the image's files | read where the image store has them, by all its containers | into a copy of the container's own |
//! | everything else | the container's own, gone with it | up to a quota, unless the root is read-only |
//! | a mount | a directory or file of the host, an image's files, or a volume in memory | as the pod says |
//!
//! wasmtime-wasi gives guests directories of the host, each for itself. With those a writable root would
//! be a copy of the image for every container, nothing would bound what a guest writes, a single file
//! could not be mounted, and links would end at the edge of a mount. So `wasi:filesystem` is implemented
//! here, over three things: [`tree`], names in memory over an image's files; [`host`], mounted
//! directories; and [`path`], the only place where paths and links are followed, always as text and from
//! the guest's own root. A container that writes nothing has no file of its own on the host, and one
//! that rests has none open.
//!
//! What a container wrote is removed when it has ended: nobody can look at it any more. What is left by
//! a runtime that was killed goes when the next one starts.

mod bucket;
mod cgroup;
mod descriptor;
mod device;
mod generated;
mod host;
mod host_device;
mod node;
mod operations;
mod path;
mod permissions;
pub(crate) mod proc;
mod quota;
mod restrictions;
mod stream;
mod system;
#[cfg(test)]
mod tests;
mod tree;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wasmtime::component::{HasData, Linker, ResourceTable};
use wasmtime_wasi::cli::WasiCliCtx;
use wasmtime_wasi::p2::bindings::filesystem::{preopens, types};

use crate::account::Account;
pub use bucket::Bucket;
use device::Device;
pub(crate) use device::StandardStream;
use generated::GeneratedDirectory;
pub(crate) use host::stat_without_links;
use host::{Mount, Source};
pub(crate) use host_device::{HostDevice, OpenDevice};
use node::{Directory, FileNode};
pub(crate) use node::{NewTimes, Open, Result as FileResult};
pub(crate) use operations::{FileDescription, Names, hash};
pub(crate) use path::{BaseDirectory, PATH_BYTES_MAX};
use path::{find, is_within, make_directories};
pub(crate) use permissions::{Credentials, Permissions};
use proc::MountTable;
pub(crate) use restrictions::Restrictions;
use tree::{Contents, Tree};

/// Files and directories that the instances of one container may have open at a time, since each may be
/// one that the host has open. The next one is refused as if memory were short.
const OPEN_MAX: usize = 1024;
/// Bytes that a volume in memory may hold when its pod sets no limit.
const MEMORY_BYTES_DEFAULT: u64 = 256 << 20;
/// A directory that programs expect, which few images have.
const TEMPORARY: &str = "tmp";
/// The volume of a pod's own `wasi:keyvalue` bucket: no volume of Kubernetes can have this name.
const KEY_VALUES: &str = "wasi:keyvalue";

/// The files of one container. Clones are the same ones.
#[derive(Clone)]
pub(crate) struct Root(Arc<Inner>);

struct Inner {
    /// There until it is dropped.
    top: Option<Arc<tree::Directory>>,
    writable: bool,
    /// Directories of the host that guests can write to, by their real paths.
    written: Vec<PathBuf>,
    mounts: Arc<MountTable>,
    /// The masked paths outside of `/proc`, for what is not looked up here: programs, and `/sys/fs/cgroup` at first.
    masks: Vec<String>,
    turns: Arc<Semaphore>,
    credentials: Arc<Credentials>,
    /// Of the pod.
    volumes: Arc<Volumes>,
    /// Its files stay while somebody has this.
    _image: Option<coracle_images::Root>,
}

/// What a container's files are made of.
pub(crate) struct Layout<'a> {
    pub(crate) image: Option<coracle_images::Root>,
    /// Where on the host its own files go; made for the first.
    pub(crate) folder: &'a Path,
    /// Bytes that it may write outside of its volumes.
    pub(crate) bytes_max: u64,
    pub(crate) writable: bool,
    /// Directories that must be there, by absolute paths.
    pub(crate) directories: &'a [&'a str],
    pub(crate) mounts: Vec<MountPoint>,
    pub(crate) restrictions: Restrictions<'a>,
    /// The kernel parameters that the pod sets.
    pub(crate) sysctls: HashMap<String, String>,
    /// The pod's volumes in memory.
    pub(crate) volumes: Arc<Volumes>,
    /// Who the container's programs are.
    pub(crate) credentials: Credentials,
    /// The user and the group to whom the image's files belong.
    pub(crate) image_owner: (u32, u32),
}

/// Something that is mounted into a container.
pub(crate) struct MountPoint {
    /// Where, as an absolute path.
    pub(crate) at: String,
    pub(crate) what: MountSource,
    pub(crate) writable: bool,
    /// The group to which it belongs (`fsGroup`), if it is one of the pod's volumes.
    pub(crate) group: Option<u32>,
}

pub(crate) enum MountSource {
    /// The real path of a directory of the host.
    Directory(PathBuf),
    /// That of a file.
    File(PathBuf),
    /// A file that is nowhere else, with this content.
    Text(String),
    Device(Device),
    HostDevice(HostDevice),
    Generated(GeneratedDirectory),
    /// A directory of an image.
    Image(coracle_images::Root, String),
    /// A directory of a volume in memory.
    Memory(Volume, String),
}

/// A mount cannot be made: where, and why.
#[derive(Debug)]
pub(crate) struct MountFailed {
    pub(crate) at: String,
    pub(crate) why: types::ErrorCode,
}

impl Root {
    /// Lays mounts over an image's files.
    ///
    /// # Errors
    /// When there is no place for one of them, or nothing to mount.
    pub(crate) fn new(layout: Layout<'_>) -> Result<Self, MountFailed> {
        let Layout { image, folder, bytes_max, writable, directories, mut mounts, volumes, .. } = layout;
        let contents = Contents::Disk(folder.to_path_buf());
        let (user, group) = layout.image_owner;
        let permissions = Permissions { mode: 0o755, user, group };
        let path = image.as_ref().map(coracle_images::Root::path);
        let top = Tree::create_root(contents, bytes_max, path, permissions);
        let root = Directory::Tree(Arc::clone(&top), true);
        // Those that others are mounted in come first.
        mounts.sort_by_cached_key(|mount| mount.at.matches('/').count());
        for (at, device) in device::ALL {
            let failed = |why| MountFailed { at: at.to_owned(), why };
            mount(&root, at, MountSource::Device(device), true, None).map_err(failed)?;
        }
        let table = MountTable::new(writable);
        let has_own_proc = mounts.iter().any(|mount| is_within(&mount.at, proc::PATH));
        if !has_own_proc {
            let directory = proc::directory(Arc::clone(&table), layout.sysctls);
            let directory =
                directory.masked(proc::PATH, layout.restrictions.masks(|mask| is_within(mask, proc::PATH)));
            mount(&root, proc::PATH, MountSource::Generated(directory), false, None)
                .map_err(|why| MountFailed { at: proc::PATH.to_owned(), why })?;
            table.add(proc::PATH.to_owned(), "proc", false);
        }
        let mut written = Vec::new();
        for MountPoint { at, what, writable, group } in mounts {
            if let (true, MountSource::Directory(path)) = (writable, &what) {
                written.push(path.clone());
            }
            let file_system = proc::file_system(&what);
            mount(&root, &at, what, writable, group).map_err(|why| MountFailed { at: at.clone(), why })?;
            table.add(at, file_system, writable);
        }
        for at in directories {
            let failed = |why| MountFailed { at: (*at).to_owned(), why };
            make_directories(&root, at).map_err(failed)?;
        }
        make_temporary(&root).map_err(|why| MountFailed { at: TEMPORARY.to_owned(), why })?;
        layout.restrictions.apply(&root, (!has_own_proc).then_some(proc::PATH))?;
        let (turns, credentials) = (Arc::new(Semaphore::new(OPEN_MAX)), Arc::new(layout.credentials));
        Ok(Self(Arc::new(Inner {
            top: Some(top),
            writable,
            written,
            mounts: table,
            masks: layout.restrictions.masks(|mask| !is_within(mask, proc::PATH)),
            turns,
            credentials,
            volumes,
            _image: image,
        })))
    }

    /// The directory `/`, as a guest has it.
    pub(crate) fn base(&self) -> BaseDirectory {
        match &self.0.top {
            Some(top) => {
                let directory = Directory::Tree(Arc::clone(top), self.0.writable);
                let who = (!self.0.credentials.is_root()).then(|| Arc::clone(&self.0.credentials));
                BaseDirectory { directory, is_root: true, who }
            }
            None => unreachable!("taken only when dropped"),
        }
    }

    /// The right to have one more file open; none where a guest has too many.
    pub(crate) fn open_file_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0.turns).try_acquire_owned().ok()
    }

    /// Who the container's programs are.
    pub(crate) fn credentials(&self) -> &Arc<Credentials> {
        &self.0.credentials
    }

    /// Shows the container's limits below `/sys/fs/cgroup`, unless something else is there.
    ///
    /// # Errors
    /// When there is no place for them.
    pub(crate) fn mount_cgroup_files(&self, account: &Arc<Account>) -> FileResult<()> {
        let Some(top) = &self.0.top else { return Ok(()) };
        let root = Directory::Tree(Arc::clone(top), true);
        let base = BaseDirectory::root(root.clone());
        if find(&base, cgroup::PATH.trim_start_matches('/'), true).is_ok_and(|found| found.node.is_some()) {
            return Ok(());
        }
        let directory = cgroup::directory(account).masked(cgroup::PATH, self.0.masks.clone());
        mount(&root, cgroup::PATH, MountSource::Generated(directory), false, None)?;
        self.0.mounts.add(cgroup::PATH.to_owned(), "cgroup2", false);
        Ok(())
    }

    /// Whether an absolute path is masked, or lies in a directory that is.
    pub(crate) fn is_masked(&self, path: &str) -> bool {
        self.0.masks.iter().any(|mask| is_within(path, mask))
    }

    /// Bytes that the container has written outside of its volumes.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.top.as_ref().map_or(0, |top| top.bytes())
    }

    /// A file as a guest would read it, by its absolute path. Waits for the disk.
    ///
    /// # Errors
    /// When there is none, or it has more than `bytes_max` bytes.
    pub(crate) fn read(&self, path: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
        let read = || -> node::Result<Vec<u8>> {
            let found = find(&self.base(), path.trim_start_matches('/'), true)?;
            let FileNode::File(file) = found.node()? else { return Err(types::ErrorCode::IsDirectory) };
            read_all(&file, bytes_max)
        };
        read().map_err(|code| io::Error::other(format!("{path}: {code}")))
    }

    /// Whether its guests can put something into this directory of the host.
    pub(crate) fn can_write(&self, directory: &Path) -> bool {
        self.0.written.iter().any(|written| directory.starts_with(written))
    }
}

/// A file of an image, by its absolute path. Waits for the disk.
///
/// # Errors
/// When there is none, or it has more than `bytes_max` bytes.
pub(crate) fn read_of_image(image: &coracle_images::Root, path: &str, bytes_max: u64) -> FileResult<Vec<u8>> {
    let top = Tree::create_root(Contents::Memory, 0, Some(image.path()), Permissions::of_root(0o755));
    let base = BaseDirectory::root(Directory::Tree(top, false));
    match find(&base, path.trim_start_matches('/'), true)?.node()? {
        FileNode::File(file) => read_all(&file, bytes_max),
        _ => Err(types::ErrorCode::IsDirectory),
    }
}

/// Everything in a file, unless that is more than `bytes_max`.
fn read_all(file: &node::File, bytes_max: u64) -> node::Result<Vec<u8>> {
    let file = file.open(false, false)?;
    let size = file.stat()?.size;
    if size > bytes_max {
        return Err(types::ErrorCode::FileTooLarge);
    }
    let mut bytes = vec![0; usize::try_from(size)?];
    let mut length = 0;
    while length < bytes.len() {
        match file.read(&mut bytes[length..], length as u64)? {
            0 => break,
            count => length += count,
        }
    }
    bytes.truncate(length);
    Ok(bytes)
}

fn mount(
    root: &Directory,
    at: &str,
    what: MountSource,
    writable: bool,
    group: Option<u32>,
) -> node::Result<()> {
    let source = match what {
        MountSource::Directory(path) => Source::Directory(path),
        MountSource::File(path) => Source::File(path),
        MountSource::Text(text) => {
            let top = Permissions::of_root(0o755);
            let file = Tree::create_root(Contents::Memory, text.len() as u64, None, top)
                .create_file("text", None)?;
            file.open(true, false)?.write(text.as_bytes(), None)?;
            Source::Text(file)
        }
        MountSource::Device(device) => Source::Device(device),
        MountSource::HostDevice(device) => Source::HostDevice(Arc::new(device)),
        MountSource::Generated(directory) => Source::Generated(directory),
        MountSource::Image(image, path) => {
            let top = Permissions::of_root(0o755);
            let top = Tree::create_root(Contents::Memory, 0, Some(image.path()), top);
            Source::Tree { top: below(top, &path, false)?, _image: Some(image) }
        }
        MountSource::Memory(volume, path) => {
            Source::Tree { top: below(volume.0, &path, true)?, _image: None }
        }
    };
    let (parent, name) = at.rsplit_once('/').ok_or(types::ErrorCode::Invalid)?;
    let parent = make_directories(root, parent)?;
    // A mount in the place of a link goes where the link leads.
    let base = BaseDirectory::root(root.clone());
    let found = find(&base, at.trim_start_matches('/'), true)?;
    let (parent, name) = found.place.unwrap_or((parent, name.to_owned()));
    parent.mount(&name, Mount::new(source, writable, group))
}

/// Makes the directory that everybody may write to.
fn make_temporary(root: &Directory) -> node::Result<()> {
    let base = BaseDirectory::root(root.clone());
    // One that the image has keeps its mode, and a volume its own.
    if find(&base, TEMPORARY, true)?.node.is_none()
        && let Directory::Tree(directory, _) = make_directories(root, TEMPORARY)?
    {
        directory.set_mode(0o1777)?;
    }
    Ok(())
}

/// A directory of a tree, made where it is not there if `make`.
fn below(top: Arc<tree::Directory>, path: &str, make: bool) -> node::Result<Arc<tree::Directory>> {
    let path = path.trim_matches('/');
    if path.is_empty() {
        return Ok(top);
    }
    let top = Directory::Tree(top, make);
    let node = match make {
        true => FileNode::Directory(make_directories(&top, path)?),
        false => find(&BaseDirectory::root(top), path, true)?.node()?,
    };
    match node {
        FileNode::Directory(Directory::Tree(directory, _)) => Ok(directory),
        _ => Err(types::ErrorCode::NotDirectory),
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let Some(top) = self.top.take() else { return };
        // Many files may have to be removed, for which no guest should wait.
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) if top.bytes() > 0 => drop(runtime.spawn_blocking(move || drop(top))),
            _ => drop(top),
        }
    }
}

impl fmt::Debug for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Root").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

/// Gives a file of the host a second name, unless that is there. No link on the way is followed.
///
/// # Errors
/// When the disk refuses, as between file systems.
pub(crate) fn link(from: &Path, to: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (from.parent(), from.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let parent = host::open_directory(parent).map_err(io::Error::other)?;
    match rustix::fs::linkat(&parent, name, rustix::fs::CWD, to, rustix::fs::AtFlags::empty()) {
        Err(rustix::io::Errno::EXIST) => Ok(()),
        linked => Ok(linked?),
    }
}

/// A directory in memory, which the containers of a pod share.
#[derive(Clone)]
pub(crate) struct Volume(Arc<tree::Directory>);

/// The volumes in memory of one pod, by name. They end with it, or with the runtime.
#[derive(Default)]
pub(crate) struct Volumes(Mutex<HashMap<String, Volume>>);

impl Volumes {
    /// The volume of this name, made for the first container. It holds `bytes_max` bytes; none is the
    /// default.
    /// Its files belong to `group`, if one is given.
    pub(crate) fn volume(&self, name: &str, bytes_max: Option<u64>, group: Option<u32>) -> Volume {
        let mut volumes = self.0.lock();
        let mode = if group.is_some() { 0o2777 } else { 0o777 };
        let top = Permissions { group: group.unwrap_or_default(), ..Permissions::of_root(mode) };
        let bytes_max = bytes_max.unwrap_or(MEMORY_BYTES_DEFAULT);
        let make = || Volume(Tree::create_root(Contents::Memory, bytes_max, None, top));
        volumes.entry(name.to_owned()).or_insert_with(make).clone()
    }
}

impl fmt::Debug for Volumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.lock().keys()).finish()
    }
}

/// A guest's files: what the bindings are implemented for. Without a root it has none.
pub(crate) struct Files<'a> {
    pub(crate) root: Option<&'a Root>,
    /// Its standard streams, which have names in `/dev`.
    pub(crate) cli: &'a mut WasiCliCtx,
    pub(crate) table: &'a mut ResourceTable,
}

struct HasFiles;

impl HasData for HasFiles {
    type Data<'a> = Files<'a>;
}

/// Defines the interfaces; those of the same names must already be there or allowed to be shadowed.
pub(crate) fn add_to_linker<T: Send + 'static>(
    linker: &mut Linker<T>,
    files: fn(&mut T) -> Files<'_>,
) -> wasmtime::Result<()> {
    preopens::add_to_linker::<T, HasFiles>(linker, files)?;
    types::add_to_linker::<T, HasFiles>(linker, files)
}

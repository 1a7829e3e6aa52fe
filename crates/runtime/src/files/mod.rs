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
pub(crate) use node::{NewTimes, OpenFile, Result as FileResult};
pub(crate) use operations::{DirStream, FileDescription, hash};
pub(crate) use path::{BaseDirectory, PATH_BYTES_MAX};
use path::{create_dir_all, is_within, resolve};
pub(crate) use permissions::{Credentials, Permissions};
use proc::MountTable;
pub(crate) use restrictions::Restrictions;
use tree::{Backing, Tree};

/// Files and directories that the instances of one container may have open at a time, since each may be
/// one that the host has open. The next one is refused as if memory were short.
const OPEN_MAX: usize = 1024;
/// Bytes that a volume in memory may hold when its pod sets no limit.
const MEMORY_BYTES_DEFAULT: u64 = 256 << 20;
/// A directory that programs expect, which few images have.
const TMP_DIR: &str = "tmp";
/// The volume of a pod's own `wasi:keyvalue` bucket: no volume of Kubernetes can have this name.
const KEY_VALUES: &str = "wasi:keyvalue";

/// The files of one container. Clones are the same ones.
#[derive(Clone)]
pub(crate) struct ContainerFs(Arc<Inner>);

struct Inner {
    /// There until it is dropped.
    top: Option<Arc<tree::Directory>>,
    writable: bool,
    /// Directories of the host that guests can write to, by their real paths.
    writable_host_dirs: Vec<PathBuf>,
    mounts: Arc<MountTable>,
    /// The masked paths outside of `/proc`, for what is not looked up here: programs, and `/sys/fs/cgroup` at first.
    masks: Vec<String>,
    open_permits: Arc<Semaphore>,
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
    pub(crate) upper_dir: &'a Path,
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
    pub(crate) target: String,
    pub(crate) source: MountSource,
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
    pub(crate) target: String,
    pub(crate) code: types::ErrorCode,
}

impl ContainerFs {
    /// Lays mounts over an image's files.
    ///
    /// # Errors
    /// When there is no place for one of them, or nothing to mount.
    pub(crate) fn new(layout: Layout<'_>) -> Result<Self, MountFailed> {
        let Layout { image, upper_dir, bytes_max, writable, directories, mut mounts, volumes, .. } = layout;
        let backing = Backing::Disk(upper_dir.to_path_buf());
        let (user, group) = layout.image_owner;
        let permissions = Permissions { mode: 0o755, user, group };
        let path = image.as_ref().map(coracle_images::Root::path);
        let top = Tree::create_root(backing, bytes_max, path, permissions);
        let root = Directory::Tree(Arc::clone(&top), true);
        // Those that others are mounted in come first.
        mounts.sort_by_cached_key(|mount| mount.target.matches('/').count());
        for (target, device) in device::ALL {
            let failed = |code| MountFailed { target: target.to_owned(), code };
            mount(&root, target, MountSource::Device(device), true, None).map_err(failed)?;
        }
        let table = MountTable::new(writable);
        let has_own_proc = mounts.iter().any(|mount| is_within(&mount.target, proc::PATH));
        if !has_own_proc {
            let directory = proc::directory(Arc::clone(&table), layout.sysctls);
            let directory =
                directory.masked(proc::PATH, layout.restrictions.masks(|mask| is_within(mask, proc::PATH)));
            mount(&root, proc::PATH, MountSource::Generated(directory), false, None)
                .map_err(|code| MountFailed { target: proc::PATH.to_owned(), code })?;
            table.add(proc::PATH.to_owned(), "proc", false);
        }
        let mut writable_host_dirs = Vec::new();
        for MountPoint { target, source, writable, group } in mounts {
            if let (true, MountSource::Directory(path)) = (writable, &source) {
                writable_host_dirs.push(path.clone());
            }
            let file_system = proc::fs_type(&source);
            mount(&root, &target, source, writable, group)
                .map_err(|code| MountFailed { target: target.clone(), code })?;
            table.add(target, file_system, writable);
        }
        for target in directories {
            let failed = |code| MountFailed { target: (*target).to_owned(), code };
            create_dir_all(&root, target).map_err(failed)?;
        }
        create_tmp(&root).map_err(|code| MountFailed { target: TMP_DIR.to_owned(), code })?;
        layout.restrictions.apply(&root, (!has_own_proc).then_some(proc::PATH))?;
        let (open_permits, credentials) = (Arc::new(Semaphore::new(OPEN_MAX)), Arc::new(layout.credentials));
        Ok(Self(Arc::new(Inner {
            top: Some(top),
            writable,
            writable_host_dirs,
            mounts: table,
            masks: layout.restrictions.masks(|mask| !is_within(mask, proc::PATH)),
            open_permits,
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
                let credentials = (!self.0.credentials.is_root()).then(|| Arc::clone(&self.0.credentials));
                BaseDirectory { directory, is_root: true, credentials }
            }
            None => unreachable!("taken only when dropped"),
        }
    }

    /// The right to have one more file open; none where a guest has too many.
    pub(crate) fn open_file_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0.open_permits).try_acquire_owned().ok()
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
        if resolve(&base, cgroup::PATH.trim_start_matches('/'), true).is_ok_and(|found| found.node.is_some())
        {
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
    pub(crate) fn used_bytes(&self) -> u64 {
        self.0.top.as_ref().map_or(0, |top| top.used_bytes())
    }

    /// A file as a guest would read it, by its absolute path. Waits for the disk.
    ///
    /// # Errors
    /// When there is none, or it has more than `bytes_max` bytes.
    pub(crate) fn read(&self, path: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
        let read = || -> node::Result<Vec<u8>> {
            let found = resolve(&self.base(), path.trim_start_matches('/'), true)?;
            let FileNode::File(file) = found.node()? else { return Err(types::ErrorCode::IsDirectory) };
            read_all(&file, bytes_max)
        };
        read().map_err(|code| io::Error::other(format!("{path}: {code}")))
    }

    /// Whether its guests can put something into this directory of the host.
    pub(crate) fn can_write(&self, directory: &Path) -> bool {
        self.0.writable_host_dirs.iter().any(|writable_host_dirs| directory.starts_with(writable_host_dirs))
    }
}

/// A file of an image, by its absolute path. Waits for the disk.
///
/// # Errors
/// When there is none, or it has more than `bytes_max` bytes.
pub(crate) fn read_image_file(
    image: &coracle_images::Root,
    path: &str,
    bytes_max: u64,
) -> FileResult<Vec<u8>> {
    let top = Tree::create_root(Backing::Memory, 0, Some(image.path()), Permissions::root_owned(0o755));
    let base = BaseDirectory::root(Directory::Tree(top, false));
    match resolve(&base, path.trim_start_matches('/'), true)?.node()? {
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
    target: &str,
    what: MountSource,
    writable: bool,
    group: Option<u32>,
) -> node::Result<()> {
    let source = match what {
        MountSource::Directory(path) => Source::Directory(path),
        MountSource::File(path) => Source::File(path),
        MountSource::Text(text) => {
            let top = Permissions::root_owned(0o755);
            let file =
                Tree::create_root(Backing::Memory, text.len() as u64, None, top).create_file("text", None)?;
            file.open(true, false)?.write(text.as_bytes(), None)?;
            Source::Text(file)
        }
        MountSource::Device(device) => Source::Device(device),
        MountSource::HostDevice(device) => Source::HostDevice(Arc::new(device)),
        MountSource::Generated(directory) => Source::Generated(directory),
        MountSource::Image(image, path) => {
            let top = Permissions::root_owned(0o755);
            let top = Tree::create_root(Backing::Memory, 0, Some(image.path()), top);
            Source::Tree { root: subdirectory(top, &path, false)?, _image: Some(image) }
        }
        MountSource::Memory(volume, path) => {
            Source::Tree { root: subdirectory(volume.0, &path, true)?, _image: None }
        }
    };
    let (parent, name) = target.rsplit_once('/').ok_or(types::ErrorCode::Invalid)?;
    let parent = create_dir_all(root, parent)?;
    // A mount in the place of a link goes where the link leads.
    let base = BaseDirectory::root(root.clone());
    let found = resolve(&base, target.trim_start_matches('/'), true)?;
    let (parent, name) = found.entry.unwrap_or((parent, name.to_owned()));
    parent.mount(&name, Mount::new(source, writable, group))
}

/// Makes the directory that everybody may write to.
fn create_tmp(root: &Directory) -> node::Result<()> {
    let base = BaseDirectory::root(root.clone());
    // One that the image has keeps its mode, and a volume its own.
    if resolve(&base, TMP_DIR, true)?.node.is_none()
        && let Directory::Tree(directory, _) = create_dir_all(root, TMP_DIR)?
    {
        directory.set_mode(0o1777)?;
    }
    Ok(())
}

/// A directory of a tree, made where it is not there if `make`.
fn subdirectory(top: Arc<tree::Directory>, path: &str, create: bool) -> node::Result<Arc<tree::Directory>> {
    let path = path.trim_matches('/');
    if path.is_empty() {
        return Ok(top);
    }
    let top = Directory::Tree(top, create);
    let node = match create {
        true => FileNode::Directory(create_dir_all(&top, path)?),
        false => resolve(&BaseDirectory::root(top), path, true)?.node()?,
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
            Ok(runtime) if top.used_bytes() > 0 => drop(runtime.spawn_blocking(move || drop(top))),
            _ => drop(top),
        }
    }
}

impl fmt::Debug for ContainerFs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Root").field("bytes", &self.used_bytes()).finish_non_exhaustive()
    }
}

/// Gives a file of the host a second name, unless that is there. No link on the way is followed.
///
/// # Errors
/// When the disk refuses, as between file systems.
pub(crate) fn hard_link(from: &Path, to: &Path) -> io::Result<()> {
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
    pub(crate) fn get_or_create(&self, name: &str, bytes_max: Option<u64>, group: Option<u32>) -> Volume {
        let mut volumes = self.0.lock();
        let mode = if group.is_some() { 0o2777 } else { 0o777 };
        let top = Permissions { group: group.unwrap_or_default(), ..Permissions::root_owned(mode) };
        let bytes_max = bytes_max.unwrap_or(MEMORY_BYTES_DEFAULT);
        let create = || Volume(Tree::create_root(Backing::Memory, bytes_max, None, top));
        volumes.entry(name.to_owned()).or_insert_with(create).clone()
    }
}

impl fmt::Debug for Volumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.lock().keys()).finish()
    }
}

/// A guest's files: what the bindings are implemented for. Without a root it has none.
pub(crate) struct Files<'a> {
    pub(crate) root: Option<&'a ContainerFs>,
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

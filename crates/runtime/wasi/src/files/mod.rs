//! A container's file system: one private tree from `/` down, shared by all its instances.
//!
//! | path | backed by | writes |
//! |---|---|---|
//! | the image's files | the image store, shared by all containers of the image | go to a per-container copy |
//! | everything else | per-container storage, removed with it | up to a quota, unless the root is read-only |
//! | a mount | a directory or file of the host, an image's files, or a volume in memory | up to the volume's quota, unless it is read-only |
//!
//! wasmtime-wasi only offers independent preopened host directories. With those, a writable root would need a
//! copy of the image per container, writes would be unbounded, single files could not be mounted, and
//! symlinks could not cross mounts. So `wasi:filesystem` is implemented here, in three parts: `tree`, an
//! in-memory overlay on the image; `host`, mounted host directories; and `path`, the only code that
//! resolves paths and symlinks, always within the guest's root. A container that writes nothing has no files
//! on the host, and an idle one has none open.
//!
//! A container's writable layer is deleted when it exits, since nothing can read it afterward. Leftovers of
//! a killed runtime are deleted at the next start.
//!
//! A worker process cannot use host paths, so every operation on one goes through [`coracle_file_broker`].

mod bucket;
mod ca_bundle;
mod capability;
mod cgroup;
mod chunks;
mod descriptor;
mod device;
mod generated;
mod host;
mod host_device;
mod listing;
mod node;
mod operations;
mod ownership;
pub(crate) mod p3;
mod path;
mod permissions;
mod permit;
mod private;
mod proc;
mod quota;
mod restrictions;
mod run;
mod space;
mod sqlite_locks;
mod stream;
mod system;
#[cfg(test)]
mod tests;
mod tree;
mod tree_file;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use coracle_file_broker::{Location, Open};
use coracle_file_quota::{Quota, VolumeLimit, VolumeQuota};
use coracle_pod_network::SocketTable;
use coracle_util::budget::Budget;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use wasmtime::component::{HasData, Linker, ResourceTable};
use wasmtime_wasi::cli::WasiCliCtx;
pub use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode as FileError;
use wasmtime_wasi::p2::bindings::filesystem::{preopens, types};

use crate::account::Account;
pub(crate) use bucket::Bucket;
pub(crate) use ca_bundle::CA_BUNDLE_PATH;
pub use ca_bundle::node_ca_bundle;
use device::Device;
pub(crate) use device::StandardStream;
use generated::GeneratedDirectory;
use host::{Mount, MountBacking, Place};
pub use host_device::HostDevice;
pub(crate) use host_device::OpenDevice;
use listing::Listings;
use node::{Directory, FileNode};
pub(crate) use node::{NewTimes, OpenFile, Result as FileResult};
pub(crate) use operations::{DirStream, FileDescription, guest_file_id};
pub use ownership::Ownership;
pub(crate) use path::{BaseDirectory, PATH_BYTES_MAX};
use path::{create_dir_all, is_within, resolve};
pub use permissions::Credentials;
pub(crate) use permissions::Permissions;
pub(crate) use permit::OpenPermit;
pub use private::is_private;
use proc::MountTable;
pub use proc::SYSCTLS;
pub use restrictions::Restrictions;
pub(crate) use run::{OutputDirectory, OutputFiles};
pub(crate) use sqlite_locks::{LockMode, SqliteLocks};
pub use system::path_of_open;
use tree::{Backing, Tree};

/// Maximum open files and directories per container, since each may hold a host descriptor. Further opens
/// fail with `InsufficientMemory`.
const OPEN_MAX: usize = 1024;
/// Size limit of an in-memory volume if the pod sets none.
const MEMORY_BYTES_DEFAULT: u64 = 256 << 20;
/// A directory that programs expect, which few images have.
const TMP_DIR: &str = "tmp";

/// A shared handle to one container's file system.
#[derive(Clone)]
pub struct ContainerFs(
    Arc<Inner>,
    /// The directory that this handle presents as `/`, if that is not the container's root.
    Option<Directory>,
);

struct Inner {
    /// `None` only during drop.
    top: Option<Arc<tree::Directory>>,
    writable: bool,
    mounts: Arc<MountTable>,
    /// Masked paths outside `/proc`, for what mounts cannot mask: programs, and the later `/sys/fs/cgroup`
    /// mount.
    masks: Vec<String>,
    has_node_ca_bundle: bool,
    open_permits: Arc<Semaphore>,
    /// The node-local key-value stores. No path leads there.
    node_stores: Option<Arc<Mount>>,
    credentials: Arc<Credentials>,
    /// The pod's in-memory volumes.
    volumes: Arc<Volumes>,
}

/// The parameters of a container's file system.
pub struct Layout<'a> {
    /// The image's directory. The caller keeps it, and those of mounted images, on disk.
    pub image: Option<PathBuf>,
    /// Host directory of the writable layer; created with its first file. Its parent must exist.
    pub upper_dir: &'a Path,
    /// Limit of the writable layer in bytes; volumes do not count.
    pub bytes_max: u64,
    /// The container's quota, which the writable layer also counts against.
    pub quota: Quota,
    /// Whether the root file system accepts writes.
    pub writable: bool,
    /// The contents of a built-in image, which has no directory on the host: paths, with the text of each file.
    pub builtin: &'a [(String, Option<String>)],
    /// The result of [`node_ca_bundle`].
    pub ca_bundle: Option<PathBuf>,
    /// Absolute paths of directories to create if missing.
    pub directories: &'a [&'a str],
    /// The container's volumes, devices and generated files.
    pub mounts: Vec<MountPoint>,
    /// The paths that the security context hides or protects.
    pub restrictions: Restrictions<'a>,
    /// The kernel parameters that the pod sets.
    pub sysctls: HashMap<String, String>,
    /// The pod's listening sockets.
    pub sockets: SocketTable,
    /// The pod's in-memory volumes.
    pub volumes: Arc<Volumes>,
    /// The user and groups that the container runs as.
    pub credentials: Credentials,
    /// The UID and GID that own the image's files.
    pub image_owner: (u32, u32),
}

/// A mount to create in a container.
pub struct MountPoint {
    /// The absolute path in the container.
    pub target: String,
    /// What appears at `target`.
    pub source: MountSource,
    /// Whether the container may change it.
    pub writable: bool,
    /// Who owns the files, as the container sees them.
    pub ownership: Ownership,
    /// The storage limit of a source on the host, if it has one.
    pub limit: Option<VolumeLimit>,
}

/// What backs a mount.
pub enum MountSource {
    /// The canonical path of a host directory.
    Directory(PathBuf),
    /// The canonical path of a host file.
    File(PathBuf),
    /// An in-memory file with this content.
    Text(String),
    /// An emulated device, such as `/dev/null`.
    Device(Device),
    /// A device of the host.
    HostDevice(HostDevice),
    /// A directory whose files the runtime generates, such as `/proc`.
    Generated(GeneratedDirectory),
    /// A directory of an image.
    Image(PathBuf, String),
    /// A directory of an in-memory volume.
    Memory(Volume, String),
}

/// A mount could not be created.
#[derive(Debug)]
pub struct MountFailed {
    /// The path in the container.
    pub target: String,
    /// The cause.
    pub code: types::ErrorCode,
}

impl ContainerFs {
    /// Builds the file system from an image and mounts.
    ///
    /// # Errors
    /// If a mount point cannot be created or a source is missing.
    pub fn new(layout: Layout<'_>) -> Result<Self, MountFailed> {
        let Layout { image, upper_dir, bytes_max, writable, directories, mut mounts, volumes, .. } = layout;
        let budget = &volumes.budget;
        let backing = Backing::Disk(upper_dir.to_path_buf(), layout.quota);
        let (user, group) = layout.image_owner;
        let permissions = Permissions { mode: 0o755, user, group };
        let top = Tree::create_root(backing, (bytes_max, budget), image.as_deref(), permissions);
        if let Some(listings) = volumes.listings.get() {
            top.use_listings(listings);
        }
        let root = Directory::Tree(Arc::clone(&top), true);
        for (path, text) in layout.builtin {
            create_builtin(&top, path, text.as_deref())
                .map_err(|code| MountFailed { target: path.clone(), code })?;
        }
        // A mount below `/tmp` would otherwise create it as a directory that only root can write to.
        create_tmp(&root).map_err(|code| MountFailed { target: TMP_DIR.to_owned(), code })?;
        // Mount parents before their children.
        mounts.sort_by_cached_key(|mount| mount.target.matches('/').count());
        for (target, device) in device::ALL {
            let failed = |code| MountFailed { target: target.to_owned(), code };
            mount(&root, target, MountSource::Device(device), true, Ownership::default(), budget)
                .map_err(failed)?;
        }
        let table = MountTable::new(writable);
        let has_own_proc = mounts.iter().any(|mount| is_within(&mount.target, proc::PATH));
        if !has_own_proc {
            let directory = proc::directory(Arc::clone(&table), layout.sysctls, layout.sockets);
            let directory = directory.masked(
                proc::PATH,
                layout.restrictions.masked_paths_matching(|mask| is_within(mask, proc::PATH)),
            );
            mount(
                &root,
                proc::PATH,
                MountSource::Generated(directory.charged_to(budget)),
                false,
                Ownership::default(),
                budget,
            )
            .map_err(|code| MountFailed { target: proc::PATH.to_owned(), code })?;
            table.add(proc::PATH.to_owned(), "proc", false, None);
        }
        let has_node_ca_bundle = ca_bundle::mount_node_bundle(&root, layout.ca_bundle, &mounts, budget);
        let mut node_stores = None;
        for MountPoint { target, source, writable, ownership, limit } in mounts {
            let is_in_volume = |path: &PathBuf| limit.as_ref().is_some_and(|limit| limit.root != *path);
            let is_pinned = matches!(&source, MountSource::File(path) if is_in_volume(path));
            let quota = limit.map(|limit| volumes.quota(limit, &source)).unwrap_or_default();
            if target == coracle_cri::NODE_STORES_PATH
                && let MountSource::Directory(dir) = source
            {
                node_stores =
                    Some(Mount::with_quota(MountBacking::Directory(dir), writable, ownership, quota, None));
                continue;
            }
            let file_system = proc::fs_type(&source);
            let size = match &source {
                MountSource::Memory(volume, _) => Some(volume.bytes_max),
                _ => None,
            };
            let failed = |code| MountFailed { target: target.clone(), code };
            let pinned = match &source {
                MountSource::File(path) if is_pinned => {
                    let open = || coracle_file_broker::open(Location::Canonical(path), Open::Inspect);
                    Some(quota.open(open).map_err(host::error_code).map_err(failed)?)
                }
                _ => None,
            };
            let backing = backing_of(source, budget).map_err(failed)?;
            attach(&root, &target, Mount::with_quota(backing, writable, ownership, quota, pinned))
                .map_err(failed)?;
            table.add(target, file_system, writable, size);
        }
        for target in directories {
            let failed = |code| MountFailed { target: (*target).to_owned(), code };
            create_dir_all(&root, target).map_err(failed)?;
        }
        layout.restrictions.apply(&root, (!has_own_proc).then_some(proc::PATH))?;
        let open_permits = Arc::new(Semaphore::new(OPEN_MAX));
        let credentials = Arc::new(layout.credentials);
        Ok(Self(
            Arc::new(Inner {
                top: Some(top),
                writable,
                mounts: table,
                masks: layout.restrictions.masked_paths_matching(|mask| !is_within(mask, proc::PATH)),
                has_node_ca_bundle,
                open_permits,
                node_stores,
                credentials,
                volumes,
            }),
            None,
        ))
    }

    /// The directory `/`, with the guest's credentials.
    pub(crate) fn root_directory(&self) -> BaseDirectory {
        match &self.0.top {
            Some(top) => {
                let directory =
                    self.1.clone().unwrap_or_else(|| Directory::Tree(Arc::clone(top), self.0.writable));
                let credentials = (!self.0.credentials.is_root()).then(|| Arc::clone(&self.0.credentials));
                BaseDirectory { directory, is_root: true, credentials }
            }
            None => unreachable!("taken only when dropped"),
        }
    }

    /// Returns a read-only view whose root is the image's directory at the absolute `path`.
    ///
    /// # Errors
    /// If there is no such directory.
    pub(crate) fn read_only_subtree(&self, path: &str) -> FileResult<Self> {
        match resolve(&self.root_directory(), path.trim_start_matches('/'), true)?.node()? {
            FileNode::Directory(Directory::Tree(tree, _)) => {
                Ok(Self(Arc::clone(&self.0), Some(Directory::Tree(tree, false))))
            }
            _ => Err(types::ErrorCode::NotDirectory),
        }
    }

    /// Acquires a permit for one open file, or returns `None` at the container's or the pod's limit.
    pub(crate) fn open_file_permit(&self) -> Option<OpenPermit> {
        OpenPermit::acquire(&self.0.open_permits, &self.0.volumes.budget)
    }

    /// The user and groups that the container runs as.
    pub(crate) fn credentials(&self) -> &Arc<Credentials> {
        &self.0.credentials
    }

    /// Mounts the container's cgroup files at `/sys/fs/cgroup`, unless that path exists.
    ///
    /// # Errors
    /// If the mount point cannot be created.
    pub(crate) fn mount_cgroup_files(&self, account: &Arc<Account>) -> FileResult<()> {
        let Some(top) = &self.0.top else { return Ok(()) };
        let root = Directory::Tree(Arc::clone(top), true);
        let base = BaseDirectory::root(root.clone());
        if resolve(&base, cgroup::PATH.trim_start_matches('/'), true).is_ok_and(|found| found.node.is_some())
        {
            return Ok(());
        }
        let directory = cgroup::directory(account).masked(cgroup::PATH, self.0.masks.clone());
        mount(
            &root,
            cgroup::PATH,
            MountSource::Generated(directory),
            false,
            Ownership::default(),
            account.budget(),
        )?;
        self.0.mounts.add(cgroup::PATH.to_owned(), "cgroup2", false, None);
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

    /// Reads a file by absolute path, with the guest's permissions. Blocking.
    ///
    /// # Errors
    /// If the file cannot be read or is larger than `bytes_max`.
    pub(crate) fn read(&self, path: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
        let read = || -> node::Result<Vec<u8>> {
            let found = resolve(&self.root_directory(), path.trim_start_matches('/'), true)?;
            let FileNode::File(file) = found.node()? else { return Err(types::ErrorCode::IsDirectory) };
            read_all(&file, bytes_max)
        };
        read().map_err(|code| {
            let kind = match code {
                types::ErrorCode::NoEntry => io::ErrorKind::NotFound,
                types::ErrorCode::NotDirectory => io::ErrorKind::NotADirectory,
                _ => io::ErrorKind::Other,
            };
            io::Error::new(kind, format!("{path}: {code}"))
        })
    }

    /// Whether the file at [`CA_BUNDLE_PATH`] is the node's.
    pub(crate) fn has_node_ca_bundle(&self) -> bool {
        self.0.has_node_ca_bundle
    }
}

/// Reads a file of an image by absolute path. Blocking.
///
/// # Errors
/// If the file cannot be read or is larger than `bytes_max`.
pub fn read_image_file(image: &Path, path: &str, bytes_max: u64) -> FileResult<Vec<u8>> {
    let top = Tree::create_root(
        Backing::Memory,
        (0, &Budget::default()),
        Some(image),
        Permissions::root_owned(0o755),
    );
    let base = BaseDirectory::root(Directory::Tree(top, false));
    match resolve(&base, path.trim_start_matches('/'), true)?.node()? {
        FileNode::File(file) => read_all(&file, bytes_max),
        _ => Err(types::ErrorCode::IsDirectory),
    }
}

/// Reads a whole file; fails if it is larger than `bytes_max`.
fn read_all(file: &node::File, bytes_max: u64) -> node::Result<Vec<u8>> {
    let file = file.open(false, false)?;
    let size = file.stat()?.size;
    if size > bytes_max {
        return Err(types::ErrorCode::FileTooLarge);
    }
    read_prefix(&file, size)
}

/// Reads the first `size` bytes of a file, or fewer if it is shorter.
fn read_prefix(file: &OpenFile, size: u64) -> node::Result<Vec<u8>> {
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
    ownership: Ownership,
    budget: &Budget,
) -> node::Result<()> {
    attach(root, target, Mount::new(backing_of(what, budget)?, writable, ownership))
}

fn backing_of(source: MountSource, budget: &Budget) -> node::Result<MountBacking> {
    Ok(match source {
        MountSource::Directory(path) => MountBacking::Directory(path),
        MountSource::File(path) => MountBacking::File(Place::Path(path)),
        MountSource::Text(text) => {
            let top = Permissions::root_owned(0o755);
            let file = Tree::create_root(Backing::Memory, (text.len() as u64, budget), None, top)
                .create_file("text", None)?;
            file.open(true, false)?.write(text.as_bytes(), None)?;
            MountBacking::Text(file)
        }
        MountSource::Device(device) => MountBacking::Device(device),
        MountSource::HostDevice(device) => MountBacking::HostDevice(Arc::new(device)),
        MountSource::Generated(directory) => MountBacking::Generated(directory),
        MountSource::Image(image, path) => {
            let top = Permissions::root_owned(0o755);
            let top = Tree::create_root(Backing::Memory, (0, budget), Some(image.as_path()), top);
            MountBacking::Tree(subdirectory(top, &path, false)?)
        }
        MountSource::Memory(volume, path) => MountBacking::Tree(volume.sub_path(&path)?),
    })
}

fn attach(root: &Directory, target: &str, mount: Arc<Mount>) -> node::Result<()> {
    let (parent, name) = target.rsplit_once('/').ok_or(types::ErrorCode::Invalid)?;
    let parent = create_dir_all(root, parent)?;
    // If the mount point is a symlink, mount on its target.
    let base = BaseDirectory::root(root.clone());
    let found = resolve(&base, target.trim_start_matches('/'), true)?;
    let (parent, name) = found.entry.unwrap_or((parent, name.to_owned()));
    parent.mount(&name, mount)
}

/// Creates a world-writable `/tmp`.
fn create_tmp(root: &Directory) -> node::Result<()> {
    let base = BaseDirectory::root(root.clone());
    // A `/tmp` from the image keeps its mode.
    if resolve(&base, TMP_DIR, true)?.node.is_none()
        && let Directory::Tree(directory, _) = create_dir_all(root, TMP_DIR)?
    {
        directory.set_mode(0o1777)?;
    }
    Ok(())
}

/// Creates a file or directory of a built-in image in the writable layer.
fn create_builtin(top: &Arc<tree::Directory>, path: &str, text: Option<&str>) -> node::Result<()> {
    let Some(text) = text else { return subdirectory(Arc::clone(top), path, true).map(drop) };
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
    let file = subdirectory(Arc::clone(top), parent, true)?.create_file(name, None)?;
    file.open(true, false)?.write(text.as_bytes(), None)?;
    Ok(())
}

/// Resolves a directory in a tree, creating it if it is missing and `create` is set.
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
        // Deleting many files is slow and must not block a guest thread.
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

/// Hard-links a host file, unless `to` exists. Follows no symlinks in `from`.
///
/// # Errors
/// If the link cannot be created, for example across file systems.
pub fn hard_link(from: &Path, to: &Path) -> io::Result<()> {
    match coracle_file_broker::hard_link(Location::Canonical(from), Location::Trusted(to)) {
        Err(rustix::io::Errno::EXIST) => Ok(()),
        linked => Ok(linked?),
    }
}

/// An in-memory volume, shared by the containers of a pod.
#[derive(Clone)]
pub struct Volume {
    root: Arc<tree::Directory>,
    bytes_max: u64,
}

impl Volume {
    /// The directory at `path`. A missing one is created with the volume's mode, as for `subPath` on disk.
    fn sub_path(&self, path: &str) -> node::Result<Arc<tree::Directory>> {
        match subdirectory(Arc::clone(&self.root), path, false) {
            Err(types::ErrorCode::NoEntry) => {}
            found => return found,
        }
        let created = subdirectory(Arc::clone(&self.root), path, true)?;
        created.set_mode(self.root.permissions()?.mode)?;
        Ok(created)
    }
}

/// A pod's in-memory volumes, and the quotas of its other volumes. They last until the pod or the runtime ends.
#[derive(Default)]
pub struct Volumes {
    by_name: Mutex<HashMap<String, Volume>>,
    /// The pod's budget, which all its file systems are charged to.
    budget: Budget,
    namespace_quota: Quota,
    ephemeral_quota: Quota,
    /// Keeps the pod's directories counted while none of its containers runs.
    quotas: Mutex<Vec<VolumeQuota>>,
    /// See [`Self::cache_image_directories`].
    listings: OnceLock<Arc<Listings>>,
}

impl Volumes {
    /// Creates an empty set of volumes, whose contents are charged to the pod's `budget`.
    pub fn new(namespace: &str, budget: Budget) -> Self {
        let namespace_quota = Quota::of_namespace(namespace);
        let ephemeral_quota = namespace_quota.child(None);
        Self { budget, namespace_quota, ephemeral_quota, ..Self::default() }
    }

    /// Makes the pod's later containers share what they read of their images' directories.
    pub fn cache_image_directories(&self) {
        self.listings.get_or_init(Arc::default);
    }

    /// The quota of the pod's ephemeral storage.
    pub fn ephemeral_quota(&self) -> &Quota {
        &self.ephemeral_quota
    }

    fn quota(&self, limit: VolumeLimit, source: &MountSource) -> VolumeQuota {
        let parent = if limit.ephemeral { &self.ephemeral_quota } else { &self.namespace_quota };
        let quota = VolumeQuota::shared(limit, parent);
        let mut retained = self.quotas.lock();
        if matches!(source, MountSource::Directory(_)) && !retained.iter().any(|known| known.is_same(&quota))
        {
            retained.push(quota.clone());
        }
        quota
    }

    /// Returns the named volume, creating it on first use. `bytes_max` is its size limit (`None` for the
    /// default), and `group` owns its files.
    pub fn get_or_create(&self, name: &str, bytes_max: Option<u64>, group: Option<u32>) -> Volume {
        let mut volumes = self.by_name.lock();
        // The root of a tmpfs has the sticky bit.
        let mode = if group.is_some() { 0o3777 } else { 0o1777 };
        let top = Permissions { group: group.unwrap_or_default(), ..Permissions::root_owned(mode) };
        let bytes_max = bytes_max.unwrap_or(MEMORY_BYTES_DEFAULT);
        let create = || Volume {
            root: Tree::create_root(Backing::Memory, (bytes_max, &self.budget), None, top),
            bytes_max,
        };
        volumes.entry(name.to_owned()).or_insert_with(create).clone()
    }
}

impl fmt::Debug for Volumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.by_name.lock().keys()).finish()
    }
}

/// Host state for the `wasi:filesystem` bindings. Without `root` the guest has no files.
pub(crate) struct Files<'a> {
    pub(crate) root: Option<&'a ContainerFs>,
    /// The guest's standard streams, for `/dev/stdin` and its siblings.
    pub(crate) cli: &'a mut WasiCliCtx,
    pub(crate) table: &'a mut ResourceTable,
    pub(crate) sqlite_locks: &'a mut SqliteLocks,
}

struct HasFiles;

impl HasData for HasFiles {
    type Data<'a> = Files<'a>;
}

/// Adds `wasi:filesystem` to the linker. If it is already defined, shadowing must be allowed.
pub(crate) fn add_to_linker<T: Send + 'static>(
    linker: &mut Linker<T>,
    files: fn(&mut T) -> Files<'_>,
) -> wasmtime::Result<()> {
    preopens::add_to_linker::<T, HasFiles>(linker, files)?;
    types::add_to_linker::<T, HasFiles>(linker, files)
}

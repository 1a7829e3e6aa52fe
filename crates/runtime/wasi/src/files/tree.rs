//! File trees managed by the runtime: a container's writable overlay on its image, and in-memory volumes.
//!
//! Directory entries live in memory. An image directory is loaded on first lookup, after which the tree owns
//! its entries, so deletes and renames need no overlayfs-style whiteouts. File content is read from the image
//! until the first write copies it up. All containers of an image thus share its files, and none can modify
//! them.
//!
//! Locking: an operation on two directories holds `rename_lock` exclusively; any other holds it shared and
//! locks one directory.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use coracle_file_broker::{self as broker, Location, Open};
use coracle_file_quota::{ENTRY_BYTES, Quota};
use coracle_util::budget::Budget;
use parking_lot::{Mutex, MutexGuard, RwLock};
use rustix::io::Errno;
use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorStat, DescriptorType, ErrorCode};

use super::chunks::Chunks;
use super::host::{Mount, error_code};
use super::listing::{self, Entry, EntryKind, Listings};
use super::node::{FileId, Link, Result, stat};
use super::permissions::{Credentials, Permissions};
use super::quota::TreeQuota;
use super::space::Space;
use super::tree_file::{Content, File};
use crate::thread_usage::blocked_count;

/// The next tree's device number. Starts above those of real devices, to keep file ids unique.
static NEXT_DEVICE: AtomicU64 = AtomicU64::new(1 << 63);

/// The permission bits of `st_mode`, without the file type.
pub(super) const MODE_BITS: u32 = 0o7777;
/// An inline operation that blocks and takes longer than this has waited for the disk.
const INLINE_TIME_MAX: Duration = Duration::from_millis(1);
/// Number of operations sent to the blocking pool after a slow inline one.
const OFFLOADED_OPERATIONS: u32 = 1000;

/// State shared by all files of one tree.
pub(super) struct Tree {
    pub(super) device: u64,
    /// The next inode number.
    next_inode: AtomicU64,
    rename_lock: RwLock<()>,
    backing: Backing,
    pub(super) quota: TreeQuota,
    /// Operations still to be sent to the blocking pool after a slow inline one.
    offloads_left: AtomicU32,
    /// The UID and GID that own the image's files.
    pub(super) owner: (u32, u32),
    /// Set if the pod caches the image's directories.
    listings: OnceLock<Arc<Listings>>,
}

/// Where a tree stores file contents.
pub(super) enum Backing {
    /// In numbered files in this directory, which is created on first use. They count against the quota too.
    Disk(PathBuf, Quota),
    Memory,
}

impl Tree {
    /// Creates a tree, empty or overlaying `image`, and returns its root. Only the modes of image files are
    /// known; they get the root's owner.
    pub(super) fn create_root(
        backing: Backing,
        (bytes_max, budget): (u64, &Budget),
        image: Option<&Path>,
        permissions: Permissions,
    ) -> Arc<Directory> {
        let content = match &backing {
            Backing::Disk(_, parent) => parent.child(Some(bytes_max)),
            Backing::Memory => Quota::default().child(Some(bytes_max)),
        };
        let tree = Arc::new(Self {
            device: NEXT_DEVICE.fetch_add(1, Ordering::Relaxed),
            next_inode: AtomicU64::new(1),
            rename_lock: RwLock::default(),
            quota: TreeQuota::new(content, budget, matches!(backing, Backing::Memory) && image.is_none()),
            backing,
            offloads_left: AtomicU32::new(0),
            owner: (permissions.user, permissions.group),
            listings: OnceLock::new(),
        });
        Directory::new(&tree, image.map(Into::into), permissions)
    }

    /// Runs an operation on this thread, unless the disk was slow recently. A thread switch costs more than most.
    pub(super) fn run_inline<T>(&self, operation: impl FnOnce() -> Option<T>) -> Option<T> {
        let decrement = |left: u32| left.checked_sub(1);
        if self.offloads_left.try_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok() {
            return None;
        }
        let started_at = Instant::now();
        let blocked = blocked_count();
        let output = operation();
        // On a busy machine, most slow operations were only preempted.
        if started_at.elapsed() > INLINE_TIME_MAX && (blocked.is_none() || blocked_count() != blocked) {
            self.offloads_left.store(OFFLOADED_OPERATIONS, Ordering::Relaxed);
        }
        output
    }

    pub(super) fn allocate_inode(&self) -> u64 {
        self.next_inode.fetch_add(1, Ordering::Relaxed)
    }

    fn new_link(&self, target: String) -> Result<Arc<Link>> {
        let charge = self.quota.reserve_link(&target)?;
        Ok(Link::new(target, (self.device, self.allocate_inode()), charge))
    }

    /// Allocates storage for a new file.
    pub(super) fn new_content(&self) -> Result<Content> {
        let Backing::Disk(dir, _) = &self.backing else {
            return Ok(Content::Memory { bytes: Chunks::default(), modified: SystemTime::now() });
        };
        self.quota.charge(ENTRY_BYTES)?;
        let path = dir.join(self.allocate_inode().to_string());
        let create = || broker::open(Location::Trusted(&path), Open::Create(0o600));
        let created = match create() {
            Err(Errno::NOENT) => match broker::create_directory(Location::Trusted(dir), 0o700) {
                Ok(()) | Err(Errno::EXIST) => create(),
                Err(error) => Err(error),
            },
            created => created,
        };
        let file = created.map_err(error_code).inspect_err(|_| self.quota.release(ENTRY_BYTES))?;
        self.quota.check_disk(&file, ENTRY_BYTES).inspect_err(|_| self.remove_stored(&path))?;
        Ok(Content::Stored { path, is_owned: true, open: Some(Arc::new(file)), size: Some(0) })
    }

    /// Deletes a file that [`Self::new_content`] has created. The caller releases its content from the quota.
    pub(super) fn remove_stored(&self, path: &Path) {
        if let Err(error) = broker::remove_file(Location::Trusted(path))
            && error != Errno::NOENT
        {
            tracing::debug!(path = %path.display(), %error, "failed to delete file; deferring cleanup until the container is removed");
        }
        self.quota.release(ENTRY_BYTES);
    }
}

/// The permissions of an image file: its mode on disk, with the given owner.
pub(super) fn image_permissions(path: &Path, (user, group): (u32, u32)) -> Result<Permissions> {
    Ok(Permissions { mode: broker::metadata(path)?.mode() & MODE_BITS, user, group })
}

/// A directory entry.
#[derive(Clone)]
pub(super) enum TreeInode {
    Directory(Arc<Directory>),
    File(Arc<File>),
    Link(Arc<Link>),
    Mount(Arc<Mount>),
}

impl TreeInode {
    fn kind(&self) -> DescriptorType {
        match self {
            Self::Directory(_) => DescriptorType::Directory,
            Self::File(_) => DescriptorType::RegularFile,
            Self::Link(_) => DescriptorType::SymbolicLink,
            Self::Mount(mount) => mount.kind(),
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Directory(one), Self::Directory(other)) => Arc::ptr_eq(one, other),
            (Self::File(one), Self::File(other)) => Arc::ptr_eq(one, other),
            (Self::Link(one), Self::Link(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

pub(crate) struct Directory {
    tree: Arc<Tree>,
    inode: u64,
    state: Mutex<DirectoryState>,
}

struct DirectoryState {
    /// The image directory, until its entries are loaded.
    unloaded: Option<Arc<Path>>,
    nodes: BTreeMap<Arc<str>, TreeInode>,
    modified: SystemTime,
    permissions: Permissions,
    /// Set once the directory is removed; no entries can be added afterward.
    removed: bool,
}

impl DirectoryState {
    fn get(&self, name: &str) -> Result<&TreeInode> {
        self.nodes.get(name).ok_or(ErrorCode::NoEntry)
    }

    fn load(&mut self, tree: &Arc<Tree>) -> Result<()> {
        let Some(path) = &self.unloaded else { return Ok(()) };
        let mut nodes = BTreeMap::new();
        let mut charge = tree.quota.begin_load();
        let mut add = |entry: &Entry| -> Result<()> {
            let path = path.join(&entry.name);
            charge.add_entry(path.as_os_str().len())?;
            let node = match &entry.kind {
                EntryKind::Directory { mode } => {
                    let (user, group) = tree.owner;
                    let permissions = Permissions { mode: *mode, user, group };
                    TreeInode::Directory(Directory::new(tree, Some(path.into()), permissions))
                }
                EntryKind::Link { target } => TreeInode::Link(tree.new_link(target.clone())?),
                EntryKind::File => {
                    let content = Content::Stored { path, is_owned: false, open: None, size: None };
                    TreeInode::File(File::new(tree, content, None))
                }
            };
            nodes.insert(Arc::<str>::from(entry.name.as_str()), node);
            Ok(())
        };
        listing::for_each(path, tree.listings.get().map(Arc::as_ref), &mut add)?;
        charge.commit();
        self.nodes = nodes;
        self.unloaded = None;
        Ok(())
    }
}

impl Directory {
    fn new(tree: &Arc<Tree>, image: Option<Arc<Path>>, permissions: Permissions) -> Arc<Self> {
        let nodes = BTreeMap::new();
        let modified = SystemTime::now();
        let state = DirectoryState { unloaded: image, nodes, modified, permissions, removed: false };
        Arc::new(Self { tree: Arc::clone(tree), inode: tree.allocate_inode(), state: Mutex::new(state) })
    }

    pub(super) fn is_in_same_tree(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.tree, &other.tree)
    }

    /// Makes the tree read the image's directories through a cache.
    pub(super) fn use_listings(&self, listings: &Arc<Listings>) {
        self.tree.listings.get_or_init(|| Arc::clone(listings));
    }

    /// Whether the directory is loaded and has no entries.
    pub(super) fn is_known_empty(&self) -> bool {
        let state = self.state.lock();
        state.unloaded.is_none() && state.nodes.is_empty()
    }

    /// Deletes everything in the tree whose root this is.
    pub(super) fn clear_tree(&self) {
        let nodes = std::mem::take(&mut self.state.lock().nodes);
        drop(nodes);
        self.tree.quota.release_memory(u64::MAX);
    }

    /// Bytes that guests have written anywhere in the tree and not removed.
    pub(super) fn used_bytes(&self) -> u64 {
        self.tree.quota.bytes()
    }

    pub(super) fn space(&self) -> Space {
        self.tree.quota.space()
    }

    fn lock_loaded(&self) -> Result<MutexGuard<'_, DirectoryState>> {
        let mut state = self.state.lock();
        state.load(&self.tree)?;
        Ok(state)
    }

    pub(super) fn look_up(&self, name: &str) -> Result<Option<TreeInode>> {
        let _guard = self.tree.rename_lock.read();
        Ok(self.lock_loaded()?.nodes.get(name).cloned())
    }

    /// Runs an operation on `path` on this thread, or returns `None` if it might block: if the path leads through a
    /// link, a mount or an unloaded directory, or to a file that is large or belongs to the image.
    pub(super) fn try_at<T>(self: &Arc<Self>, path: &str, operation: impl FnOnce() -> T) -> Option<T> {
        let mut directory = Arc::clone(self);
        for name in path.split('/').filter(|name| !matches!(*name, "" | ".")) {
            let state =
                directory.state.try_lock().filter(|state| state.unloaded.is_none() && name != "..")?;
            let node = state.nodes.get(name).cloned();
            drop(state);
            match node {
                None => break,
                Some(TreeInode::Directory(next)) => directory = next,
                Some(TreeInode::File(file)) if file.inner.try_lock()?.is_small_and_owned() => break,
                Some(_) => return None,
            }
        }
        self.tree.run_inline(|| Some(operation()))
    }

    /// At most `count` names after `after`, in order.
    pub(super) fn list(&self, after: Option<&str>, count: usize) -> Result<Vec<(Arc<str>, DescriptorType)>> {
        let _guard = self.tree.rename_lock.read();
        let state = self.lock_loaded()?;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let range = state.nodes.range::<str, _>((from, Bound::Unbounded));
        Ok(range.take(count).map(|(name, node)| (Arc::clone(name), node.kind())).collect())
    }

    /// Adds an entry that must not exist yet.
    pub(super) fn add(&self, name: &str, node: TreeInode) -> Result<()> {
        let _guard = self.tree.rename_lock.read();
        let mut state = self.lock_loaded()?;
        if state.removed {
            return Err(ErrorCode::NoEntry);
        }
        if state.nodes.contains_key(name) {
            return Err(ErrorCode::Exist);
        }
        self.tree.quota.add_entry()?;
        state.nodes.insert(name.into(), node);
        state.modified = SystemTime::now();
        Ok(())
    }

    /// Mounts at `name`, replacing any existing entry.
    pub(super) fn mount(&self, name: &str, mount: Arc<Mount>) -> Result<()> {
        self.lock_loaded()?.nodes.insert(name.into(), TreeInode::Mount(mount));
        Ok(())
    }

    pub(super) fn permissions(&self) -> Result<Permissions> {
        Ok(self.state.lock().permissions)
    }

    pub(super) fn set_mode(&self, mode: u32) -> Result<()> {
        self.state.lock().permissions.mode = mode;
        Ok(())
    }

    pub(super) fn create_file(&self, name: &str, creator: Option<&Credentials>) -> Result<Arc<File>> {
        let permissions = self.permissions()?.for_new_entry(creator, false);
        let file = File::new(&self.tree, self.tree.new_content()?, Some(permissions));
        self.add(name, TreeInode::File(Arc::clone(&file)))?;
        Ok(file)
    }

    pub(super) fn create_directory(&self, name: &str, creator: Option<&Credentials>) -> Result<()> {
        let permissions = self.permissions()?.for_new_entry(creator, true);
        self.add(name, TreeInode::Directory(Self::new(&self.tree, None, permissions)))
    }

    pub(super) fn create_link(&self, name: &str, target: &str) -> Result<()> {
        self.add(name, TreeInode::Link(self.tree.new_link(target.to_owned())?))
    }

    pub(super) fn link(&self, name: &str, from: &Self, old_name: &str) -> Result<()> {
        match from.look_up(old_name)?.ok_or(ErrorCode::NoEntry)? {
            TreeInode::File(file) => {
                self.add(name, TreeInode::File(Arc::clone(&file)))?;
                file.inner.lock().links += 1;
                Ok(())
            }
            TreeInode::Link(link) => {
                self.add(name, TreeInode::Link(Arc::clone(&link)))?;
                link.stat.lock().link_count += 1;
                Ok(())
            }
            TreeInode::Mount(_) => Err(ErrorCode::CrossDevice),
            _ => Err(ErrorCode::NotPermitted),
        }
    }

    pub(super) fn remove_file(&self, name: &str) -> Result<()> {
        let _guard = self.tree.rename_lock.read();
        let mut state = self.lock_loaded()?;
        match state.get(name)? {
            TreeInode::Directory(_) => return Err(ErrorCode::IsDirectory),
            TreeInode::Mount(_) => return Err(ErrorCode::Busy),
            TreeInode::File(_) | TreeInode::Link(_) => {}
        }
        let removed = state.nodes.remove(name);
        state.modified = SystemTime::now();
        drop(state);
        self.release_entry(removed);
        Ok(())
    }

    pub(super) fn remove_directory(&self, name: &str) -> Result<()> {
        let _guard = self.tree.rename_lock.write();
        let mut state = self.lock_loaded()?;
        match state.get(name)? {
            TreeInode::Directory(directory) => directory.mark_removed()?,
            TreeInode::Mount(_) => return Err(ErrorCode::Busy),
            TreeInode::File(_) | TreeInode::Link(_) => return Err(ErrorCode::NotDirectory),
        }
        let removed = state.nodes.remove(name);
        state.modified = SystemTime::now();
        drop(state);
        self.release_entry(removed);
        Ok(())
    }

    pub(super) fn rename(&self, name: &str, to: &Arc<Self>, new_name: &str) -> Result<()> {
        let _guard = self.tree.rename_lock.write();
        let node = self.lock_loaded()?.get(name)?.clone();
        if let TreeInode::Directory(moved) = &node
            && moved.contains(to)
        {
            return Err(ErrorCode::Invalid);
        }
        if !to.prepare_replace(new_name, &node)? {
            return Ok(());
        }
        let mut target = to.lock_loaded()?;
        let replaced = target.nodes.insert(new_name.into(), node);
        target.modified = SystemTime::now();
        drop(target);
        let mut source = self.lock_loaded()?;
        source.nodes.remove(name);
        source.modified = SystemTime::now();
        drop(source);
        self.release_entry(replaced);
        Ok(())
    }

    /// Checks that `node` may replace the entry `name`, marking an empty directory there as removed. Returns
    /// `false` if the entry is `node` already.
    fn prepare_replace(&self, name: &str, node: &TreeInode) -> Result<bool> {
        let state = self.lock_loaded()?;
        if state.removed {
            return Err(ErrorCode::NoEntry);
        }
        let existing = state.nodes.get(name).cloned();
        // The existing entry may be the directory that `node` is moved from.
        drop(state);
        match (node, existing) {
            (TreeInode::Mount(_), _) | (_, Some(TreeInode::Mount(_))) => Err(ErrorCode::Busy),
            (_, None) => Ok(true),
            (node, Some(existing)) if node.is_same(&existing) => Ok(false),
            (TreeInode::Directory(_), Some(TreeInode::Directory(existing))) => {
                existing.mark_removed().map(|()| true)
            }
            (TreeInode::Directory(_), Some(_)) => Err(ErrorCode::NotDirectory),
            (_, Some(TreeInode::Directory(_))) => Err(ErrorCode::IsDirectory),
            (_, Some(_)) => Ok(true),
        }
    }

    /// Marks the directory as removed; fails unless it is empty.
    fn mark_removed(&self) -> Result<()> {
        let mut state = self.lock_loaded()?;
        if !state.nodes.is_empty() {
            return Err(ErrorCode::NotEmpty);
        }
        state.removed = true;
        Ok(())
    }

    /// Whether `other` is this directory or somewhere below it.
    fn contains(self: &Arc<Self>, other: &Arc<Self>) -> bool {
        let mut left = vec![Arc::clone(self)];
        while let Some(directory) = left.pop() {
            if Arc::ptr_eq(&directory, other) {
                return true;
            }
            left.extend(directory.state.lock().nodes.values().filter_map(|node| match node {
                TreeInode::Directory(directory) => Some(Arc::clone(directory)),
                _ => None,
            }));
        }
        false
    }

    /// Updates the quota and link count for a removed entry.
    fn release_entry(&self, node: Option<TreeInode>) {
        if node.is_some() {
            self.tree.quota.remove_entry();
        }
        match node {
            Some(TreeInode::File(file)) => file.inner.lock().links -= 1,
            Some(TreeInode::Link(link)) => link.stat.lock().link_count -= 1,
            _ => {}
        }
    }

    pub(super) fn stat(&self) -> DescriptorStat {
        let modified = self.state.lock().modified;
        stat(DescriptorType::Directory, 1, 0, Some(modified))
    }

    pub(super) fn set_modified(&self, modified: Option<SystemTime>) {
        if let Some(modified) = modified {
            self.state.lock().modified = modified;
        }
    }

    pub(super) fn identity(&self) -> FileId {
        (self.tree.device, self.inode)
    }
}

impl Drop for Directory {
    /// Drops iteratively, since a guest can nest directories deeply enough to overflow the stack.
    fn drop(&mut self) {
        let mut left: Vec<TreeInode> =
            std::mem::take(&mut self.state.get_mut().nodes).into_values().collect();
        while let Some(node) = left.pop() {
            if let TreeInode::Directory(directory) = node
                && let Some(mut directory) = Arc::into_inner(directory)
            {
                left.extend(std::mem::take(&mut directory.state.get_mut().nodes).into_values());
            }
        }
    }
}

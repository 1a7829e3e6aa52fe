//! A counter with a limit, in a hierarchy whose root is a namespace.

use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use coracle_util::disk_reserve::Unreserved;
use parking_lot::Mutex;
use rustix::io::{Errno, Result};

const UNLIMITED: u64 = u64::MAX;

/// What a namespace may write after it has created a quota, before that checks the disk, in bytes. It lets a container
/// start on a disk that has only its reserve left.
const INITIAL_ALLOWANCE_BYTES: u64 = 64 << 10;

/// The most that a namespace may write between two checks of a quota's disk, in bytes.
const ALLOWANCE_MAX_BYTES: u64 = 1 << 20;

/// An allowance is at most this fraction of the namespace's remaining space, since many namespaces can hold one.
const ALLOWANCE_DIVISOR: u64 = 1024;

/// The quotas of the namespaces that have pods in this process.
static NAMESPACES: Mutex<BTreeMap<String, Weak<Node>>> = Mutex::new(BTreeMap::new());

/// Bytes in use, and their limit. Clones are the same quota. Dropping the last one releases its bytes from its
/// ancestors. The default has no limit and does not check the disk.
#[derive(Debug, Clone, Default)]
pub struct Quota(Arc<Node>);

#[derive(Debug)]
struct Node {
    parent: Option<Quota>,
    is_namespace: bool,
    limit: AtomicU64,
    used: AtomicU64,
    /// For a namespace, the bytes in its claims, including those that no pod uses. This overlaps with `used`.
    stored: AtomicU64,
    /// For a namespace, the bytes that it has ever been allowed to allocate.
    allocated: AtomicU64,
    /// The value of the namespace's `allocated` up to which this quota's disk need not be checked again. All quotas of
    /// a namespace thus use up each other's allowances.
    checked_until: AtomicU64,
}

impl Quota {
    /// Returns the quota that all pods of a namespace in this process share.
    #[must_use]
    pub fn of_namespace(name: &str) -> Self {
        let mut namespaces = NAMESPACES.lock();
        if let Some(node) = namespaces.get(name).and_then(Weak::upgrade) {
            return Self(node);
        }
        namespaces.retain(|_, node| node.strong_count() > 0);
        let node = Arc::new(Node::new(None, true));
        namespaces.insert(name.to_owned(), Arc::downgrade(&node));
        Self(node)
    }

    /// Creates a quota whose usage also counts against this one.
    #[must_use]
    pub fn child(&self, limit: Option<u64>) -> Self {
        let child = Self(Arc::new(Node::new(Some(self.clone()), false)));
        child.set_limit(limit);
        child
    }

    /// Sets or removes the limit. What is already in use is unaffected.
    pub fn set_limit(&self, limit: Option<u64>) {
        self.0.limit.store(limit.unwrap_or(UNLIMITED), Relaxed);
    }

    /// The lowest limit of this quota and its ancestors, if any has one.
    #[must_use]
    pub fn limit(&self) -> Option<u64> {
        self.lineage().map(|node| node.limit.load(Relaxed)).min().filter(|limit| *limit != UNLIMITED)
    }

    /// The bytes of this quota and its descendants.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.0.used.load(Relaxed)
    }

    /// The bytes that still fit into this quota and its ancestors.
    #[must_use]
    pub fn available(&self) -> u64 {
        let left = |node: &Node| node.limit.load(Relaxed).saturating_sub(node.used.load(Relaxed));
        self.lineage().map(left).min().unwrap_or(UNLIMITED)
    }

    /// Counts `bytes` if they fit.
    ///
    /// # Errors
    /// `ENOSPC` if they do not.
    pub fn charge(&self, bytes: u64) -> Result<()> {
        for (depth, node) in self.lineage().enumerate() {
            let limit = node.limit.load(Relaxed);
            let add = |used: u64| used.checked_add(bytes).filter(|sum| bytes == 0 || *sum <= limit);
            if node.used.try_update(Relaxed, Relaxed, add).is_err() {
                self.lineage().take(depth).for_each(|charged| charged.subtract(bytes));
                return Err(Errno::NOSPC);
            }
        }
        Ok(())
    }

    /// Counts as many of `bytes` as fit, and returns their number.
    #[must_use]
    pub fn charge_up_to(&self, bytes: u64) -> u64 {
        let fitting = bytes.min(self.available());
        if self.charge(fitting).is_ok() { fitting } else { 0 }
    }

    /// Stops counting up to `bytes`.
    pub fn release(&self, bytes: u64) {
        let bytes = bytes.min(self.used());
        self.lineage().for_each(|node| node.subtract(bytes));
    }

    /// Checks that the namespace may allocate `bytes` on the file system of `file`.
    ///
    /// # Errors
    /// `ENOSPC` if that would take the disk's reserve, or the space that the namespace must leave to others.
    pub fn check_disk(&self, file: BorrowedFd<'_>, bytes: u64) -> Result<()> {
        let Some(namespace) = self.namespace() else { return Ok(()) };
        let allocated = namespace.allocated.load(Relaxed).saturating_add(bytes);
        if bytes > 0 && allocated > self.0.checked_until.load(Relaxed) {
            let left = self.disk_space(file)?.checked_sub(bytes).ok_or(Errno::NOSPC)?;
            let allowance = (left / ALLOWANCE_DIVISOR).min(ALLOWANCE_MAX_BYTES);
            self.0.checked_until.store(allocated.saturating_add(allowance), Relaxed);
        }
        namespace.allocated.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// The bytes that the namespace may still allocate on the file system of `file`.
    ///
    /// # Errors
    /// If the file system cannot be measured.
    pub fn disk_space(&self, file: BorrowedFd<'_>) -> Result<u64> {
        let Some(used) = self.namespace_usage() else { return Ok(UNLIMITED) };
        let disk = Unreserved::from(&rustix::fs::fstatvfs(file)?);
        Ok(disk.namespace_share(used))
    }

    /// The bytes that count toward the namespace's share of the disk. They are at least half of what it really has.
    pub(crate) fn namespace_usage(&self) -> Option<u64> {
        let namespace = self.namespace()?;
        Some(namespace.used.load(Relaxed).max(namespace.stored.load(Relaxed)))
    }

    /// Records the measured size of all of the namespace's claims.
    pub(crate) fn set_stored(&self, bytes: u64) {
        if let Some(namespace) = self.namespace() {
            namespace.stored.store(bytes, Relaxed);
        }
    }

    /// Keeps `bytes` in the namespace's share of the disk, until the next [`Self::set_stored`].
    pub(crate) fn keep_stored(&self, bytes: u64) {
        if let Some(namespace) = self.namespace() {
            let add = |stored: u64| Some(stored.saturating_add(bytes));
            let _ = namespace.stored.try_update(Relaxed, Relaxed, add);
        }
    }

    /// Whether more is in use than a limit allows.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.lineage().any(|node| node.used.load(Relaxed) > node.limit.load(Relaxed))
    }

    /// Records that something that already exists has changed its size, whether or not it fits.
    pub(crate) fn adjust(&self, before: u64, after: u64) {
        self.release(before.saturating_sub(after));
        for node in self.lineage() {
            let add = |used: u64| Some(used.saturating_add(after.saturating_sub(before)));
            let _ = node.used.try_update(Relaxed, Relaxed, add);
        }
    }

    fn namespace(&self) -> Option<&Node> {
        self.lineage().find(|node| node.is_namespace)
    }

    /// This quota, and then its ancestors.
    fn lineage(&self) -> impl Iterator<Item = &Node> {
        std::iter::successors(Some(&*self.0), |node| node.parent.as_ref().map(|parent| &*parent.0))
    }
}

impl Node {
    fn new(parent: Option<Quota>, is_namespace: bool) -> Self {
        let allocated =
            parent.as_ref().and_then(Quota::namespace).map_or(0, |node| node.allocated.load(Relaxed));
        Self {
            parent,
            is_namespace,
            limit: AtomicU64::new(UNLIMITED),
            used: AtomicU64::new(0),
            stored: AtomicU64::new(0),
            allocated: AtomicU64::new(0),
            checked_until: AtomicU64::new(allocated.saturating_add(INITIAL_ALLOWANCE_BYTES)),
        }
    }

    fn subtract(&self, bytes: u64) {
        let _ = self.used.try_update(Relaxed, Relaxed, |used| Some(used.saturating_sub(bytes)));
    }
}

impl Default for Node {
    fn default() -> Self {
        Self::new(None, false)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(parent) = &self.parent {
            parent.release(*self.used.get_mut());
        }
    }
}

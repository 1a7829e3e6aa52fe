//! Hierarchical resource budgets, which do for guests what cgroups do for Linux containers.
//!
//! The only way to use a [`Budget`] is to hold a [`Reservation`], which counts against the budget and all its
//! ancestors until it is dropped. Store it next to the thing that it pays for.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

const UNLIMITED: u64 = u64::MAX;
/// The heap overhead of one buffer, in bytes. It keeps tiny buffers from being free.
const BUFFER_OVERHEAD_BYTES: u64 = 128;

/// Something that guests can use up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// Memory, in bytes.
    Memory,
    /// The part of `Memory` that is in volumes, which killing a container does not release.
    VolumeMemory,
    /// Data in sockets, in bytes. It is separate from `Memory`, so that a peer cannot cause an OOM kill.
    NetworkBuffers,
    /// Open files, and sockets on the host.
    Descriptors,
    /// Slots of the instance pool.
    InstanceSlots,
}

const RESOURCES: usize = Resource::InstanceSlots as usize + 1;

/// The kind of limit that rejected a reservation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitKind {
    /// The limit of the root budget.
    Root,
    /// The share of a [`Budget::fair_child`].
    FairShare,
    /// The limit of any other budget.
    Descendant,
}

const LIMIT_KINDS: usize = LimitKind::Descendant as usize + 1;

/// A reservation would exceed a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{} limit exceeded", .0.name())]
pub struct Exhausted(pub Resource);

/// Called with the requesting budget and the missing bytes when a root budget is out of memory. Returns whether
/// that much is about to be released, in which case the request is granted.
pub type Reclaimer = Box<dyn Fn(&Budget, u64) -> bool + Send + Sync>;

/// Limits and usage of each [`Resource`]. Clones are the same budget. The default is an unlimited root.
#[derive(Clone, Default)]
pub struct Budget(Arc<Node>);

#[derive(Default)]
struct Node {
    parent: Option<Budget>,
    /// See [`Budget::fair_child`].
    weight: Option<u64>,
    counters: [Counter; RESOURCES],
    reclaimer: OnceLock<Reclaimer>,
    /// Allocated only in a root, at its first rejection.
    rejections: OnceLock<Box<[[AtomicU64; LIMIT_KINDS]; RESOURCES]>>,
}

#[derive(Debug)]
struct Counter {
    limit: AtomicU64,
    used: AtomicU64,
    peak: AtomicU64,
}

/// An amount of a resource, released on drop.
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    budget: Budget,
    resource: Resource,
    amount: u64,
}

impl Budget {
    /// Creates an unlimited budget whose usage also counts against this one.
    #[must_use]
    pub fn child(&self) -> Self {
        Self(Arc::new(Node { parent: Some(self.clone()), ..Node::default() }))
    }

    /// Creates a child that always leaves something for others: beyond a small minimum, it may hold at most `weight`
    /// times what is still free at the root. This is the dynamic threshold of Choudhury and Hahne (1998). It does not
    /// apply to [`Resource::Memory`], which has a [`Reclaimer`] instead.
    #[must_use]
    pub fn fair_child(&self, weight: u64) -> Self {
        Self(Arc::new(Node { parent: Some(self.clone()), weight: Some(weight), ..Node::default() }))
    }

    /// Sets or removes a limit. Existing reservations are unaffected.
    pub fn set_limit(&self, resource: Resource, limit: Option<u64>) {
        self.counter(resource).limit.store(limit.unwrap_or(UNLIMITED), Ordering::Relaxed);
    }

    /// Sets the reclaimer of a root budget. Only the first call has an effect.
    pub fn set_reclaimer(&self, reclaimer: Reclaimer) {
        let _ = self.0.reclaimer.set(reclaimer);
    }

    /// This budget's own limit, if it has one.
    #[must_use]
    pub fn limit(&self, resource: Resource) -> Option<u64> {
        Some(self.counter(resource).limit.load(Ordering::Relaxed)).filter(|limit| *limit != UNLIMITED)
    }

    /// The lowest limit of this budget and its ancestors, if any has one.
    #[must_use]
    pub fn lowest_limit(&self, resource: Resource) -> Option<u64> {
        self.lineage().filter_map(|budget| budget.limit(resource)).min()
    }

    /// The amount reserved from this budget and its descendants.
    #[must_use]
    pub fn used(&self, resource: Resource) -> u64 {
        self.counter(resource).used.load(Ordering::Relaxed)
    }

    /// The highest value that [`Self::used`] has had.
    #[must_use]
    pub fn peak(&self, resource: Resource) -> u64 {
        self.counter(resource).peak.load(Ordering::Relaxed)
    }

    /// The number of reservations that limits of one kind have rejected in this budget's whole hierarchy.
    #[must_use]
    pub fn rejections(&self, resource: Resource, kind: LimitKind) -> u64 {
        let counts = self.root().0.rejections.get();
        counts.map_or(0, |counts| counts[resource as usize][kind as usize].load(Ordering::Relaxed))
    }

    /// Whether this is `other` or one of its descendants.
    #[must_use]
    pub fn is_within(&self, other: &Self) -> bool {
        self.lineage().any(|budget| Arc::ptr_eq(&budget.0, &other.0))
    }

    /// An empty reservation, which can grow later.
    pub fn empty(&self, resource: Resource) -> Reservation {
        Reservation { budget: self.clone(), resource, amount: 0 }
    }

    /// Reserves `amount`.
    ///
    /// # Errors
    /// If that would exceed the limit or fair share of this budget or an ancestor.
    pub fn reserve(&self, resource: Resource, amount: u64) -> Result<Reservation, Exhausted> {
        let mut reservation = self.empty(resource);
        reservation.resize(amount).map(|()| reservation)
    }

    /// Charges for a buffer until its last slice is dropped.
    ///
    /// # Errors
    /// As [`Self::reserve`].
    pub fn charge_buffer(&self, resource: Resource, bytes: Bytes) -> Result<Bytes, Exhausted> {
        let reservation = self.reserve(resource, bytes.len() as u64 + BUFFER_OVERHEAD_BYTES)?;
        Ok(crate::io::guarded(bytes, reservation))
    }

    /// Whether less than half of each limit is in use. Callers that can work with a small buffer check this before
    /// they reserve a large one.
    #[must_use]
    pub fn has_spare(&self, resource: Resource) -> bool {
        let free = self.free_at_root(resource);
        self.lineage().all(|budget| budget.used(resource) < budget.ceiling(resource, free) / 2)
    }

    fn charge(&self, resource: Resource, amount: u64) -> Result<(), Exhausted> {
        let free = self.free_at_root(resource).saturating_sub(amount);
        for (depth, budget) in self.lineage().enumerate() {
            let counter = budget.counter(resource);
            let ceiling = budget.ceiling(resource, free);
            let add = |used: u64| used.checked_add(amount).filter(|sum| *sum <= ceiling);
            let Err(used) = counter.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add) else {
                continue;
            };
            let reclaimer =
                budget.0.reclaimer.get().filter(|_| resource == Resource::Memory && amount <= ceiling);
            if !reclaimer.is_some_and(|reclaim| reclaim(self, used.saturating_add(amount) - ceiling)) {
                self.lineage().take(depth).for_each(|charged| charged.release_own(resource, amount));
                budget.count_rejection(resource, used.saturating_add(amount));
                return Err(Exhausted(resource));
            }
            counter.used.fetch_add(amount, Ordering::Relaxed);
        }
        // Reading first keeps the shared ancestors' counters from being written on every charge.
        for budget in self.lineage().filter(|budget| budget.used(resource) > budget.peak(resource)) {
            budget.counter(resource).peak.fetch_max(budget.used(resource), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Records that this budget's usage could not grow to `requested`.
    fn count_rejection(&self, resource: Resource, requested: u64) {
        let is_within_limit = self.limit(resource).is_none_or(|limit| requested <= limit);
        let kind = match &self.0.parent {
            None => LimitKind::Root,
            Some(_) if is_within_limit && self.0.weight.is_some() => LimitKind::FairShare,
            Some(_) => LimitKind::Descendant,
        };
        let counts = self.root().0.rejections.get_or_init(Box::default);
        counts[resource as usize][kind as usize].fetch_add(1, Ordering::Relaxed);
    }

    fn release_own(&self, resource: Resource, amount: u64) {
        self.counter(resource).used.fetch_sub(amount, Ordering::Relaxed);
    }

    /// The lower of the limit and the fair share, if `free` is left at the root.
    fn ceiling(&self, resource: Resource, free: u64) -> u64 {
        let share = self
            .0
            .weight
            .zip(resource.guaranteed())
            .map(|(weight, min)| free.saturating_mul(weight).max(min));
        self.counter(resource).limit.load(Ordering::Relaxed).min(share.unwrap_or(UNLIMITED))
    }

    fn free_at_root(&self, resource: Resource) -> u64 {
        let root = self.root();
        root.limit(resource).map_or(UNLIMITED, |limit| limit.saturating_sub(root.used(resource)))
    }

    fn root(&self) -> &Self {
        self.lineage().last().unwrap_or(self)
    }

    /// This budget, and then its ancestors.
    fn lineage(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |budget| budget.0.parent.as_ref())
    }

    fn counter(&self, resource: Resource) -> &Counter {
        &self.0.counters[resource as usize]
    }
}

impl Reservation {
    /// The reserved amount.
    #[must_use]
    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// The budget that it counts against.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Changes the amount. Shrinking never fails.
    ///
    /// # Errors
    /// As [`Budget::reserve`]. The amount is then unchanged.
    pub fn resize(&mut self, amount: u64) -> Result<(), Exhausted> {
        if amount > self.amount {
            self.grow(amount - self.amount)
        } else {
            self.shrink(self.amount - amount);
            Ok(())
        }
    }

    /// Adds to the amount.
    ///
    /// # Errors
    /// As [`Self::resize`].
    pub fn grow(&mut self, more: u64) -> Result<(), Exhausted> {
        if more > 0 {
            self.budget.charge(self.resource, more)?;
            self.amount += more;
        }
        Ok(())
    }

    /// Releases up to `less`.
    pub fn shrink(&mut self, less: u64) {
        let less = less.min(self.amount);
        if less > 0 {
            self.budget.lineage().for_each(|budget| budget.release_own(self.resource, less));
            self.amount -= less;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(self.amount);
    }
}

impl Resource {
    fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::VolumeMemory => "memory volume",
            Self::NetworkBuffers => "network buffer",
            Self::Descriptors => "open file",
            Self::InstanceSlots => "instance",
        }
    }

    /// The smallest fair share, which is enough for a small pod. `None` if there are no fair shares.
    fn guaranteed(self) -> Option<u64> {
        match self {
            Self::Memory => None,
            Self::VolumeMemory | Self::NetworkBuffers => Some(256 << 10),
            Self::Descriptors => Some(16),
            Self::InstanceSlots => Some(2),
        }
    }
}

impl Default for Counter {
    fn default() -> Self {
        Self { limit: AtomicU64::new(UNLIMITED), used: AtomicU64::new(0), peak: AtomicU64::new(0) }
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Budget").field(&self.0.counters).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::Resource::{InstanceSlots, Memory};
    use super::*;

    fn root(resource: Resource, limit: u64) -> Budget {
        let root = Budget::default();
        root.set_limit(resource, Some(limit));
        root
    }

    #[test]
    fn reservations_count_against_ancestors_until_dropped() {
        let pod = root(Memory, 100);
        let first = pod.child();
        let second = pod.child();
        let mut held = first.reserve(Memory, 60).unwrap();
        assert_eq!(second.reserve(Memory, 41).unwrap_err(), Exhausted(Memory));
        assert_eq!((second.used(Memory), second.peak(Memory), pod.used(Memory)), (0, 0, 60));
        assert!(held.grow(u64::MAX).is_err());
        held.resize(10).unwrap();
        drop((second.reserve(Memory, 90).unwrap(), held));
        assert_eq!((pod.used(Memory), first.peak(Memory), pod.peak(Memory)), (0, 60, 100));
    }

    // Threat model: Instance slots, open files, and sockets; Noisy neighbors
    #[test]
    fn fair_children_leave_something_for_others() {
        let node = root(InstanceSlots, 1000);
        let take_all = |weight| {
            let mut held = node.fair_child(weight).empty(InstanceSlots);
            while held.grow(1).is_ok() {}
            held
        };
        let held = [take_all(4), take_all(1), take_all(1)];
        assert_eq!(held.each_ref().map(Reservation::amount), [800, 100, 50]);
    }

    #[test]
    fn rejections_are_counted_by_the_limit_that_caused_them() {
        let node = root(InstanceSlots, 100);
        let fair = node.fair_child(1);
        let limited = node.fair_child(1);
        limited.set_limit(InstanceSlots, Some(5));
        let requests = [(&node.child(), 101), (&fair, 60), (&fair, 70), (&limited, 6), (&limited, 5)];
        let granted = requests.map(|(budget, amount)| budget.reserve(InstanceSlots, amount).is_ok());
        assert_eq!(granted, [false, false, false, false, true]);
        let kinds = [LimitKind::Root, LimitKind::FairShare, LimitKind::Descendant];
        assert_eq!(kinds.map(|kind| node.rejections(InstanceSlots, kind)), [1, 2, 1]);
        assert_eq!(kinds.map(|kind| node.rejections(Memory, kind)), [0; 3]);
    }

    #[test]
    fn reclaimer_decides_about_requests_beyond_the_limit() {
        let node = root(Memory, 100);
        node.set_reclaimer(Box::new(|_, missing| missing <= 10));
        let mut held = node.child().reserve(Memory, 100).unwrap();
        assert!(held.grow(11).is_err() && held.grow(10).is_ok());
        assert_eq!(node.used(Memory), 110);
    }

    #[test]
    fn buffer_is_charged_until_its_last_slice_is_dropped() {
        let budget = root(Memory, 1000);
        let slice = budget.charge_buffer(Memory, vec![0; 600].into()).unwrap().slice(..1);
        assert!(!budget.has_spare(Memory));
        drop(slice);
        assert_eq!(budget.used(Memory), 0);
    }
}

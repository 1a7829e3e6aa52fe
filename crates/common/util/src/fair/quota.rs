//! Divides a resource that cannot be taken back. An owner gets more only while it then holds no more than was
//! free: a lone owner gets half, the next one half of the rest, and something remains for a newcomer.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// An amount of a resource, shared by owners such as namespaces. Clones share the state.
#[derive(Debug, Clone)]
pub struct Quota {
    capacity: usize,
    owner_max: usize,
    usage: Arc<Mutex<Usage>>,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_owner: HashMap<Arc<str>, usize>,
}

/// A part of a [`Quota`], returned on drop.
#[derive(Debug)]
pub struct Share {
    usage: Arc<Mutex<Usage>>,
    owner: Arc<str>,
    amount: usize,
}

impl Quota {
    /// Creates a quota of which nothing is used.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { capacity, owner_max: capacity, usage: Arc::default() }
    }

    /// Creates a quota that limits each owner, but not the total.
    #[must_use]
    pub fn per_owner(owner_max: usize) -> Self {
        Self { owner_max, ..Self::new(usize::MAX) }
    }

    /// Takes `amount` for `owner`; `None` if that would exceed its share.
    #[must_use]
    pub fn try_take(&self, owner: &str, amount: usize) -> Option<Share> {
        let mut usage = self.usage.lock();
        let held = usage.by_owner.get(owner).copied().unwrap_or(0).checked_add(amount)?;
        if held > self.owner_max.min(self.capacity - usage.total) {
            return None;
        }
        let owner = Arc::<str>::from(owner);
        usage.total += amount;
        usage.by_owner.insert(Arc::clone(&owner), held);
        Some(Share { usage: Arc::clone(&self.usage), owner, amount })
    }

    pub(super) fn used(&self) -> usize {
        self.usage.lock().total
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.total -= self.amount;
        if let Some(held) = usage.by_owner.remove(&self.owner).filter(|held| *held > self.amount) {
            usage.by_owner.insert(Arc::clone(&self.owner), held - self.amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_can_have_a_fixed_limit() {
        let quota = Quota::per_owner(2);
        let shares = ["a", "a", "b"].map(|owner| quota.try_take(owner, 2));
        assert_eq!(shares.each_ref().map(Option::is_some), [true, false, true]);
    }

    // Threat model: ConfigMap and Secret watches
    #[test]
    fn each_owner_leaves_as_much_as_it_takes() {
        let quota = Quota::new(16);
        let take_all = |owner| std::iter::from_fn(|| quota.try_take(owner, 1)).collect::<Vec<_>>();
        let shares = ["a", "b", "c"].map(take_all);
        assert_eq!(shares.each_ref().map(Vec::len), [8, 4, 2]);
        assert!(quota.try_take("d", 3).is_none() && quota.try_take("a", usize::MAX).is_none());
        drop(shares);
        assert!(quota.used() == 0 && quota.usage.lock().by_owner.is_empty());
    }
}

//! Lease expiry: the deadlines, which only the leader tracks and only in memory. The leases themselves and
//! their keys are part of the replicated state.
//!
//! A lease never expires early: after a restart or leader change, it gets the remaining TTL of its last
//! checkpoint, or its full TTL.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    clock::Clock,
    kv::{Error, Lease},
};

/// Delay before a failed revocation is retried.
const REVOKE_RETRY: Duration = Duration::from_secs(1);

/// Leases with a longer TTL are checkpointed at this interval, so that a restart extends them by at most this
/// much.
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// The replicated part of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaseTtl {
    /// Granted time to live, in seconds.
    pub(crate) ttl_s: i64,
    /// The remaining TTL at the last checkpoint, in seconds; 0 means the full TTL.
    pub(crate) remaining_s: i64,
}

/// What happened to a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseEffect {
    Granted { id: i64, ttl_s: i64 },
    Revoked { id: i64 },
}

/// Deadlines of leases, while this member leads.
pub(crate) struct Lessor {
    clock: Arc<dyn Clock>,
    inner: Mutex<Inner>,
    /// Notified when the earliest deadline may have changed.
    changed: Notify,
}

#[derive(Default)]
struct Inner {
    leading: bool,
    leases: BTreeMap<i64, TrackedLease>,
    deadlines: BTreeSet<(Duration, i64)>,
}

struct TrackedLease {
    ttl_s: i64,
    deadline: Duration,
    /// The lease has expired and is being revoked, so it can no longer be renewed.
    expired: bool,
}

impl Inner {
    fn set(&mut self, id: i64, ttl_s: i64, deadline: Duration) {
        if let Some(old) = self.leases.insert(id, TrackedLease { ttl_s, deadline, expired: false }) {
            self.deadlines.remove(&(old.deadline, id));
        }
        self.deadlines.insert((deadline, id));
    }

    fn remove(&mut self, id: i64) {
        if let Some(old) = self.leases.remove(&id) {
            self.deadlines.remove(&(old.deadline, id));
        }
    }
}

fn seconds(ttl_s: i64) -> Duration {
    Duration::from_secs(ttl_s.max(0) as u64)
}

impl Lessor {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, inner: Mutex::default(), changed: Notify::new() }
    }

    /// Starts tracking deadlines, when this member becomes the leader.
    pub(crate) fn promote(&self, leases: impl Iterator<Item = (i64, LeaseTtl)>) {
        let now = self.clock.now();
        let mut inner = self.inner.lock();
        *inner = Inner { leading: true, ..Inner::default() };
        for (id, ttl) in leases {
            let left_s = if ttl.remaining_s > 0 { ttl.remaining_s } else { ttl.ttl_s };
            inner.set(id, ttl.ttl_s, now + seconds(left_s));
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Drops all deadlines, when this member loses leadership.
    pub(crate) fn demote(&self) {
        *self.inner.lock() = Inner::default();
    }

    /// Returns a lease's granted and remaining TTL in seconds, rounded up.
    pub(crate) fn time_to_live(&self, id: i64) -> Result<(i64, i64), Error> {
        let now = self.clock.now();
        let inner = self.inner.lock();
        if !inner.leading {
            return Err(Error::NoLeader);
        }
        let lease = inner.leases.get(&id).filter(|lease| !lease.expired && lease.deadline > now);
        let lease = lease.ok_or(Error::LeaseNotFound)?;
        let left = lease.deadline.saturating_sub(now);
        Ok((lease.ttl_s, (left + Duration::from_millis(999)).as_secs() as i64))
    }

    /// Updates the deadlines for applied grants and revocations.
    pub(crate) fn apply(&self, effects: &[LeaseEffect]) {
        if effects.is_empty() {
            return;
        }
        let now = self.clock.now();
        let mut inner = self.inner.lock();
        if !inner.leading {
            return;
        }
        for effect in effects {
            match *effect {
                LeaseEffect::Granted { id, ttl_s } => inner.set(id, ttl_s, now + seconds(ttl_s)),
                LeaseEffect::Revoked { id } => inner.remove(id),
            }
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Renews a lease for its full time to live.
    pub(crate) fn keep_alive(&self, id: i64) -> Result<Lease, Error> {
        let now = self.clock.now();
        let mut inner = self.inner.lock();
        if !inner.leading {
            return Err(Error::NoLeader);
        }
        // A lease past its deadline is expired even if it has not been marked yet.
        let lease = inner.leases.get(&id).filter(|lease| !lease.expired && lease.deadline > now);
        let ttl_s = lease.ok_or(Error::LeaseNotFound)?.ttl_s;
        inner.set(id, ttl_s, now + seconds(ttl_s));
        Ok(Lease { id, ttl_s })
    }
    /// Marks and returns up to `max` expired leases. They are returned again if they still exist after
    /// [`REVOKE_RETRY`].
    pub(crate) fn expired(&self, max: usize) -> Vec<i64> {
        let now = self.clock.now();
        let mut inner = self.inner.lock();
        let due: Vec<i64> = inner
            .deadlines
            .iter()
            .take_while(|(deadline, _)| *deadline <= now)
            .take(max)
            .map(|(_, id)| *id)
            .collect();
        for id in &due {
            if let Some(lease) = inner.leases.get(id) {
                let ttl_s = lease.ttl_s;
                inner.set(*id, ttl_s, now + REVOKE_RETRY);
            }
            if let Some(lease) = inner.leases.get_mut(id) {
                lease.expired = true;
            }
        }
        due
    }

    /// The earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        self.inner.lock().deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Waits until the earliest deadline may have changed.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns the id and remaining seconds, rounded up, of each lease whose TTL exceeds `longer_than`.
    pub(crate) fn checkpoint(&self, longer_than: Duration) -> Vec<(i64, i64)> {
        let now = self.clock.now();
        let inner = self.inner.lock();
        let long =
            inner.leases.iter().filter(|(_, lease)| seconds(lease.ttl_s) > longer_than && !lease.expired);
        long.map(|(id, lease)| {
            let left = lease.deadline.saturating_sub(now);
            (*id, (left.as_secs() + 1).min(lease.ttl_s as u64) as i64)
        })
        .collect()
    }

    /// Whether any lease needs periodic checkpoints.
    pub(crate) fn has_long_leases(&self) -> bool {
        self.inner.lock().leases.values().any(|lease| seconds(lease.ttl_s) > CHECKPOINT_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;

    fn granted(id: i64, ttl_s: i64) -> LeaseEffect {
        LeaseEffect::Granted { id, ttl_s }
    }

    #[test]
    fn leases_renew_and_expire() {
        let clock = ManualClock::default();
        let lessor = Lessor::new(Arc::new(clock.clone()));
        assert_eq!(lessor.keep_alive(1), Err(Error::NoLeader));
        lessor.promote([(1, LeaseTtl { ttl_s: 600, remaining_s: 30 })].into_iter());
        lessor.apply(&[granted(2, 10), granted(3, 20)]);
        assert_eq!(lessor.next_deadline(), Some(Duration::from_secs(10)));
        clock.advance(Duration::from_secs(9));
        assert_eq!(lessor.keep_alive(2), Ok(Lease { id: 2, ttl_s: 10 }));
        assert!(lessor.expired(9).is_empty());
        clock.advance(Duration::from_secs(11));
        assert_eq!(lessor.keep_alive(2), Err(Error::LeaseNotFound), "expired, though not yet revoked");
        assert_eq!(lessor.expired(9), [2, 3]);
        assert!(lessor.expired(9).is_empty());
        clock.advance(REVOKE_RETRY);
        assert_eq!(lessor.expired(1), [2], "reported again until revoked");
        assert_eq!(lessor.time_to_live(1), Ok((600, 9)));
        assert_eq!(lessor.time_to_live(2), Err(Error::LeaseNotFound));
        lessor.apply(&[LeaseEffect::Revoked { id: 2 }, LeaseEffect::Revoked { id: 3 }]);
        clock.advance(Duration::from_secs(9));
        assert_eq!(lessor.expired(9), [1], "the checkpointed TTL applies after a restart");
    }

    #[test]
    fn only_long_leases_are_checkpointed() {
        let clock = ManualClock::default();
        let lessor = Lessor::new(Arc::new(clock.clone()));
        lessor.promote(std::iter::empty());
        lessor.apply(&[granted(1, 300), granted(2, 1_000)]);
        clock.advance(Duration::from_millis(400_500));
        assert_eq!(lessor.checkpoint(CHECKPOINT_INTERVAL), [(2, 600)]);
    }
}

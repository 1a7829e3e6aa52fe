//! Event expiry: each Event is attached to a store lease.
//!
//! Events written within a few minutes share one lease, so an event storm costs few leases. An event lives at
//! least its TTL, and at most that plus the reuse period.

use coracle_store::Kv;
use tokio::sync::Mutex;
use tokio::time::{Duration, Instant};

use crate::storage::StorageError;

/// How long one lease is reused.
const LEASE_REUSE_S: i64 = 300;

/// The lease that new events get.
pub(super) struct EventLeases {
    ttl_s: i64,
    current: Mutex<Option<(i64, Instant)>>,
}

impl EventLeases {
    /// Leases that keep events for `ttl_s` seconds.
    pub(super) fn new(ttl_s: i64) -> Self {
        Self { ttl_s, current: Mutex::new(None) }
    }

    /// The lease for an event written now.
    ///
    /// # Errors
    /// The store's error, if the lease cannot be granted.
    pub(super) async fn lease(&self, kv: &dyn Kv) -> Result<i64, StorageError> {
        let mut current = self.current.lock().await;
        if let Some((id, until)) = *current
            && Instant::now() < until
        {
            return Ok(id);
        }
        let lease = kv.lease_grant(0, self.ttl_s + LEASE_REUSE_S).await?;
        let span = Duration::from_secs(u64::try_from(LEASE_REUSE_S).unwrap_or_default());
        *current = Some((lease.id, Instant::now() + span));
        Ok(lease.id)
    }

    /// Forgets a lease that the store no longer knows.
    pub(super) async fn forget(&self, id: i64) {
        let mut current = self.current.lock().await;
        if current.is_some_and(|(known, _)| known == id) {
            *current = None;
        }
    }
}

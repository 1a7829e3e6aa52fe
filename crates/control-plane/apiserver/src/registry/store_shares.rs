//! Limits what tenants can put into the store, so that none can fill a server's disk or memory.
//!
//! There are two limits. The objects of a namespace have a total size, which the watch caches know. And because the
//! store retains every revision for some minutes, each tenant has a rate of written bytes, which each server counts
//! separately. Events and a node's certificate requests belong to no tenant's namespace, but they expire. Their size is
//! therefore limited by rates too.
//!
//! Members of `system:masters` are exempt. Controllers only cannot create objects in a full namespace. Delete requests
//! are never rejected.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use parking_lot::Mutex;

use crate::admission::RUN_CONTROLLER;
use crate::registry::Registry;
use crate::request::{acting_node, tenant_of};
use crate::resources::ResourceRow;
use crate::storage::ObjectKey;

/// The longest that the store retains a replaced revision.
const HISTORY_PERIOD: Duration = Duration::from_secs(600);

/// How long Events are kept.
const EVENT_PERIOD: Duration = Duration::from_secs(60 * 60);

/// How long a certificate request that nobody approves is kept.
const CERTIFICATE_REQUEST_PERIOD: Duration = Duration::from_secs(24 * 60 * 60);

/// Both limits are at most this fraction of the disk. The store needs up to twice the size of its rows.
const DISK_DIVISOR: u64 = 32;

/// The objects of a namespace take at most this fraction of the memory, since they are cached.
const MEMORY_DIVISOR: u64 = 8;

/// The lowest value of both limits, in bytes.
const BYTES_MIN: u64 = 8 << 20;

/// A node may write this many times a tenant's rate for the pods of all namespaces together.
const NODE_RATE_FACTOR: u64 = 4;

/// The delay that a client is told to wait when it exceeds the rate, in seconds.
const RETRY_AFTER_S: u32 = 10;

/// What one tenant may put into the store, in bytes. The default is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreShares {
    /// The total size of a namespace's objects. Writes that add to it then get 403.
    pub namespace_bytes: u64,
    /// What a user, a node, or the ServiceAccounts of a namespace may write in ten minutes. Further writes get 429.
    pub written_bytes: u64,
}

/// Enforces [`StoreShares`].
pub(super) struct StoreUsage {
    shares: StoreShares,
    /// When each tenant's recent writes will have drained, at the permitted rate.
    drained_at: Mutex<HashMap<String, Instant>>,
}

/// An amount that may be written at once, and the time in which it drains.
#[derive(Clone, Copy)]
struct Rate {
    bytes: u64,
    period: Duration,
}

/// A write to check.
pub(super) struct TenantWrite<'a> {
    pub(super) user: &'a UserInfo,
    pub(super) row: &'a ResourceRow,
    pub(super) key: &'a ObjectKey,
    /// The size of the new revision, and of the one that it replaces.
    pub(super) bytes: usize,
    pub(super) old_bytes: usize,
}

impl StoreShares {
    /// The shares on a server with a disk and a memory of these sizes in bytes. `None` means unknown.
    #[must_use]
    pub fn of_machine(disk_bytes: Option<u64>, memory_bytes: Option<u64>) -> Self {
        let of_disk = disk_bytes.map_or(u64::MAX, |bytes| bytes / DISK_DIVISOR);
        let of_memory = memory_bytes.map_or(u64::MAX, |bytes| bytes / MEMORY_DIVISOR);
        Self { namespace_bytes: of_disk.min(of_memory).max(BYTES_MIN), written_bytes: of_disk.max(BYTES_MIN) }
    }
}

impl Default for StoreShares {
    fn default() -> Self {
        Self::of_machine(None, None)
    }
}

impl Registry {
    /// Checks that a write fits into its tenant's share of the store, and counts it.
    ///
    /// # Errors
    /// 403 if its namespace is full, or 429 if its tenant has written too much recently.
    pub(super) async fn admit_to_store(&self, write: TenantWrite<'_>) -> Result<(), Status> {
        let TenantWrite { user, row, key, bytes, old_bytes } = write;
        let is_event = self.settings(row).has_ttl;
        let namespace = key.suffix().split_once('/').map(|(namespace, _)| namespace);
        let is_controller = is_controller(user);
        let is_node = acting_node(user).is_some();
        if user.in_group(UserInfo::MASTERS) && !is_controller {
            return Ok(());
        }

        // Controllers and nodes must be able to report the status of existing objects.
        let is_limited = if is_controller || is_node {
            old_bytes == 0 && !matches!(namespace, Some("kube-system" | "kube-node-lease"))
        } else {
            bytes > old_bytes
        };
        let usage = &self.0.store_usage;
        if let Some(namespace) = namespace.filter(|_| is_limited && !is_event) {
            let caches = &self.0.storage.caches;
            caches.get_or_load(&row.stored).await?;
            let limit = usage.shares.namespace_bytes;
            if caches.namespace_bytes(namespace).saturating_add((bytes - old_bytes) as u64) > limit {
                let message =
                    format!("the objects in namespace {namespace} would exceed {} MiB", limit >> 20);
                return Err(Status::forbidden(&row.stored.group, &row.stored.plural, key.name(), message));
            }
        }

        if is_controller {
            return Ok(());
        }

        let StoreShares { namespace_bytes, written_bytes } = usage.shares;
        let history = Rate { bytes: written_bytes, period: HISTORY_PERIOD };
        let (purpose, rate) = if is_event {
            ("/events", Rate { bytes: namespace_bytes, period: EVENT_PERIOD })
        } else if is_node && row.stored.plural == "certificatesigningrequests" {
            ("/certificates", Rate { bytes: namespace_bytes, period: CERTIFICATE_REQUEST_PERIOD })
        } else if is_node {
            // The pods of one namespace must not keep a node from reporting its own status, or that of other pods.
            (namespace.unwrap_or_default(), history)
        } else {
            ("", history)
        };
        let fits = |purpose, rate| {
            usage.try_write(format!("{} {purpose}", tenant_of(user)), rate, bytes, Instant::now())
        };
        let all_pods = Rate { bytes: written_bytes.saturating_mul(NODE_RATE_FACTOR), ..history };
        let is_pod_of_node = is_node && row.stored.plural == "pods";
        if fits(purpose, rate) && (!is_pod_of_node || fits("/pods", all_pods)) {
            return Ok(());
        }
        Err(Status::too_many_requests(
            "too much data was written recently, please try again later",
            RETRY_AFTER_S,
        ))
    }
}

impl StoreUsage {
    pub(super) fn new(shares: StoreShares) -> Self {
        Self { shares, drained_at: Mutex::default() }
    }

    /// Counts a write in a leaky bucket, unless that is full.
    fn try_write(&self, bucket: String, rate: Rate, bytes: usize, now: Instant) -> bool {
        let cost = rate.period.mul_f64(bytes as f64 / rate.bytes as f64);
        let mut tenants = self.drained_at.lock();
        if tenants.len() == tenants.capacity() {
            tenants.retain(|_, at| *at > now);
        }
        let drained_at = tenants.entry(bucket).or_insert(now);
        let next = now.max(*drained_at) + cost;
        let fits = next <= now + rate.period;
        if fits {
            *drained_at = next;
        }
        fits
    }
}

/// Whether a user is a part of the control plane.
fn is_controller(user: &UserInfo) -> bool {
    matches!(
        user.name.as_str(),
        "system:kube-controller-manager" | "system:kube-scheduler" | "system:apps-api" | RUN_CONTROLLER
    ) || user.service_account().is_some_and(|(namespace, _)| namespace == "kube-system")
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Store writes
    #[test]
    fn each_tenant_has_a_rate_of_written_bytes() {
        let usage = StoreUsage::new(StoreShares::default());
        let rate = Rate { bytes: 1000, period: HISTORY_PERIOD };
        let start = Instant::now();
        for (tenant, bytes, seconds, expected) in [
            ("a", 900, 0, true),
            ("a", 200, 0, false),
            ("b", 1000, 0, true),
            ("a", 200, 50, false),
            ("a", 200, 70, true),
        ] {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(
                usage.try_write(tenant.to_owned(), rate, bytes, now),
                expected,
                "{tenant} {bytes} {seconds}"
            );
        }
    }
}

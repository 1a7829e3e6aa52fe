//! Gives up a replacement that the disk has no space for, before its predecessor stops.
//!
//! The pod fails with the reason `UpdateDeferred`, so the rollout continues on other nodes. The controller offers a new
//! replacement later. The node downloads that only if it has more free space by then, because its link may be metered.

use std::time::Duration;

use coracle_client::events::Type;
use coracle_device_rollout::REVISION_LABEL;
use coracle_objects::object;
use coracle_objects::pod::reason::UPDATE_DEFERRED;
use coracle_util::disk_reserve::Unreserved;
use coracle_util::lru::{self, LruCache};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::PodWorkers;
use super::worker::PodState;
use crate::plan::Eviction;
use crate::plan::backoff::ImageFault;
use crate::pods::PodEntry;

/// How much the free space must have grown before a revision is downloaded again, in bytes.
const GROWTH_BYTES_MIN: u64 = 1 << 20;
/// When a revision is downloaded again in any case, since the cause may not show in the free space.
const RETRY_DELAY: Duration = Duration::from_secs(6 * 3600);
/// Revisions whose failure is remembered. The least recently used is evicted.
const SHORTAGES_MAX: usize = 64;

/// The revisions that did not fit, by the UID of their DaemonSet and their hash.
pub(crate) struct Shortages(Mutex<LruCache<(String, String), Shortage>>);

struct Shortage {
    /// The free space before the attempt.
    free_bytes: u64,
    at: Instant,
    cause: String,
}

/// A worker's state of its pod's deferral.
#[derive(Clone, Default)]
pub(super) struct Deferral {
    /// The free space before the pod's first download.
    free_bytes: Option<u64>,
    is_decided: bool,
    is_cleaned_up: bool,
}

impl Default for Shortages {
    fn default() -> Self {
        Self(Mutex::new(lru::new(SHORTAGES_MAX)))
    }
}

impl Deferral {
    /// Whether the pod will never run.
    pub(super) fn is_decided(&self) -> bool {
        self.is_decided
    }
}

/// Defers a replacement that [can wait](crate::plan::update::can_defer), if the disk requires that. Returns whether it did.
pub(super) fn check(workers: &PodWorkers, entry: &PodEntry, state: &mut PodState) -> bool {
    let Some(cause) = find_cause(workers, state) else { return false };

    let message = format!("The previous version keeps running until there is disk space: {cause}");
    workers.events.pod_event(&entry.id, None, Type::Warning, UPDATE_DEFERRED, &message);
    state.memory.eviction =
        Some(Eviction { reason: UPDATE_DEFERRED, message, grace_s: 0, is_rejection: true });
    state.update.deferral.is_decided = true;
    true
}

/// Has the images of a deferred pod removed. Call it once the pod no longer reserves them.
pub(super) fn clean_up(workers: &PodWorkers, entry: &PodEntry, deferral: &mut Deferral) {
    if deferral.is_decided && !deferral.is_cleaned_up {
        deferral.is_cleaned_up = true;
        workers.runtime.pulls.report_out_of_space(entry.id.namespace.clone());
    }
}

fn find_cause(workers: &PodWorkers, state: &mut PodState) -> Option<String> {
    if let Some(fault) = *workers.node.disk_fault.borrow() {
        return Some(fault.to_string());
    }

    let owner = object::controller_of(&state.pod.metadata)?;
    let revision = (owner.uid.clone(), object::label(&state.pod.metadata, REVISION_LABEL)?.to_owned());
    let measure = || Unreserved::at(&workers.config.state_dir).map_or(u64::MAX, |disk| disk.bytes);
    let free_bytes = *state.update.deferral.free_bytes.get_or_insert_with(measure);

    let mut shortages = workers.shortages.0.lock();
    if let Some(failure) =
        state.memory.failures.values().find(|failure| failure.image_fault == Some(ImageFault::OutOfSpace))
    {
        shortages
            .insert(revision, Shortage { free_bytes, at: Instant::now(), cause: failure.message.clone() });
        return Some(failure.message.clone());
    }
    let earlier = shortages.get(&revision).filter(|earlier| earlier.at.elapsed() < RETRY_DELAY)?;
    (free_bytes < earlier.free_bytes.saturating_add(GROWTH_BYTES_MIN)).then(|| earlier.cause.clone())
}

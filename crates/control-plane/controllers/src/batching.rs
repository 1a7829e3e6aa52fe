//! Batches the changes of objects with many pods. A reconcile reads all of an object's pods and rewrites
//! whole objects, so one reconcile per pod change would have quadratic cost.

use std::time::Duration;

use coracle_client::driver::Queue;
use coracle_client::{Delta, Object, ObjectKey};
use coracle_objects::autonomy::is_serving_offline;
use coracle_objects::object;
use k8s_openapi::api::core::v1::Pod;

/// An object with at most this many pods is reconciled without delay, so that cold starts never wait.
pub(crate) const UNBATCHED_PODS_MAX: usize = 16;
/// The longest time that a change waits for others.
pub(crate) const PERIOD: Duration = Duration::from_millis(100);

/// Enqueues the key of an object with this many pods.
pub(crate) fn enqueue(queue: &Queue<ObjectKey>, key: ObjectKey, pods: usize) {
    if pods > UNBATCHED_PODS_MAX { queue.add_batched(key, PERIOD) } else { queue.add(key) }
}

/// Enqueues a changed object with this many pods. Updates that leave its spec unchanged are batched, or each
/// of the controller's own status writes would end the current batch.
pub(crate) fn enqueue_changed<K: Object>(change: &Delta<K>, queue: &Queue<ObjectKey>, pods: usize) {
    let key = ObjectKey::of(&**change.object());
    match change {
        Delta::Updated { old, new } if old.meta().generation == new.meta().generation => {
            enqueue(queue, key, pods);
        }
        _ => queue.add(key),
    }
}

/// Whether the pod was serving before the change. Services and disruption budgets do not batch such changes:
/// a delay would send traffic to a stopped pod, or allow too many evictions.
pub(crate) fn was_serving(change: &Delta<Pod>) -> bool {
    change.old().is_some_and(|pod| {
        (object::is_ready(pod) || is_serving_offline(pod)) && !object::is_deleting(&pod.metadata)
    })
}

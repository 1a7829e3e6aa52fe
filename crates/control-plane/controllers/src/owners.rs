//! Maps objects to their controller owner references, and back.

use std::sync::Arc;

use coracle_client::driver::Queue;
use coracle_client::{Delta, Informer, Object, ObjectKey};
use coracle_objects::object;
use coracle_objects::object::Labels;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::batching;

/// Index of objects by their controller's UID.
const BY_CONTROLLER: &str = "controller";

/// Adds the index that [`controlled_by`] and [`controlled_or_orphaned`] need.
pub(crate) fn index_by_controller<K: Object>(informer: &Informer<K>) {
    informer.add_index(BY_CONTROLLER, |object: &K| {
        let meta = object.meta();
        let bucket = match object::controller_of(meta) {
            Some(owner) => owner.uid.clone(),
            None => orphan_key(meta.namespace.as_deref().unwrap_or_default()),
        };
        vec![bucket]
    });
}

/// The index key of a namespace's orphans. No UID contains a slash.
fn orphan_key(namespace: &str) -> String {
    format!("orphan/{namespace}")
}

/// The objects whose controller has this UID.
pub(crate) fn controlled_by<K: Object>(informer: &Informer<K>, uid: &str) -> Vec<Arc<K>> {
    informer.by_index(BY_CONTROLLER, uid)
}

/// The number of objects whose controller has this UID, in constant time.
pub(crate) fn count_controlled_by<K: Object>(informer: &Informer<K>, uid: &str) -> usize {
    informer.bucket_len(BY_CONTROLLER, uid)
}

/// The objects whose controller has this UID, plus the namespace's orphans.
pub(crate) fn controlled_or_orphaned<K: Object>(
    informer: &Informer<K>,
    uid: &str,
    namespace: &str,
) -> Vec<Arc<K>> {
    let mut all = controlled_by(informer, uid);
    all.extend(informer.by_index(BY_CONTROLLER, &orphan_key(namespace)));
    all
}

/// Enqueues the old and new controller of a changed object, if they are of `kind`.
pub(crate) fn enqueue_controllers<K: Object>(change: &Delta<K>, kind: &str, queue: &Queue<ObjectKey>) {
    for_each_controller(change, kind, |key, _| queue.add(key));
}

/// Like [`enqueue_controllers`], but batches the changes of controllers with many pods.
pub(crate) fn enqueue_controllers_batched(
    change: &Delta<Pod>,
    kind: &str,
    pods: &Informer<Pod>,
    queue: &Queue<ObjectKey>,
) {
    for_each_controller(change, kind, |key, uid| {
        batching::enqueue(queue, key, count_controlled_by(pods, uid))
    });
}

/// Calls `visit` with the key and UID of a changed object's old and new controller, if they are of `kind`.
fn for_each_controller<K: Object>(change: &Delta<K>, kind: &str, visit: impl Fn(ObjectKey, &str)) {
    for object in change.old().into_iter().chain([change.object()]) {
        let meta = object.meta();
        if let Some(owner) = object::controller_of(meta).filter(|owner| owner.kind == kind) {
            let namespace = meta.namespace.clone().unwrap_or_default();
            visit(ObjectKey::new(namespace, owner.name.clone()), &owner.uid);
        }
    }
}

/// If the object is an orphan, enqueues the owners in its namespace whose selector matches, as they may adopt
/// it.
pub(crate) fn enqueue_adopters<K: Object, O: Object>(
    change: &Delta<K>,
    owners: &Informer<O>,
    queue: &Queue<ObjectKey>,
    selector: impl Fn(&O) -> Option<&LabelSelector>,
) {
    enqueue_adopters_by(change, owners, queue, |owner, labels| {
        selector(owner).is_some_and(|wants| object::selects(wants, labels))
    });
}

/// Like [`enqueue_adopters`], with a predicate instead of a `LabelSelector`.
pub(crate) fn enqueue_adopters_by<K: Object, O: Object>(
    change: &Delta<K>,
    owners: &Informer<O>,
    queue: &Queue<ObjectKey>,
    wants: impl Fn(&O, Option<&Labels>) -> bool,
) {
    let meta = change.object().meta();
    if matches!(change, Delta::Deleted(_)) || object::controller_of(meta).is_some() {
        return;
    }
    for owner in owners.list_in(meta.namespace.as_deref().unwrap_or_default()) {
        if wants(&owner, meta.labels.as_ref()) {
            queue.add(ObjectKey::of(&*owner));
        }
    }
}

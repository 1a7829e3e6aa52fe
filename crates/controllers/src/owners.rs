//! From an object to the one that manages it, and back.

use std::sync::Arc;

use coracle_client::driver::Queue;
use coracle_client::{Change, Informer, Object, ObjectKey};
use coracle_plan::object::{self, Labels};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

/// The index of objects by who manages them.
const BY_CONTROLLER: &str = "controller";

/// Makes [`managed_by`] and [`candidates`] fast for an informer.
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

/// The bucket of a namespace's objects that nobody manages. No uid has a slash.
fn orphan_key(namespace: &str) -> String {
    format!("orphan/{namespace}")
}

/// What the object with this uid manages.
pub(crate) fn controlled_by<K: Object>(informer: &Informer<K>, uid: &str) -> Vec<Arc<K>> {
    informer.by_index(BY_CONTROLLER, uid)
}

/// What the object with this uid manages, and what nobody in its namespace does.
pub(crate) fn candidates<K: Object>(informer: &Informer<K>, uid: &str, namespace: &str) -> Vec<Arc<K>> {
    let mut all = controlled_by(informer, uid);
    all.extend(informer.by_index(BY_CONTROLLER, &orphan_key(namespace)));
    all
}

/// Adds the keys of the managers, of one kind, that a changed object has and had.
pub(crate) fn enqueue_controllers<K: Object>(change: &Change<K>, kind: &str, queue: &Queue<ObjectKey>) {
    for object in change.old().into_iter().chain([change.object()]) {
        let meta = object.meta();
        if let Some(owner) = object::controller_of(meta).filter(|owner| owner.kind == kind) {
            let namespace = meta.namespace.clone().unwrap_or_default();
            queue.add(ObjectKey::new(namespace, owner.name.clone()));
        }
    }
}

/// Adds the keys of those in the object's namespace whose selector matches it, if nobody manages
/// it (any more): one of them may adopt it.
pub(crate) fn enqueue_adopters<K: Object, O: Object>(
    change: &Change<K>,
    owners: &Informer<O>,
    queue: &Queue<ObjectKey>,
    selector: impl Fn(&O) -> Option<&LabelSelector>,
) {
    enqueue_adopters_by(change, owners, queue, |owner, labels| {
        selector(owner).is_some_and(|wants| object::selects(wants, labels))
    });
}

/// As [`add_adopters`], of owners that have no such selector.
pub(crate) fn enqueue_adopters_by<K: Object, O: Object>(
    change: &Change<K>,
    owners: &Informer<O>,
    queue: &Queue<ObjectKey>,
    wants: impl Fn(&O, Option<&Labels>) -> bool,
) {
    let meta = change.object().meta();
    if matches!(change, Change::Deleted(_)) || object::controller_of(meta).is_some() {
        return;
    }
    for owner in owners.list_in(meta.namespace.as_deref().unwrap_or_default()) {
        if wants(&owner, meta.labels.as_ref()) {
            queue.add(ObjectKey::of(&*owner));
        }
    }
}

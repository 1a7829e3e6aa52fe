//! Watches the ConfigMaps and Secrets that an autonomous node's pods mount, so that the periodic refresh of their
//! volumes causes no traffic while they are unchanged.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coracle_client::{Informer, Informers, Object, ObjectKey, Selection};
use kube::Client;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::identity::PodId;

/// Maximum watches of one kind. Further objects are polled.
const WATCHES_MAX: usize = 64;

/// The watched objects of one kind.
pub(crate) struct ObjectWatches<K: Object> {
    client: Client,
    watches: Mutex<HashMap<ObjectKey, Watch<K>>>,
}

struct Watch<K: Object> {
    informer: Informer<K>,
    /// The UIDs of the pods that mount the object.
    pods: HashSet<String>,
    _stop: DropGuard,
}

impl<K: Object<DynamicType = ()>> ObjectWatches<K> {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, watches: Mutex::default() }
    }

    /// Watches an object for a pod, and returns whether `cached` is known to be its latest version.
    pub(crate) fn is_current(&self, pod: &PodId, name: &str, cached: Option<&Arc<K>>) -> bool {
        let key = ObjectKey::new(pod.namespace.as_str(), name);
        let mut watches = self.watches.lock();
        if watches.len() >= WATCHES_MAX && !watches.contains_key(&key) {
            return false;
        }
        let watch = watches.entry(key.clone()).or_insert_with(|| {
            let stop = CancellationToken::new();
            let informer = Informers::quiet(self.client.clone(), stop.clone()).select(Selection {
                namespace: Some(pod.namespace.clone()),
                labels: None,
                fields: Some(format!("metadata.name={name}")),
            });
            Watch { informer, pods: HashSet::new(), _stop: stop.drop_guard() }
        });
        watch.pods.insert(pod.uid.clone());
        let version = |object: &Arc<K>| K::meta(object).resource_version.clone();
        watch.informer.has_synced()
            && watch.informer.get_key(&key).as_ref().map(version) == cached.map(version)
    }

    /// Stops the watches that only this pod needed.
    pub(crate) fn forget(&self, uid: &str) {
        self.watches.lock().retain(|_, watch| {
            watch.pods.remove(uid);
            !watch.pods.is_empty()
        });
    }
}

//! Watches the ConfigMaps and Secrets that pods mount, so that a change reaches their volumes at once.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use coracle_client::{Informer, Informers, Object, ObjectKey, Selection};
use coracle_util::fair::{Quota, Share};
use kube::Client;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::identity::PodId;
use crate::pods::PodManager;

/// Maximum watches of one kind, of which a namespace gets a share. Further objects are only polled.
const WATCHES_MAX: usize = 256;

/// The resource version that each pod has mounted, by the pod's UID. `None` stands for a missing object.
type Mounted = Arc<Mutex<HashMap<String, Option<String>>>>;

/// The watched objects of one kind.
pub(crate) struct ObjectWatches<K: Object> {
    client: Client,
    pods: Arc<PodManager>,
    watches: Mutex<HashMap<ObjectKey, Watch<K>>>,
    quota: Quota,
}

struct Watch<K: Object> {
    informer: Informer<K>,
    mounted: Mounted,
    _stop: DropGuard,
    _share: Share,
}

impl<K: Object<DynamicType = ()>> ObjectWatches<K> {
    pub(crate) fn new(client: Client, pods: Arc<PodManager>) -> Self {
        Self { client, pods, watches: Mutex::default(), quota: Quota::new(WATCHES_MAX) }
    }

    /// Refreshes the pod's volumes whenever the object changes to another version than `found`.
    pub(crate) fn watch(&self, pod: &PodId, name: &str, found: Option<&Arc<K>>) {
        let key = ObjectKey::new(pod.namespace.as_str(), name);
        let mut watches = self.watches.lock();
        let watch = match watches.entry(key.clone()) {
            Entry::Occupied(existing) => existing.into_mut(),
            Entry::Vacant(slot) => {
                let Some(share) = self.quota.try_take(&pod.namespace, 1) else { return };
                slot.insert(self.start(key.clone(), share))
            }
        };
        let is_new = watch.mounted.lock().insert(pod.uid.clone(), version(found)).is_none();

        // The watch may have reported a change between the pod's first request and now.
        if is_new
            && watch.informer.has_synced()
            && version(watch.informer.get_key(&key).as_ref()) != version(found)
        {
            self.pods.refresh_volumes(&pod.uid);
        }
    }

    /// Whether `cached` is known to be the latest version of an object.
    pub(crate) fn is_current(&self, pod: &PodId, name: &str, cached: Option<&Arc<K>>) -> bool {
        let key = ObjectKey::new(pod.namespace.as_str(), name);
        self.watches.lock().get(&key).is_some_and(|watch| {
            watch.informer.has_synced() && version(watch.informer.get_key(&key).as_ref()) == version(cached)
        })
    }

    /// Stops the watches that only this pod needed.
    pub(crate) fn forget(&self, uid: &str) {
        self.watches.lock().retain(|_, watch| {
            let mut mounted = watch.mounted.lock();
            mounted.remove(uid);
            !mounted.is_empty()
        });
    }

    fn start(&self, key: ObjectKey, share: Share) -> Watch<K> {
        let stop = CancellationToken::new();
        let informer: Informer<K> = Informers::quiet(self.client.clone(), stop.clone()).select(Selection {
            namespace: Some(key.namespace.to_string()),
            labels: None,
            fields: Some(format!("metadata.name={}", key.name)),
        });
        let mounted = Mounted::default();
        let notify = notify(informer.clone(), key, Arc::clone(&mounted), Arc::clone(&self.pods));
        tokio::spawn(stop.clone().run_until_cancelled_owned(notify));
        Watch { informer, mounted, _stop: stop.drop_guard(), _share: share }
    }
}

async fn notify<K: Object<DynamicType = ()>>(
    informer: Informer<K>,
    key: ObjectKey,
    mounted: Mounted,
    pods: Arc<PodManager>,
) {
    let mut changes = informer.subscribe();
    while changes.next().await.is_some() {
        let latest = version(informer.get_key(&key).as_ref());
        let outdated: Vec<String> = mounted
            .lock()
            .iter()
            .filter(|(_, version)| **version != latest)
            .map(|(uid, _)| uid.clone())
            .collect();
        outdated.iter().for_each(|uid| pods.refresh_volumes(uid));
    }
}

fn version<K: Object>(object: Option<&Arc<K>>) -> Option<String> {
    K::meta(object?).resource_version.clone()
}

//! An informer's cache: objects by namespace and name, indexes and subscribers.
//!
//! It is type-erased: see [`ErasedObject`].
//!
//! One lock guards everything, so a reader that has seen a change in one index sees it in all, and a new
//! subscriber misses nothing. No lock is held across an await.

use std::any::Any;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Weak};

use coracle_api::time;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::runtime::watcher::Event;
use parking_lot::RwLock;
use serde_json::Value;
use tokio::sync::watch;

use super::raw::RawObject;
use super::subscription::DeltaQueue;
use super::{Object, ObjectKey};

/// The progress of an informer's lists. It lists at startup, and whenever it cannot resume its watch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lists {
    /// How many lists have started.
    pub started: u64,
    /// Whether the last one is complete. Until then, the cache can have objects that no longer exist.
    pub is_complete: bool,
}

/// An object whose type only its [`Informer`](super::Informer) knows.
pub(super) type ErasedObject = Arc<dyn AnyObject>;

/// Any type of object.
pub(super) trait AnyObject: Any + Send + Sync {
    fn metadata(&self) -> &ObjectMeta;
}

impl<K: Object> AnyObject for K {
    fn metadata(&self) -> &ObjectMeta {
        self.meta()
    }
}

/// Selects the objects that an informer view exposes.
pub(super) type Filter<K> = Arc<dyn Fn(&K) -> bool + Send + Sync>;

/// Downcasts an object and applies `filter`. The downcast never fails in an informer of `K`.
pub(super) fn downcast_filtered<K: Object>(erased: ErasedObject, filter: &Filter<K>) -> Option<Arc<K>> {
    let any: Arc<dyn Any + Send + Sync> = erased;
    any.downcast::<K>().ok().filter(|object| filter(object))
}

/// Decodes an object from JSON.
pub(super) type Decode = fn(&str) -> Result<ErasedObject, serde_json::Error>;

/// The [`Decode`] of `K`.
pub(super) fn decode<K: Object>(json: &str) -> Result<ErasedObject, serde_json::Error> {
    let mut object = K::from_json(json)?;
    release_spare_capacity(&mut object);
    Ok(Arc::new(object))
}

/// Decoding allocates at least four elements for most lists, which wastes a quarter of a typical pod's memory. The
/// lists of a clone have no spare capacity. Kinds without a pod spec save too little to justify the copy.
fn release_spare_capacity(object: &mut dyn Any) {
    fn replace_with_clone<K: Any + Clone>(object: &mut dyn Any) {
        if let Some(object) = object.downcast_mut::<K>() {
            let compact = K::clone(object);
            *object = compact;
        }
    }
    replace_with_clone::<Pod>(object);
    replace_with_clone::<Deployment>(object);
    replace_with_clone::<ReplicaSet>(object);
}

/// Replaces times that the API accepts and k8s-openapi does not: a missing `lastTransitionTime`, as in a Service's
/// conditions, and the end of the year 9999.
fn with_decodable_times(json: &str) -> Result<String, serde_json::Error> {
    let mut object: Value = serde_json::from_str(json)?;
    clamp_times(&mut object);
    let conditions = object.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
        let time = condition.entry("lastTransitionTime").or_insert(Value::Null);
        if time.is_null() {
            *time = "1970-01-01T00:00:00Z".into();
        }
    }
    Ok(object.to_string())
}

fn clamp_times(value: &mut Value) {
    match value {
        Value::Object(members) => members.values_mut().for_each(clamp_times),
        Value::Array(items) => items.iter_mut().for_each(clamp_times),
        Value::String(text) if time::parse(text) == Some(Timestamp::MAX) => {
            *text = time::format_micros(Timestamp::MAX);
        }
        _ => {}
    }
}

/// An index function: returns the buckets that an object belongs to.
pub(super) type IndexKeys = Box<dyn Fn(&dyn Any) -> Vec<String> + Send + Sync>;

struct Index {
    name: &'static str,
    keys: IndexKeys,
    buckets: HashMap<String, Bucket>,
    /// Per-bucket subscribers, which cost nothing when other buckets change.
    subscribers: HashMap<String, Vec<Weak<DeltaQueue>>>,
}

impl Index {
    fn notify(&mut self, key: &Arc<ObjectKey>, old: Option<&ErasedObject>, new: Option<&ErasedObject>) {
        if self.subscribers.is_empty() {
            return;
        }
        let mut buckets: Vec<String> =
            old.into_iter().chain(new).flat_map(|object| (self.keys)(&**object)).collect();
        buckets.sort_unstable();
        buckets.dedup();
        for bucket in buckets {
            if let Some(subscribers) = self.subscribers.get_mut(&bucket) {
                notify_subscribers(subscribers, key, old, new);
            }
        }
    }

    /// Adds an object, or replaces its `old` version. Most updates keep their buckets, and happen in place.
    fn put(&mut self, key: &ObjectKey, old: Option<&ErasedObject>, object: &ErasedObject) {
        let buckets = (self.keys)(&**object);
        let old_buckets = old.map(|old| (self.keys)(&**old)).unwrap_or_default();
        if old_buckets != buckets {
            self.remove(key, old_buckets);
        }
        for bucket in buckets {
            match self.buckets.entry(bucket) {
                Entry::Occupied(members) => members.into_mut().put(key, object),
                Entry::Vacant(free) => drop(free.insert(Bucket::One(Arc::clone(object)))),
            }
        }
    }

    fn remove(&mut self, key: &ObjectKey, buckets: Vec<String>) {
        for bucket in buckets {
            let is_empty = match self.buckets.get_mut(&bucket) {
                None => false,
                Some(Bucket::One(object)) => has_key(object, key),
                Some(Bucket::Many(members)) => {
                    members.remove(key);
                    members.is_empty()
                }
            };
            if is_empty {
                self.buckets.remove(&bucket);
            }
        }
    }
}

/// The objects with one key in an index. Most keys have one object, for which a tree would take 800 bytes.
enum Bucket {
    One(ErasedObject),
    Many(BTreeMap<ObjectKey, ErasedObject>),
}

impl Bucket {
    fn put(&mut self, key: &ObjectKey, object: &ErasedObject) {
        let object = Arc::clone(object);
        match self {
            Self::One(member) if has_key(member, key) => *member = object,
            Self::One(member) => {
                *self = Self::Many([(key_of(member), Arc::clone(member)), (key.clone(), object)].into())
            }
            Self::Many(members) => match members.get_mut(key) {
                Some(member) => *member = object,
                None => drop(members.insert(key.clone(), object)),
            },
        }
    }

    /// The objects, ordered by namespace and name.
    fn objects(&self) -> Vec<ErasedObject> {
        match self {
            Self::One(object) => vec![Arc::clone(object)],
            Self::Many(members) => members.values().cloned().collect(),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many(members) => members.len(),
        }
    }
}

fn key_of(object: &ErasedObject) -> ObjectKey {
    let metadata = object.metadata();
    ObjectKey::new(
        metadata.namespace.as_deref().unwrap_or_default(),
        metadata.name.as_deref().unwrap_or_default(),
    )
}

fn has_key(object: &ErasedObject, key: &ObjectKey) -> bool {
    let metadata = object.metadata();
    metadata.name.as_deref().unwrap_or_default() == key.name
        && metadata.namespace.as_deref().unwrap_or_default() == key.namespace
}

struct State {
    objects: BTreeMap<String, BTreeMap<String, ErasedObject>>,
    indexes: Vec<Index>,
    subscribers: Vec<Weak<DeltaQueue>>,
    /// Keys seen in the current list; all others are deleted when it ends.
    listed: HashSet<ObjectKey>,
    /// The highest revision of any listed object. A list arrives in key order, so this counts as observed only
    /// once a list has ended.
    listed_revision: Option<u64>,
    closed: bool,
}

/// An informer's state; see the module.
pub(super) struct Store {
    decode: Decode,
    state: RwLock<State>,
    synced: watch::Sender<bool>,
    revision: watch::Sender<u64>,
    lists: watch::Sender<Lists>,
}

impl Store {
    /// An empty store that decodes objects with `decode`.
    pub(super) fn new(decode: Decode) -> Self {
        let state = State {
            objects: BTreeMap::new(),
            indexes: Vec::new(),
            subscribers: Vec::new(),
            listed: HashSet::new(),
            listed_revision: None,
            closed: false,
        };
        Store {
            decode,
            state: RwLock::new(state),
            synced: watch::Sender::new(false),
            revision: watch::Sender::new(0),
            lists: watch::Sender::default(),
        }
    }

    /// Applies one watch event. If an object fails to decode, its cached version is kept.
    pub(super) fn handle_event(&self, event: Event<RawObject>) -> Result<(), serde_json::Error> {
        match event {
            Event::Init => {
                self.lists
                    .send_modify(|lists| *lists = Lists { started: lists.started + 1, is_complete: false });
                self.state.write().listed.clear();
            }
            Event::InitApply(object) => {
                self.state.write().mark_listed(&object);
                self.apply(&object)?;
            }
            Event::InitDone => {
                self.finish_list();
                self.lists.send_modify(|lists| lists.is_complete = true);
                self.synced.send_replace(true);
            }
            Event::Apply(object) => {
                self.apply(&object)?;
                self.observe(revision_of(&object.metadata));
            }
            Event::Delete(last) => {
                self.state.write().remove(&ObjectKey::of(&last));
                self.observe(revision_of(&last.metadata));
            }
        }
        Ok(())
    }

    fn apply(&self, raw: &RawObject) -> Result<(), serde_json::Error> {
        let key = ObjectKey::of(raw);
        if !self.has_version(&key, &raw.metadata) {
            let object =
                (self.decode)(&raw.rest).or_else(|_| (self.decode)(&with_decodable_times(&raw.rest)?))?;
            self.state.write().put(key, object);
        }
        Ok(())
    }

    /// Whether this exact version is already cached.
    fn has_version(&self, key: &ObjectKey, meta: &ObjectMeta) -> bool {
        self.get(&key.namespace, &key.name).is_some_and(|stored| {
            let stored = stored.metadata();
            stored.uid == meta.uid
                && stored.resource_version.is_some()
                && stored.resource_version == meta.resource_version
        })
    }

    /// Whether a later version of the object is cached.
    pub(super) fn has_newer(&self, key: &ObjectKey, meta: &ObjectMeta) -> bool {
        self.get(&key.namespace, &key.name)
            .is_some_and(|cached| revision_of(cached.metadata()) > revision_of(meta))
    }

    pub(super) fn remove(&self, key: &ObjectKey) {
        self.state.write().remove(key);
    }

    pub(super) fn mark_synced(&self) {
        self.synced.send_replace(true);
    }

    fn finish_list(&self) {
        let mut state = self.state.write();
        let listed = std::mem::take(&mut state.listed);
        let vanished: Vec<ObjectKey> = state.keys().filter(|key| !listed.contains(key)).collect();
        for key in vanished {
            state.remove(&key);
        }
        let revision = state.listed_revision;
        drop(state);
        self.observe(revision);
    }

    fn observe(&self, revision: Option<u64>) {
        let Some(revision) = revision else { return };
        self.revision.send_if_modified(|seen| {
            let newer = revision > *seen;
            *seen = revision.max(*seen);
            newer
        });
    }

    /// Closes every subscription and releases tasks waiting for the initial sync.
    pub(super) fn close(&self) {
        let mut state = self.state.write();
        state.closed = true;
        let State { subscribers, indexes, .. } = &mut *state;
        let per_bucket =
            indexes.iter_mut().flat_map(|index| index.subscribers.drain()).flat_map(|(_, all)| all);
        for subscriber in subscribers.drain(..).chain(per_bucket).filter_map(|weak| weak.upgrade()) {
            subscriber.close();
        }
        self.synced.send_replace(true);
    }

    pub(super) async fn synced(&self) {
        // The sender lives as long as `self`, so this cannot fail.
        let _ = self.synced.subscribe().wait_for(|synced| *synced).await;
    }

    pub(super) fn has_synced(&self) -> bool {
        *self.synced.borrow()
    }

    pub(super) fn lists(&self) -> watch::Receiver<Lists> {
        self.lists.subscribe()
    }

    pub(super) fn revision(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    pub(super) fn get(&self, namespace: &str, name: &str) -> Option<ErasedObject> {
        self.state.read().objects.get(namespace)?.get(name).cloned()
    }

    pub(super) fn list(&self) -> Vec<ErasedObject> {
        self.state.read().objects.values().flat_map(BTreeMap::values).cloned().collect()
    }

    pub(super) fn list_in(&self, namespace: &str) -> Vec<ErasedObject> {
        let state = self.state.read();
        state.objects.get(namespace).map(|all| all.values().cloned().collect()).unwrap_or_default()
    }

    pub(super) fn list_prefixed(&self, namespace: &str, prefix: &str) -> Vec<ErasedObject> {
        let state = self.state.read();
        let all = state.objects.get(namespace).into_iter().flat_map(|all| all.range(prefix.to_owned()..));
        all.take_while(|(name, _)| name.starts_with(prefix)).map(|(_, object)| object.clone()).collect()
    }

    pub(super) fn add_index(&self, name: &'static str, keys: IndexKeys) {
        let mut guard = self.state.write();
        let state = &mut *guard;
        if state.indexes.iter().any(|index| index.name == name) {
            return;
        }
        let mut index = Index { name, keys, buckets: HashMap::new(), subscribers: HashMap::new() };
        for (namespace, objects) in &state.objects {
            for (name, object) in objects {
                index.put(&ObjectKey::new(namespace, name), None, object);
            }
        }
        state.indexes.push(index);
    }

    pub(super) fn by_index(&self, index: &str, key: &str) -> Vec<ErasedObject> {
        let state = self.state.read();
        let found = state.indexes.iter().find(|candidate| candidate.name == index);
        found.and_then(|index| index.buckets.get(key)).map(Bucket::objects).unwrap_or_default()
    }

    pub(super) fn by_index_keys(&self, index: &str, keys: &BTreeSet<String>) -> Vec<ErasedObject> {
        let state = self.state.read();
        let Some(index) = state.indexes.iter().find(|candidate| candidate.name == index) else {
            return Vec::new();
        };
        let objects = keys.iter().filter_map(|key| index.buckets.get(key)).flat_map(Bucket::objects);
        let unique: BTreeMap<_, _> = objects.map(|object| (key_of(&object), object)).collect();
        unique.into_values().collect()
    }

    pub(super) fn bucket_len(&self, index: &str, key: &str) -> usize {
        let state = self.state.read();
        let found = state.indexes.iter().find(|candidate| candidate.name == index);
        found.and_then(|index| index.buckets.get(key)).map_or(0, Bucket::len)
    }

    pub(super) fn subscribe(&self) -> Arc<DeltaQueue> {
        let pending = Arc::new(DeltaQueue::new());
        let mut state = self.state.write();
        for (namespace, objects) in &state.objects {
            for (name, object) in objects {
                pending.push(Arc::new(ObjectKey::new(namespace, name)), None, Some(Arc::clone(object)));
            }
        }
        if state.closed {
            pending.close();
        } else {
            state.subscribers.push(Arc::downgrade(&pending));
        }
        pending
    }

    /// As [`Self::subscribe`], for the objects that are or were in one bucket of an index.
    pub(super) fn subscribe_to(&self, index: &str, bucket: &str) -> Arc<DeltaQueue> {
        let pending = Arc::new(DeltaQueue::new());
        let mut state = self.state.write();
        if state.closed {
            pending.close();
        }
        let Some(index) = state.indexes.iter_mut().find(|candidate| candidate.name == index) else {
            return pending;
        };
        for object in index.buckets.get(bucket).map(Bucket::objects).unwrap_or_default() {
            pending.push(Arc::new(key_of(&object)), None, Some(object));
        }
        // Before the map grows, so that buckets without further changes do not hold dropped subscribers forever.
        if index.subscribers.len() == index.subscribers.capacity() {
            index.subscribers.retain(|_, subscribers| subscribers.iter().any(|weak| weak.strong_count() > 0));
            index.subscribers.reserve(index.subscribers.len());
        }
        index.subscribers.entry(bucket.to_owned()).or_default().push(Arc::downgrade(&pending));
        pending
    }
}

impl State {
    fn keys(&self) -> impl Iterator<Item = ObjectKey> + '_ {
        self.objects
            .iter()
            .flat_map(|(namespace, objects)| objects.keys().map(move |name| ObjectKey::new(namespace, name)))
    }

    fn mark_listed(&mut self, raw: &RawObject) {
        self.listed.insert(ObjectKey::of(raw));
        self.listed_revision = self.listed_revision.max(revision_of(&raw.metadata));
    }

    fn put(&mut self, key: ObjectKey, object: ErasedObject) {
        let objects = self.objects.entry(key.namespace.clone()).or_default();
        let old = objects.insert(key.name.clone(), Arc::clone(&object));
        for index in &mut self.indexes {
            index.put(&key, old.as_ref(), &object);
        }
        self.notify(&key, old.as_ref(), Some(&object));
    }

    fn remove(&mut self, key: &ObjectKey) {
        let Some(objects) = self.objects.get_mut(&key.namespace) else { return };
        let Some(old) = objects.remove(&key.name) else { return };
        if objects.is_empty() {
            self.objects.remove(&key.namespace);
        }
        for index in &mut self.indexes {
            let buckets = (index.keys)(&*old);
            index.remove(key, buckets);
        }
        self.notify(key, Some(&old), None);
    }

    fn notify(&mut self, key: &ObjectKey, old: Option<&ErasedObject>, new: Option<&ErasedObject>) {
        let key = Arc::new(key.clone());
        notify_subscribers(&mut self.subscribers, &key, old, new);
        self.indexes.iter_mut().for_each(|index| index.notify(&key, old, new));
    }
}

/// Delivers a change to subscribers and prunes those that were dropped.
fn notify_subscribers(
    subscribers: &mut Vec<Weak<DeltaQueue>>,
    key: &Arc<ObjectKey>,
    old: Option<&ErasedObject>,
    new: Option<&ErasedObject>,
) {
    subscribers.retain(|weak| {
        let Some(subscriber) = weak.upgrade() else { return false };
        subscriber.push(Arc::clone(key), old.cloned(), new.cloned());
        true
    });
}

fn revision_of(meta: &ObjectMeta) -> Option<u64> {
    meta.resource_version.as_deref()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::super::subscription::UNDELIVERED_MAX;
    use super::super::{Delta, Subscription};
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;

    fn store() -> Store {
        Store::new(decode::<ConfigMap>)
    }

    fn follow(store: &Store) -> Subscription<ConfigMap> {
        Subscription::new(store.subscribe(), Arc::new(|_: &ConfigMap| true))
    }

    fn take(store: &Store, event: Event<ConfigMap>) {
        let raw = |object| serde_json::from_str(&serde_json::to_string(&object).unwrap()).unwrap();
        let event = match event {
            Event::Init => Event::Init,
            Event::InitDone => Event::InitDone,
            Event::InitApply(object) => Event::InitApply(raw(object)),
            Event::Apply(object) => Event::Apply(raw(object)),
            Event::Delete(object) => Event::Delete(raw(object)),
        };
        store.handle_event(event).unwrap();
    }

    fn object(name: &str, revision: u64) -> ConfigMap {
        let mut object = ConfigMap::default();
        object.metadata.namespace = Some("ns".into());
        object.metadata.name = Some(name.into());
        object.metadata.uid = Some(format!("uid-{name}"));
        object.metadata.resource_version = Some(revision.to_string());
        object
    }

    fn reported(subscription: &mut Subscription<ConfigMap>) -> Vec<String> {
        let name = |object: &ConfigMap| object.metadata.name.clone().unwrap();
        std::iter::from_fn(|| subscription.try_next())
            .map(|change| match change {
                Delta::Added(new) => format!("+{}", name(&new)),
                Delta::Updated { new, .. } => format!("~{}", name(&new)),
                Delta::Deleted(old) => format!("-{}", name(&old)),
            })
            .collect()
    }

    #[test]
    fn dropped_subscribers_of_buckets_are_freed() {
        let store = store();
        store.add_index("name", Box::new(|_| Vec::new()));
        let _kept = store.subscribe_to("name", "kept");
        for number in 0..1000 {
            store.subscribe_to("name", &number.to_string());
        }
        let state = store.state.read();
        assert!(state.indexes[0].subscribers.len() < 16 && state.indexes[0].subscribers.contains_key("kept"));
    }

    #[test]
    fn cached_pods_have_no_spare_capacity() {
        let json = r#"{"metadata": {}, "spec": {"containers": [{"name": "a", "args": ["b"]}]}}"#;
        let everything: Filter<Pod> = Arc::new(|_: &Pod| true);
        let pod = downcast_filtered::<Pod>(decode::<Pod>(json).unwrap(), &everything).unwrap();
        let args = pod.spec.as_ref().unwrap().containers[0].args.as_ref().unwrap();
        assert_eq!((args.len(), args.capacity()), (1, 1));
    }

    #[test]
    fn relist_removes_missing_objects() {
        let store = store();
        for event in
            [Event::Init, Event::InitApply(object("a", 1)), Event::InitApply(object("b", 2)), Event::InitDone]
        {
            take(&store, event);
        }
        assert!(store.has_synced());
        let mut subscription = follow(&store);
        assert_eq!(reported(&mut subscription), ["+a", "+b"]);
        for event in
            [Event::Init, Event::InitApply(object("b", 2)), Event::InitApply(object("c", 4)), Event::InitDone]
        {
            take(&store, event);
        }
        assert_eq!(reported(&mut subscription), ["+c", "-a"]);
        assert_eq!(store.list().len(), 2);
        assert_eq!(*store.revision().borrow(), 4);
    }

    #[test]
    fn revision_advances_only_after_a_complete_list() {
        let store = store();
        take(&store, Event::Apply(object("a", 1)));
        // The first list is interrupted. Both deliver revision 9 before revision 5.
        let first = Event::InitApply(object("a", 9));
        let second = Event::InitApply(object("a", 9));
        for event in [Event::Init, first, Event::Init, second, Event::InitApply(object("b", 5))] {
            take(&store, event);
            assert_eq!(*store.revision().borrow(), 1);
        }
        take(&store, Event::InitDone);
        assert_eq!(*store.revision().borrow(), 9);
    }

    #[test]
    fn coalesces_pending_changes_per_object() {
        let store = store();
        take(&store, Event::Apply(object("a", 1)));
        let mut subscription = follow(&store);
        take(&store, Event::Apply(object("a", 2)));
        assert_eq!(reported(&mut subscription), ["+a"]);
        take(&store, Event::Apply(object("a", 3)));
        take(&store, Event::Delete(object("a", 4)));
        assert_eq!(reported(&mut subscription), ["-a"]);
    }

    #[test]
    fn reports_an_object_that_is_deleted_before_its_first_delivery() {
        let store = store();
        let mut subscription = follow(&store);
        take(&store, Event::Apply(object("a", 1)));
        take(&store, Event::Delete(object("a", 2)));
        assert_eq!(reported(&mut subscription), ["+a", "-a"]);
    }

    #[test]
    fn stalled_subscriber_misses_only_the_oldest_short_lived_objects() {
        let store = store();
        let mut stalled = follow(&store);
        let mut reading = follow(&store);
        take(&store, Event::Apply(object("known", 1)));
        assert_eq!(reported(&mut stalled), ["+known"]);
        take(&store, Event::Delete(object("known", 2)));
        take(&store, Event::Apply(object("recreated", 3)));
        take(&store, Event::Delete(object("recreated", 4)));
        take(&store, Event::Apply(object("recreated", 5)));
        assert_eq!(reported(&mut reading), ["+known", "-known", "+recreated"]);

        let mut expected = vec!["-known".to_owned(), "+recreated".to_owned()];
        for index in 0..=UNDELIVERED_MAX {
            let name = index.to_string();
            take(&store, Event::Apply(object(&name, 6)));
            take(&store, Event::Delete(object(&name, 7)));
            let changes = [format!("+{name}"), format!("-{name}")];
            assert_eq!(reported(&mut reading), changes);
            if index > UNDELIVERED_MAX / 2 {
                expected.extend(changes);
            }
        }
        assert_eq!(reported(&mut stalled), expected);
    }

    #[test]
    fn a_recreated_object_is_deleted_first() {
        let store = store();
        take(&store, Event::Apply(object("a", 1)));
        let mut subscription = follow(&store);
        assert_eq!(reported(&mut subscription), ["+a"]);
        let mut again = object("a", 3);
        again.metadata.uid = Some("other".into());
        take(&store, Event::Delete(object("a", 2)));
        take(&store, Event::Apply(again));
        assert_eq!(reported(&mut subscription), ["-a", "+a"]);
    }

    #[test]
    fn indexes_follow_changes() {
        let store = store();
        take(&store, Event::Apply(object("a", 1)));
        store.add_index(
            "label",
            Box::new(|object| {
                let object: &ConfigMap = object.downcast_ref().unwrap();
                object.metadata.labels.iter().flatten().map(|(_, value)| value.clone()).collect()
            }),
        );
        let revisions = |bucket: &str| -> Vec<u64> {
            store
                .by_index("label", bucket)
                .iter()
                .filter_map(|object| revision_of(object.metadata()))
                .collect()
        };
        for (revision, value) in [(2, "x"), (3, "x"), (4, "y")] {
            let mut labeled = object("a", revision);
            labeled.metadata.labels = Some([("app".to_owned(), value.to_owned())].into());
            take(&store, Event::Apply(labeled));
            assert_eq!(revisions(value), [revision]);
        }
        assert!(revisions("x").is_empty());
        take(&store, Event::Delete(object("a", 5)));
        assert!(revisions("y").is_empty());
    }
}

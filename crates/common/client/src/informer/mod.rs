//! Shared informers: one watched store per kind (and selector) and process.
//!
//! [`Informers`] hands out [`Informer`]s and starts each on first use. An informer owns a store of `Arc`ed
//! objects without their managedFields, fed by one watch that begins with a streaming list and resumes with
//! back-off after errors. Readers ([`Informer::get`], [`Informer::list_in`], [`Informer::by_index`]) never
//! wait; changes are delivered through a [`Subscription`].
//!
//! An informer must never write to the API, and a slow subscriber must never delay another.

mod catch_up;
mod raw;
mod reflector;
mod store;
mod subscription;
#[cfg(test)]
mod tests;
mod union;
mod wait;

use std::any::{Any, TypeId};
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use coracle_api::QUIET_WATCH_TIMEOUT_S;
use coracle_json::FromJson;
use futures::future::BoxFuture;
use kube::Resource;
use kube::api::ApiResource;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub use self::raw::OwnershipMetadata;
use self::reflector::{Source, spawn_reflector};
pub use self::store::Lists;
use self::store::{Filter, Store, decode, downcast_filtered};
pub use self::subscription::{Delta, Subscription};
pub use self::union::Selections;
pub use self::wait::{await_condition, watch_objects};

/// What an informer can hold: any object that kube knows how to watch.
pub trait Object: Resource + Clone + fmt::Debug + FromJson + Send + Sync + 'static {}

impl<T> Object for T where T: Resource + Clone + fmt::Debug + FromJson + Send + Sync + 'static {}

/// Namespace and name of an object; the namespace is empty for cluster-scoped ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectKey {
    /// The namespace, or the empty string.
    pub namespace: String,
    /// The name.
    pub name: String,
}

impl ObjectKey {
    /// The key of `object`.
    pub fn of<K: Resource>(object: &K) -> Self {
        let meta = object.meta();
        ObjectKey {
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
        }
    }

    /// The key with these parts.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        ObjectKey { namespace: namespace.into(), name: name.into() }
    }

    /// The namespace, unless the object is cluster-scoped.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        (!self.namespace.is_empty()).then_some(self.namespace.as_str())
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace() {
            Some(namespace) => write!(f, "{namespace}/{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// Which objects of a kind an informer holds: its namespace and its selectors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Selection {
    /// `None` for all namespaces.
    pub namespace: Option<String>,
    /// A label selector.
    pub labels: Option<String>,
    /// A field selector.
    pub fields: Option<String>,
}

struct Shared {
    source: Source,
    started: Mutex<HashMap<(TypeId, Selection), Box<dyn Any + Send + Sync>>>,
}

/// All informers of a process (or of one identity in it). Cheap to clone.
#[derive(Clone)]
pub struct Informers {
    shared: Arc<Shared>,
}

impl Informers {
    /// Creates an empty factory. The informers that it starts stop on `shutdown`.
    #[must_use]
    pub fn new(client: kube::Client, shutdown: CancellationToken) -> Self {
        Self::from_source(Source { client, shutdown, timeout_s: None })
    }

    /// Like [`Self::new`], for a link that may be metered: watches last for hours and get few bookmarks. The
    /// client's transport must detect dead connections.
    #[must_use]
    pub fn quiet(client: kube::Client, shutdown: CancellationToken) -> Self {
        Self::from_source(Source { client, shutdown, timeout_s: Some(QUIET_WATCH_TIMEOUT_S) })
    }

    fn from_source(source: Source) -> Self {
        Informers { shared: Arc::new(Shared { source, started: Mutex::default() }) }
    }

    /// The informer of every `K` in all namespaces, started if this is its first use. Must be
    /// called inside a tokio runtime.
    #[must_use]
    pub fn get<K: Object>(&self) -> Informer<K>
    where
        K::DynamicType: Default,
    {
        self.get_filtered(None, None)
    }

    /// The informer of the `K`s that match the label and field selectors. Callers with identical selector
    /// strings share it.
    #[must_use]
    pub fn get_filtered<K: Object>(&self, labels: Option<&str>, fields: Option<&str>) -> Informer<K>
    where
        K::DynamicType: Default,
    {
        self.select(Selection {
            namespace: None,
            labels: labels.map(str::to_owned),
            fields: fields.map(str::to_owned),
        })
    }

    /// The informer of every `K` in one namespace, for callers not authorized to read others.
    #[must_use]
    pub fn get_in<K: Object>(&self, namespace: &str) -> Informer<K>
    where
        K::DynamicType: Default,
    {
        self.select(Selection { namespace: Some(namespace.to_owned()), ..Selection::default() })
    }

    /// Restricts later [`Informers::get`] calls for `K` to a field selector, for a process that neither needs
    /// nor can afford the other objects.
    pub fn restrict<K: Object>(&self, fields: &str)
    where
        K::DynamicType: Default,
    {
        self.replace(self.get_filtered::<K>(None, Some(fields)));
    }

    /// A dedicated informer of the `K`s in any of a changing set of selections. It has synced once the first
    /// [`Selections::set`] has taken effect.
    #[must_use]
    pub fn get_union<K: Object>(&self) -> (Informer<K>, Selections)
    where
        K::DynamicType: Default,
    {
        let informer = Informer::<K>::empty(ApiResource::erase::<K>(&K::DynamicType::default()));
        let resource = Arc::clone(&informer.resource);
        let store = Arc::clone(&informer.store);
        let selections = Selections::new(self.shared.source.clone(), resource, store);
        (Informer { coverage: Some(selections.coverage()), ..informer }, selections)
    }

    /// Makes later [`Informers::get`] calls for `K` return `informer`.
    pub fn replace<K: Object>(&self, informer: Informer<K>) {
        self.shared.started.lock().insert((TypeId::of::<K>(), Selection::default()), Box::new(informer));
    }

    /// The informer of the `K`s in a selection.
    #[must_use]
    pub fn select<K: Object>(&self, selection: Selection) -> Informer<K>
    where
        K::DynamicType: Default,
    {
        let key = (TypeId::of::<K>(), selection);
        let mut started = self.shared.started.lock();
        if let Some(found) = started.get(&key).and_then(|any| any.downcast_ref()) {
            return Informer::clone(found);
        }
        let resource = ApiResource::erase::<K>(&K::DynamicType::default());
        let informer = Informer::<K>::start(self.shared.source.clone(), resource, key.1.clone());
        started.insert(key, Box::new(informer.clone()));
        informer
    }
}

/// A watched store of one kind's objects. Cheap to clone.
pub struct Informer<K: Object> {
    store: Arc<Store>,
    resource: Arc<ApiResource>,
    filter: Filter<K>,
    /// The index and the bucket to which this view is restricted.
    partition: Option<(&'static str, Arc<str>)>,
    /// Set if the selections can change.
    coverage: Option<union::Coverage>,
}

impl<K: Object> Clone for Informer<K> {
    fn clone(&self) -> Self {
        Informer {
            store: Arc::clone(&self.store),
            resource: Arc::clone(&self.resource),
            filter: Arc::clone(&self.filter),
            partition: self.partition.clone(),
            coverage: self.coverage.clone(),
        }
    }
}

impl<K: Object> Informer<K> {
    /// An informer of a kind that is known only at run time. It is not shared, and stops on `shutdown`. Must
    /// be called inside a tokio runtime.
    #[must_use]
    pub fn for_resource(client: &kube::Client, resource: ApiResource, shutdown: CancellationToken) -> Self {
        Self::start(
            Source { client: client.clone(), shutdown, timeout_s: None },
            resource,
            Selection::default(),
        )
    }

    fn start(source: Source, resource: ApiResource, selection: Selection) -> Self {
        let informer = Self::empty(resource);
        spawn_reflector(source, selection, Arc::clone(&informer.store), Arc::clone(&informer.resource));
        informer
    }

    fn empty(resource: ApiResource) -> Self {
        let store = Arc::new(Store::new(decode::<K>));
        let resource = Arc::new(resource);
        Informer { store, resource, filter: Arc::new(|_: &K| true), partition: None, coverage: None }
    }

    /// A view of this informer with only the objects that match `predicate`. An object that starts matching
    /// appears as added, one that stops matching as deleted.
    #[must_use]
    pub fn filtered(self, predicate: impl Fn(&K) -> bool + Send + Sync + 'static) -> Self {
        let before = self.filter;
        let filter = Arc::new(move |object: &K| before(object) && predicate(object));
        Informer { filter, ..self }
    }

    /// Like [`Self::filtered`], for the objects whose `key` is `value`. It adds the index `index`, so listing
    /// and subscribing never touch other objects, and thousands of views can share one informer.
    #[must_use]
    pub fn partition(self, index: &'static str, key: fn(&K) -> Option<&str>, value: &str) -> Self {
        self.add_index(index, move |object| key(object).map(str::to_owned).into_iter().collect());
        let value: Arc<str> = value.into();
        let partition = Some((index, Arc::clone(&value)));
        Informer { partition, ..self.filtered(move |object| key(object) == Some(&*value)) }
    }

    /// Waits until the store holds everything that existed when the informer started (or until
    /// the informer was shut down).
    pub async fn synced(&self) {
        self.store.synced().await;
    }

    /// Like [`Self::synced`]. An informer from [`Informers::get_union`] also waits until it has all of `namespace`.
    pub async fn synced_with(&self, namespace: Option<&str>) {
        self.store.synced().await;
        if let Some((mut coverage, namespace)) = self.coverage.clone().zip(namespace) {
            let selection = Selection { namespace: Some(namespace.to_owned()), ..Selection::default() };
            // Fails only at shutdown.
            let _ = coverage.wait_for(|synced| union::covers(synced, &selection)).await;
        }
    }

    /// Like [`Self::synced`], without borrowing the informer.
    pub(crate) fn synced_owned(&self) -> BoxFuture<'static, ()> {
        store_synced(Arc::clone(&self.store))
    }

    /// Whether [`Self::synced`] would return at once.
    #[must_use]
    pub fn has_synced(&self) -> bool {
        self.store.has_synced()
    }

    /// The object with this name.
    #[must_use]
    pub fn get(&self, namespace: Option<&str>, name: &str) -> Option<Arc<K>> {
        downcast_filtered(self.store.get(namespace.unwrap_or_default(), name)?, &self.filter)
    }

    /// The object with this key.
    #[must_use]
    pub fn get_key(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.get(key.namespace(), &key.name)
    }

    /// Every object, ordered by namespace and name.
    #[must_use]
    pub fn list(&self) -> Vec<Arc<K>> {
        match &self.partition {
            Some((index, bucket)) => self.by_index(index, bucket),
            None => self.all_typed(self.store.list()),
        }
    }

    /// Every object of a namespace, ordered by name.
    #[must_use]
    pub fn list_in(&self, namespace: &str) -> Vec<Arc<K>> {
        self.all_typed(self.store.list_in(namespace))
    }

    /// The objects of a namespace whose names begin with `prefix`, ordered by name.
    #[must_use]
    pub fn list_prefixed(&self, namespace: &str, prefix: &str) -> Vec<Arc<K>> {
        self.all_typed(self.store.list_prefixed(namespace, prefix))
    }

    /// How many objects there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.list().len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds an index: `keys` names the buckets an object belongs to. A second index of the same name is
    /// ignored, so that independent users may each register it.
    pub fn add_index(&self, name: &'static str, keys: impl Fn(&K) -> Vec<String> + Send + Sync + 'static) {
        let keys = move |any: &dyn Any| any.downcast_ref().map(&keys).unwrap_or_default();
        self.store.add_index(name, Box::new(keys));
    }

    /// The objects in one bucket of an index, ordered by namespace and name; none if there is no
    /// such index.
    #[must_use]
    pub fn by_index(&self, index: &str, key: &str) -> Vec<Arc<K>> {
        self.all_typed(self.store.by_index(index, key))
    }

    /// Like [`Self::by_index`] for several buckets. An object that is in more than one is returned once.
    #[must_use]
    pub fn by_index_keys(&self, index: &str, keys: &BTreeSet<String>) -> Vec<Arc<K>> {
        self.all_typed(self.store.by_index_keys(index, keys))
    }

    /// The size of one bucket of an index, in constant time. It includes objects that this view filters out.
    #[must_use]
    pub fn bucket_len(&self, index: &str, key: &str) -> usize {
        self.store.bucket_len(index, key)
    }

    /// Subscribes to changes, starting with a [`Delta::Added`] for every cached object.
    #[must_use]
    pub fn subscribe(&self) -> Subscription<K> {
        let pending = match &self.partition {
            Some((index, bucket)) => self.store.subscribe_to(index, bucket),
            None => self.store.subscribe(),
        };
        Subscription::new(pending, Arc::clone(&self.filter))
    }

    /// The highest resourceVersion that the store has observed, as a number; Kubernetes 1.35 and later
    /// guarantee that versions compare numerically. Waiting for it to reach a write's version gives
    /// read-your-writes.
    #[must_use]
    pub fn revision(&self) -> tokio::sync::watch::Receiver<u64> {
        self.store.revision()
    }

    /// The progress of the informer's lists. A list counts as started before subscribers get its first change.
    #[must_use]
    pub fn lists(&self) -> tokio::sync::watch::Receiver<Lists> {
        self.store.lists()
    }

    /// Group, version, kind and plural of what the informer holds.
    #[must_use]
    pub fn resource(&self) -> &ApiResource {
        &self.resource
    }

    fn all_typed(&self, erased: Vec<store::ErasedObject>) -> Vec<Arc<K>> {
        erased.into_iter().filter_map(|erased| downcast_filtered(erased, &self.filter)).collect()
    }
}

fn store_synced(store: Arc<Store>) -> BoxFuture<'static, ()> {
    Box::pin(async move { store.synced().await })
}

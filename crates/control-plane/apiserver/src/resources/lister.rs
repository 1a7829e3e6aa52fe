//! [`Lister`]: read-only access to any kind, for internal lookups.

use std::sync::Arc;

use arc_swap::ArcSwap;
use coracle_api::status::Status;
use coracle_api_semantics::decode;
use serde_json::Value;

use crate::resources::{ResourceIndex, ResourceRow, failure};
use crate::storage::{Codec as _, KeyScope, Object, OnCorrupt, SelectionPredicate, Storage, VersionMatch};

/// Read-only access to stored objects of any served kind; cheap to clone.
#[derive(Clone)]
pub(crate) struct Lister {
    storage: Storage,
    index: Arc<ArcSwap<ResourceIndex>>,
}

impl Lister {
    /// Creates a lister that always uses the current value of `index`.
    pub(crate) fn new(storage: Storage, index: Arc<ArcSwap<ResourceIndex>>) -> Self {
        Self { storage, index }
    }

    /// A snapshot of the served resources: built-in kinds and established custom resources.
    pub(crate) fn resources(&self) -> Arc<ResourceIndex> {
        self.index.load_full()
    }

    /// Gets an object from the watch cache, falling back to a consistent read on a miss.
    ///
    /// # Errors
    /// If the storage read fails.
    pub(crate) async fn get_cached_or_latest(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Object>>, Status> {
        let index = self.resources();
        let Some(row) = index.find_storage_version(group, plural) else { return Ok(None) };
        let Ok(key) = row.key(namespace, name) else { return Ok(None) };
        if let Some(object) = self.storage.caches.get_or_load(&row.stored).await?.get(key.suffix())? {
            return Ok(Some(object));
        }
        // Boxed, since most lookups hit the cache.
        Ok(Box::pin(self.storage.get(&row.stored, &key, VersionMatch::MostRecent)).await?)
    }

    /// Gets an object with a consistent read.
    ///
    /// # Errors
    /// 404 if it does not exist, or the storage error.
    pub(crate) async fn get_latest(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Arc<Object>, Status> {
        self.get_at(VersionMatch::MostRecent, group, plural, namespace, name).await
    }

    /// Returns a version for several consistent reads with [`Self::get_at`]; see [`Storage::read_barrier`].
    ///
    /// # Errors
    /// If the storage read fails.
    pub(crate) async fn read_barrier(&self) -> Result<VersionMatch, Status> {
        Ok(self.storage.read_barrier().await?)
    }

    /// Gets an object at the requested version.
    ///
    /// # Errors
    /// 404 if it does not exist, or the storage error.
    pub(crate) async fn get_at(
        &self,
        at: VersionMatch,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Arc<Object>, Status> {
        let missing = || Status::not_found(group, plural, name);
        let index = self.resources();
        let row = index.find_storage_version(group, plural).ok_or_else(missing)?;
        let key = row.key(namespace, name)?;
        self.storage.get(&row.stored, &key, at).await?.ok_or_else(missing)
    }

    /// Gets an object of the core group with a consistent read, parsed and in the form that a GET serves.
    /// `namespace` is empty for a cluster-scoped kind.
    ///
    /// # Errors
    /// Those of a GET: 404 if it does not exist, 400 for an invalid name, or the storage error.
    pub(crate) async fn get_latest_served(
        &self,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Value, Status> {
        let index = self.resources();
        // No path leads to a name with a slash.
        let row = index.find("", "v1", plural).filter(|_| !name.contains('/'));
        let row = row.ok_or_else(failure::resource_not_found)?;
        let object = self.get_latest("", plural, namespace, name).await?;
        decode::stored(row.served(&object)?.json()).map_err(Status::internal)
    }

    /// Like [`Lister::get_latest_served`], but needs no quorum if this server knows the object.
    ///
    /// # Errors
    /// 404 if it does not exist, or the storage error.
    pub(crate) async fn get_cached_served(
        &self,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Value, Status> {
        let index = self.resources();
        let row = index.find("", "v1", plural).ok_or_else(failure::resource_not_found)?;
        let key = row.key(namespace, name)?;
        let Some(object) = self.storage.get_without_quorum(&row.stored, &key).await? else {
            return self.get_latest_served(plural, namespace, name).await;
        };
        decode::stored(row.served(&object)?.json()).map_err(Status::internal)
    }

    /// Lists all objects of a kind from the watch cache.
    ///
    /// # Errors
    /// If the cache cannot be loaded or an object is corrupt.
    pub(crate) async fn list(&self, group: &str, plural: &str) -> Result<Vec<Arc<Object>>, Status> {
        self.list_scope(group, plural, &KeyScope::All).await
    }

    /// Lists a namespace's objects from the watch cache. For kinds that admission reads, this includes all of
    /// this server's writes.
    ///
    /// # Errors
    /// If the cache cannot be loaded or an object is corrupt.
    pub(crate) async fn list_in(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
    ) -> Result<Vec<Arc<Object>>, Status> {
        self.list_scope(group, plural, &KeyScope::Namespace(namespace.to_owned())).await
    }

    /// Lists a namespace's objects with a consistent read.
    ///
    /// # Errors
    /// If the storage read fails.
    pub(crate) async fn list_latest_in(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let index = self.resources();
        let Some(row) = index.find_storage_version(group, plural) else { return Ok(Vec::new()) };
        self.list_latest(row, KeyScope::Namespace(namespace.to_owned())).await
    }

    /// Lists a resource's objects in `scope` with a consistent read.
    ///
    /// # Errors
    /// If the storage read fails.
    pub(crate) async fn list_latest(
        &self,
        row: &ResourceRow,
        scope: KeyScope,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let predicate = SelectionPredicate::everything(scope);
        let page = self.storage.list(&row.stored, &predicate, VersionMatch::MostRecent, None, None).await?;
        Ok(page.objects)
    }

    /// Lists the objects in `scope` from the watch cache; empty if the kind is not served.
    ///
    /// # Errors
    /// If the cache cannot be loaded or an object is corrupt.
    pub(crate) async fn list_scope(
        &self,
        group: &str,
        plural: &str,
        scope: &KeyScope,
    ) -> Result<Vec<Arc<Object>>, Status> {
        self.list_cached(group, plural, scope, OnCorrupt::Fail).await
    }

    /// Like [`Self::list`], but omits corrupt objects. See [`OnCorrupt::Skip`] for when that is safe.
    ///
    /// # Errors
    /// If the cache cannot be loaded.
    pub(crate) async fn list_readable(&self, group: &str, plural: &str) -> Result<Vec<Arc<Object>>, Status> {
        self.list_cached(group, plural, &KeyScope::All, OnCorrupt::Skip).await
    }

    /// Like [`Self::list_readable`], but never waits for the store: a kind whose cache is not loaded appears empty.
    /// Only for deciding which metric series to retain.
    pub(crate) fn list_loaded(&self, group: &str, plural: &str) -> Vec<Arc<Object>> {
        let index = self.resources();
        let row = index.find_storage_version(group, plural);
        let cache = row.and_then(|row| self.storage.caches.get_if_ready(row.stored.path()));
        let snapshot = cache.and_then(|cache| cache.snapshot(&KeyScope::All, None, OnCorrupt::Skip).ok());
        snapshot.map(|snapshot| snapshot.objects).unwrap_or_default()
    }

    /// Checks that a resource is not merely unserved because its CustomResourceDefinition or APIService is corrupt.
    ///
    /// # Errors
    /// 500 if it is.
    pub(crate) async fn check_definition_readable(
        &self,
        group: &str,
        version: &str,
        plural: &str,
    ) -> Result<(), Status> {
        let definition = KeyScope::Object(format!("{plural}.{group}"));
        self.list_scope("apiextensions.k8s.io", "customresourcedefinitions", &definition).await?;
        let service = KeyScope::Object(format!("{version}.{group}"));
        self.list_scope("apiregistration.k8s.io", "apiservices", &service).await.map(drop)
    }

    async fn list_cached(
        &self,
        group: &str,
        plural: &str,
        scope: &KeyScope,
        on_corrupt: OnCorrupt,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let index = self.resources();
        let Some(row) = index.find_storage_version(group, plural) else { return Ok(Vec::new()) };
        Ok(self.storage.caches.get_or_load(&row.stored).await?.snapshot(scope, None, on_corrupt)?.objects)
    }
}

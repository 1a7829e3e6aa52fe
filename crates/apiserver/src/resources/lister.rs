//! [`Lister`]: reads of any kind, for decisions about other objects.

use std::sync::Arc;

use arc_swap::ArcSwap;
use coracle_api::status::Status;

use crate::resources::{ResourceIndex, ResourceRow};
use crate::storage::{KeyScope, Object, SelectionPredicate, Storage, VersionMatch};

/// Reads what is stored of the kinds that are served; cheap to clone. It never writes.
#[derive(Clone)]
pub(crate) struct Lister {
    storage: Storage,
    index: Arc<ArcSwap<ResourceIndex>>,
}

impl Lister {
    /// Over what `index` has at the time.
    pub(crate) fn new(storage: Storage, index: Arc<ArcSwap<ResourceIndex>>) -> Self {
        Self { storage, index }
    }

    /// What is served: built-in kinds and established custom resources. A snapshot; ask
    /// again for a later one.
    pub(crate) fn resources(&self) -> Arc<ResourceIndex> {
        self.index.load_full()
    }

    /// One object: from the cache, or from the newest state when the cache does not have it.
    ///
    /// # Errors
    /// When the store does not answer.
    pub(crate) async fn lookup(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Object>>, Status> {
        let index = self.resources();
        let Some(row) = index.find_stored(group, plural) else { return Ok(None) };
        let Ok(key) = row.key(namespace, name) else { return Ok(None) };
        if let Some(object) = self.storage.caches.get_or_load(&row.stored).await?.get(key.tail()) {
            return Ok(Some(object));
        }
        // Boxed, since most that is looked up is there.
        Ok(Box::pin(self.storage.get(&row.stored, &key, VersionMatch::MostRecent)).await?)
    }

    /// One object as it is now.
    ///
    /// # Errors
    /// 404 when it is not there; when the store does not answer.
    pub(crate) async fn get_latest(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Arc<Object>, Status> {
        let missing = || Status::not_found(group, plural, name);
        let index = self.resources();
        let row = index.find_stored(group, plural).ok_or_else(missing)?;
        let key = row.key(namespace, name)?;
        self.storage.get(&row.stored, &key, VersionMatch::MostRecent).await?.ok_or_else(missing)
    }

    /// Every object of a kind that the cache knows.
    ///
    /// # Errors
    /// When the store does not answer.
    pub(crate) async fn list(&self, group: &str, plural: &str) -> Result<Vec<Arc<Object>>, Status> {
        self.list_scope(group, plural, &KeyScope::All).await
    }

    /// Every object of a kind in a namespace that the cache knows: of the kinds that admission reads,
    /// everything that this master has written.
    ///
    /// # Errors
    /// When the store does not answer.
    pub(crate) async fn list_in(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
    ) -> Result<Vec<Arc<Object>>, Status> {
        self.list_scope(group, plural, &KeyScope::Namespace(namespace.to_owned())).await
    }

    /// Every object of a kind in a namespace as they are now.
    ///
    /// # Errors
    /// When the store does not answer.
    pub(crate) async fn list_latest_in(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let index = self.resources();
        let Some(row) = index.find_stored(group, plural) else { return Ok(Vec::new()) };
        self.list_latest(row, KeyScope::Namespace(namespace.to_owned())).await
    }

    /// Every object of a row in `scope` as they are now.
    ///
    /// # Errors
    /// When the store does not answer.
    pub(crate) async fn list_latest(
        &self,
        row: &ResourceRow,
        scope: KeyScope,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let predicate = SelectionPredicate::everything(scope);
        let page = self.storage.list(&row.stored, &predicate, VersionMatch::MostRecent, None, None).await?;
        Ok(page.objects)
    }

    /// The objects of a kind in `scope` that the cache knows; none of a kind that is not served.
    ///
    /// # Errors
    /// When the store does not answer.
    pub(crate) async fn list_scope(
        &self,
        group: &str,
        plural: &str,
        scope: &KeyScope,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let index = self.resources();
        let Some(row) = index.find_stored(group, plural) else { return Ok(Vec::new()) };
        Ok(self.storage.caches.get_or_load(&row.stored).await?.snapshot(scope, None).objects)
    }
}

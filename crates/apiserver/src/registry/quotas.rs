//! ResourceQuotas: what objects take is written in the transaction that writes the object.
//!
//! So `status.used` is exact however many write at once, on however many masters. A quota is
//! counted as a whole when it is new, when its limits change, and before it refuses anybody: some
//! objects go without a write of the registry, such as events at the end of their time. Whoever writes
//! at the same moment may not know it yet; so a little later it is counted once more.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_plan::admission::quota;
use serde_json::Value;
use tokio::sync::{Mutex, MutexGuard};

use crate::registry::strategy::Strategy;
use crate::registry::{Registry, fields};
use crate::request::MANAGER;
use crate::resources::{InternalObject, ResourceRow, failure};
use crate::storage::{self, Codec as _, Object, ObjectKey, Transaction, TxnOutcome};

/// Locks that namespaces share.
const LOCK_STRIPES: usize = 64;
/// How often a count that was overtaken begins again.
const ATTEMPTS_MAX: usize = 10;
/// When a new quota, or one with new limits, is counted once more. Every write that began without knowing
/// it has ended by then: none waits so long for the store.
const RESYNC_DELAY: Duration = Duration::from_secs(10);

/// Writes to namespaces with quotas take turns, so that those of one master never contend in the
/// store.
pub(super) struct NamespaceLocks([Mutex<()>; LOCK_STRIPES]);

impl Default for NamespaceLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Mutex::default()))
    }
}

impl NamespaceLocks {
    async fn lock(&self, namespace: &str) -> MutexGuard<'_, ()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(namespace);
        self.0[hash as usize % LOCK_STRIPES].lock().await
    }
}

pub(super) struct QuotaStrategy;

#[async_trait]
impl Strategy for QuotaStrategy {
    async fn after_write(&self, registry: &Registry, _: &ObjectKey, new: Option<&Value>) {
        if let Some(quota) = new {
            registry.quota_changed(quota);
        }
    }
}

/// A turn, to be kept until the write is done; `None` where there is no quota to mind.
pub(super) type NamespaceLock<'a> = Option<MutexGuard<'a, ()>>;

impl Registry {
    /// The quotas of a namespace, as far as this master knows.
    async fn quotas(&self, namespace: &str) -> Result<Vec<Arc<Object>>, Status> {
        if namespace.is_empty() || !self.0.charges_quotas {
            return Ok(Vec::new());
        }
        self.0.lister.list_in("", "resourcequotas", namespace).await
    }

    /// Whether objects of a namespace are counted by a quota.
    pub(super) async fn has_quotas(&self, namespace: &str) -> Result<bool, Status> {
        Ok(!self.quotas(namespace).await?.is_empty())
    }

    /// Adds to `transaction` what the change of an object from `old` to `new` makes of the quotas of
    /// its namespace.
    ///
    /// # Errors
    /// 403 when there is not enough left.
    pub(super) async fn charge_quotas(
        &self,
        row: &ResourceRow,
        old: Option<&Value>,
        new: Option<&Value>,
        transaction: &mut Transaction,
    ) -> Result<NamespaceLock<'_>, Status> {
        let Some(object) = new.or(old) else { return Ok(None) };
        let (namespace, kind) = (meta::namespace(object), (&*row.stored.group, &*row.stored.plural));
        let now = crate::clock::now();
        let is_too_high = old.is_some_and(|old| quota::is_usage_stale(kind.1, old, now));
        let mut affected = Vec::new();
        for quota in self.quotas(namespace).await? {
            let is_itself = row.is("", "resourcequotas") && quota.name() == meta::name(object);
            let Some(value) = quota.value().filter(|_| !is_itself) else { continue };
            let is_new = old.is_none() && row.is("", "pods");
            if let Some(message) =
                new.filter(|_| is_new).and_then(|pod| quota::missing_requirements(&value, pod))
            {
                return Err(forbidden(row, object, &message));
            }
            if is_too_high || !matches!(quota::status_after_change(&value, kind, old, new, now), Ok(None)) {
                affected.push(quota.name().to_owned());
            }
        }
        if affected.is_empty() {
            return Ok(None);
        }
        let guard = self.0.quota_locks.lock(namespace).await;
        for name in affected {
            let Some((revision, mut quota)) = self.stored_quota(namespace, &name).await? else { continue };
            let status = match quota::status_after_change(&quota, kind, old, new, now) {
                Ok(status) if !is_too_high => status,
                _ => {
                    // Boxed, since hardly any write comes here.
                    quota["status"] = Box::pin(self.calculate_usage(&quota)).await?;
                    let charged = quota::status_after_change(&quota, kind, old, new, now);
                    let charged = charged.map_err(|message| forbidden(row, object, &message))?;
                    charged.or_else(|| quota.get("status").cloned())
                }
            };
            if let Some(status) = status {
                let (key, value) = self.encode_quota_status(quota, status)?;
                transaction.replace(key, revision, value);
            }
        }
        Ok(Some(guard))
    }

    /// A quota as it is in the store, and the revision of its last change.
    async fn stored_quota(&self, namespace: &str, name: &str) -> Result<Option<(i64, Value)>, Status> {
        let index = self.resources();
        let row = index.find_stored("", "resourcequotas").ok_or_else(failure::resource_not_found)?;
        let key = row.key(namespace, name)?;
        let found = storage::get(&*self.0.storage.kv, key.bytes()).await?;
        let Some(kv) = found else { return Ok(None) };
        let (stored, _) = row.stored.decode(&kv)?;
        Ok(Some((kv.mod_revision, stored.value()?)))
    }

    /// A quota with another status, ready to be written: key and value.
    fn encode_quota_status(
        &self,
        quota: Value,
        status: Value,
    ) -> Result<(bytes::Bytes, bytes::Bytes), Status> {
        let index = self.resources();
        let row = index.find_stored("", "resourcequotas").ok_or_else(failure::resource_not_found)?;
        let quota = InternalObject(quota);
        let mut next = quota.clone();
        next["status"] = status;
        fields::track(row, &fields::writer(row, MANAGER, "status"), Some(&quota), &mut next)?;
        let key = row.key(meta::namespace(&next), meta::name(&next))?.bytes();
        let value = row.stored.seal(&key, &row.encode(&next)?)?;
        Ok((key, value))
    }

    /// The status that a quota has when everything is counted anew.
    async fn calculate_usage(&self, quota: &Value) -> Result<Value, Status> {
        let mut objects = Vec::new();
        for (group, plural) in quota::kinds(quota) {
            let found = self.0.lister.list_latest_in(&group, &plural, meta::namespace(quota)).await?;
            let values = found.iter().filter_map(|object| object.value());
            objects.extend(values.map(|value| (group.clone(), plural.clone(), value)));
        }
        let objects = objects.iter().map(|(group, plural, object)| (&**group, &**plural, object));
        Ok(quota::compute_status(quota, objects, crate::clock::now()))
    }

    /// Counts a quota of which only the limits are known, beside the request that made it so; and once more
    /// when everybody knows it.
    fn quota_changed(&self, quota: &Value) {
        if quota::is_status_current(quota) {
            return;
        }
        let (registry, quota) = (self.clone(), quota.clone());
        tokio::spawn(async move {
            let (namespace, name) = (meta::namespace(&quota), meta::name(&quota));
            let log_error = |status: Status| {
                tracing::warn!(namespace, name, %status, "a quota could not be counted; its next use tries again");
            };
            registry.sync_quota(namespace, name, false).await.unwrap_or_else(log_error);
            // Who only waits does not keep the registry, and so the store, from ending.
            let weak = Arc::downgrade(&registry.0);
            drop(registry);
            tokio::time::sleep(RESYNC_DELAY).await;
            if let Some(inner) = weak.upgrade() {
                Self(inner).sync_quota(namespace, name, true).await.unwrap_or_else(log_error);
            }
        });
    }

    /// Counts the quotas that a master which stopped has left uncounted.
    pub(super) async fn sync_new_quotas(&self) {
        match self.0.lister.list("", "resourcequotas").await {
            Ok(quotas) => {
                quotas.iter().filter_map(|one| one.value()).for_each(|one| self.quota_changed(&one))
            }
            Err(status) => {
                tracing::warn!(%status, "the quotas could not be read; their next use counts them")
            }
        }
    }

    /// Counts a quota, if it was not; or `again`.
    pub(super) async fn sync_quota(&self, namespace: &str, name: &str, force: bool) -> Result<(), Status> {
        let _guard = self.0.quota_locks.lock(namespace).await;
        for _ in 0..ATTEMPTS_MAX {
            let Some((revision, quota)) = self.stored_quota(namespace, name).await? else { return Ok(()) };
            if quota::is_status_current(&quota) && !force {
                return Ok(());
            }
            let status = self.calculate_usage(&quota).await?;
            if quota.get("status") == Some(&status) {
                return Ok(());
            }
            let (key, value) = self.encode_quota_status(quota, status)?;
            if let TxnOutcome::Committed(_) = storage::put(&*self.0.storage.kv, key, revision, value).await? {
                return Ok(());
            }
        }
        Err(failure::allocation_conflict())
    }
}

fn forbidden(row: &ResourceRow, object: &Value, message: &str) -> Status {
    Status::forbidden(&row.resource.group, &row.resource.plural, meta::name(object), message)
}

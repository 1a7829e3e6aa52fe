//! ResourceQuotas: usage is updated in the same transaction as the object.
//!
//! `status.used` is therefore exact under concurrent writes on any number of servers. Usage is fully
//! recalculated when a quota is created, when its limits change, and before it rejects a request, since some
//! objects, such as expired events, disappear without a registry write. Concurrent writers may not see a new
//! quota yet, so it is recalculated again shortly afterward.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use coracle_api::meta;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::Value;
use tokio::sync::{Mutex, MutexGuard};

use crate::admission::plan::quota;
use crate::registry::strategy::Strategy;
use crate::registry::{Registry, managed_fields};
use crate::request::MANAGER;
use crate::resources::{InternalObject, ResourceRow, failure};
use crate::storage::{self, Codec as _, Object, ObjectKey, Transaction, TxnOutcome};

/// The number of locks that namespaces are hashed onto.
const LOCK_STRIPES: usize = 64;
/// Maximum attempts of a recalculation under conflicts.
const ATTEMPTS_MAX: usize = 10;
/// The delay before a new or changed quota is recalculated again. Writes that did not see it have finished by
/// then, since none waits this long for the store.
const RESYNC_DELAY: Duration = Duration::from_secs(10);

/// Serializes quota-charging writes per namespace, so that one server's writes never conflict in the store.
struct NamespaceLocks([Mutex<()>; LOCK_STRIPES]);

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

#[derive(Default)]
pub(super) struct QuotaStrategy {
    locks: NamespaceLocks,
}

impl QuotaStrategy {
    fn of(registry: &Registry) -> &Self {
        registry.0.kinds.strategy_of_type()
    }
}

impl Strategy for QuotaStrategy {
    fn post_start<'a>(&'a self, registry: &'a Registry) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            sync_new_quotas(registry).await;
        })
    }

    fn after_write<'a>(
        &'a self,
        registry: &'a Registry,
        _: &'a ObjectKey,
        new: Option<&'a Value>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(quota) = new {
                quota_changed(registry, quota);
            }
        })
    }
}

/// The lock to hold until the write completes; `None` if no quota is affected.
pub(super) type NamespaceLock<'a> = Option<MutexGuard<'a, ()>>;

/// A namespace's quotas, from the watch cache.
async fn quotas(registry: &Registry, namespace: &str) -> Result<Vec<Arc<Object>>, Status> {
    if namespace.is_empty() || !registry.0.charges_quotas {
        return Ok(Vec::new());
    }
    registry.0.lister.list_in("", "resourcequotas", namespace).await
}

/// Whether objects of a namespace are counted by a quota.
pub(super) async fn has_quotas(registry: &Registry, namespace: &str) -> Result<bool, Status> {
    Ok(!quotas(registry, namespace).await?.is_empty())
}

/// Adds to `transaction` the quota status updates for changing an object from `old` to `new`.
///
/// # Errors
/// 403 if a quota would be exceeded, or a new object omits a resource that a quota requires.
pub(super) async fn charge_quotas<'a>(
    registry: &'a Registry,
    row: &ResourceRow,
    old: Option<&Value>,
    new: Option<&Value>,
    transaction: &mut Transaction,
) -> Result<NamespaceLock<'a>, Status> {
    let Some(object) = new.or(old) else { return Ok(None) };
    let namespace = meta::namespace(object);
    let kind = (&*row.stored.group, &*row.stored.plural);
    let now = crate::clock::now();
    let is_too_high = old.is_some_and(|old| quota::is_usage_stale(kind.1, old, now));
    let mut affected = Vec::new();
    for quota in quotas(registry, namespace).await? {
        let Some(value) = enforced(registry, &quota, row, object) else { continue };
        if old.is_none()
            && let Some(message) = quota::missing_requirements(&value, kind, object)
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
    let guard = QuotaStrategy::of(registry).locks.lock(namespace).await;
    for name in affected {
        let Some((revision, mut quota)) = stored_quota(registry, namespace, &name).await? else { continue };
        let status = match quota::status_after_change(&quota, kind, old, new, now) {
            Ok(status) if !is_too_high => status,
            _ => {
                // Boxed, since hardly any write comes here.
                quota["status"] = Box::pin(calculate_usage(registry, &quota)).await?;
                let charged = quota::status_after_change(&quota, kind, old, new, now);
                let charged = charged.map_err(|message| forbidden(row, object, &message))?;
                charged.or_else(|| quota.get("status").cloned())
            }
        };
        if let Some(status) = status {
            let (key, value) = encode_quota_status(registry, quota, status)?;
            transaction.add_put_if_unchanged(key, revision, value);
        }
    }
    Ok(Some(guard))
}

/// Checks a new object against the quotas of its namespace as if nothing were used.
///
/// # Errors
/// 403 if it exceeds a quota by itself, or omits a resource that a quota requires.
pub(super) async fn check_hard_limits(
    registry: &Registry,
    row: &ResourceRow,
    object: &Value,
) -> Result<(), Status> {
    let kind = (&*row.stored.group, &*row.stored.plural);
    let now = crate::clock::now();
    for quota in quotas(registry, meta::namespace(object)).await? {
        let Some(mut unused) = enforced(registry, &quota, row, object) else { continue };
        if let Some(message) = quota::missing_requirements(&unused, kind, object) {
            return Err(forbidden(row, object, &message));
        }

        unused["status"] = quota::compute_status(&unused, std::iter::empty(), now);
        quota::status_after_change(&unused, kind, None, Some(object), now)
            .map_err(|message| forbidden(row, object, &message))?;
    }
    Ok(())
}

/// Parses a quota, unless it does not apply to writes of `object`.
fn enforced(registry: &Registry, quota: &Object, row: &ResourceRow, object: &Value) -> Option<Value> {
    if row.is("", "resourcequotas") && quota.name() == meta::name(object) {
        return None;
    }
    quota.value().filter(|value| registry.0.initializes_quotas || value.pointer("/status/hard").is_some())
}

/// Reads a quota and its mod revision from the store.
async fn stored_quota(
    registry: &Registry,
    namespace: &str,
    name: &str,
) -> Result<Option<(i64, Value)>, Status> {
    let index = registry.resources();
    let row = index.find_storage_version("", "resourcequotas").ok_or_else(failure::resource_not_found)?;
    let key = row.key(namespace, name)?;
    let found = storage::get(&*registry.0.storage.kv, key.bytes()).await?;
    let Some(kv) = found else { return Ok(None) };
    let (stored, _) = row.stored.decode(&kv)?;
    Ok(Some((kv.mod_revision, stored.value()?)))
}

/// Returns the key and encoded value of a quota with a new status.
fn encode_quota_status(
    registry: &Registry,
    quota: Value,
    status: Value,
) -> Result<(bytes::Bytes, bytes::Bytes), Status> {
    let index = registry.resources();
    let row = index.find_storage_version("", "resourcequotas").ok_or_else(failure::resource_not_found)?;
    let quota = InternalObject(quota);
    let mut next = quota.clone();
    next["status"] = status;
    managed_fields::track(row, &managed_fields::writer(row, MANAGER, "status"), Some(&quota), &mut next)?;
    let key = row.key(meta::namespace(&next), meta::name(&next))?.bytes();
    let value = row.stored.seal(&key, &row.encode(&next)?)?;
    Ok((key, value))
}

/// Recalculates a quota's status from all objects it tracks.
async fn calculate_usage(registry: &Registry, quota: &Value) -> Result<Value, Status> {
    let mut objects = Vec::new();
    for (group, plural) in quota::counted_resources(quota) {
        let found = registry.0.lister.list_latest_in(&group, &plural, meta::namespace(quota)).await?;
        let values = found.iter().filter_map(|object| object.value());
        objects.extend(values.map(|value| (group.clone(), plural.clone(), value)));
    }
    let objects = objects.iter().map(|(group, plural, object)| (&**group, &**plural, object));
    Ok(quota::compute_status(quota, objects, crate::clock::now()))
}

/// Calculates a new or changed quota's usage in the background, and again once all writers see it.
fn quota_changed(registry: &Registry, quota: &Value) {
    if !registry.0.initializes_quotas || quota::is_status_current(quota) {
        return;
    }
    let registry = registry.clone();
    let quota = quota.clone();
    tokio::spawn(async move {
        let namespace = meta::namespace(&quota);
        let name = meta::name(&quota);
        let log_error = |status: Status| {
            tracing::warn!(namespace, name, %status, "failed to calculate quota usage, retrying on next use");
        };
        sync_quota(&registry, namespace, name, false).await.unwrap_or_else(log_error);
        // Sleep with a weak reference, so that the registry and the store can shut down.
        let weak = Arc::downgrade(&registry.0);
        drop(registry);
        tokio::time::sleep(RESYNC_DELAY).await;
        if let Some(inner) = weak.upgrade() {
            sync_quota(&Registry(inner), namespace, name, true).await.unwrap_or_else(log_error);
        }
    });
}

/// Calculates the usage of quotas that a stopped server left uninitialized.
async fn sync_new_quotas(registry: &Registry) {
    match registry.0.lister.list_readable("", "resourcequotas").await {
        Ok(quotas) => {
            quotas.iter().filter_map(|one| one.value()).for_each(|one| quota_changed(registry, &one))
        }
        Err(status) => {
            tracing::warn!(%status, "failed to list quotas, deferring usage calculation to next use")
        }
    }
}

/// Recalculates the usage of all quotas in a namespace.
pub(super) async fn sync_namespace_quotas(registry: &Registry, namespace: &str) -> Result<(), Status> {
    for quota in quotas(registry, namespace).await? {
        sync_quota(registry, namespace, quota.name(), true).await?;
    }
    Ok(())
}

/// Recalculates and stores a quota's usage if it is outdated, or always with `force`.
pub(super) async fn sync_quota(
    registry: &Registry,
    namespace: &str,
    name: &str,
    force: bool,
) -> Result<(), Status> {
    let _guard = QuotaStrategy::of(registry).locks.lock(namespace).await;
    for _ in 0..ATTEMPTS_MAX {
        let Some((revision, quota)) = stored_quota(registry, namespace, name).await? else { return Ok(()) };
        if quota::is_status_current(&quota) && !force {
            return Ok(());
        }
        let status = calculate_usage(registry, &quota).await?;
        if quota.get("status") == Some(&status) {
            return Ok(());
        }
        let (key, value) = encode_quota_status(registry, quota, status)?;
        if let TxnOutcome::Committed(_) = storage::put(&*registry.0.storage.kv, key, revision, value).await? {
            return Ok(());
        }
    }
    Err(failure::allocation_conflict())
}

fn forbidden(row: &ResourceRow, object: &Value, message: &str) -> Status {
    Status::forbidden(&row.resource.group, &row.resource.plural, meta::name(object), message)
}

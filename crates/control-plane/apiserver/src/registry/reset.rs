//! Namespace reset, for tests: deletes its objects directly, without admission, finalizers or grace periods.
//! The default objects stay, so that the next test can create pods without waiting.

use std::collections::BTreeMap;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_store::{DeleteRequest, KeyRange, Op, TXN_OPS_MAX, TxnRequest};

use crate::registry::Registry;
use crate::registry::guaranteed_update::ATTEMPTS_MAX;
use crate::registry::kind_settings::{DefaultObject, KindSettings, KindTable, ResetPhase};
use crate::registry::write::delete_if_unchanged;
use crate::resources::ResourceIndex;
use crate::storage::key::prefix;
use crate::storage::{self, Codec as _, StorageError, TxnOutcome};

/// Empties a namespace.
pub(crate) async fn reset_namespace(registry: &Registry, namespace: &str) -> Result<(), Status> {
    if namespace.starts_with("kube-") || namespace.starts_with("coracle-") {
        return Err(Status::bad_request(format!("cannot reset system namespace {namespace}")));
    }
    registry.0.lister.get_latest("", "namespaces", "", namespace).await?;
    for settings in registry.0.kinds.all_settings() {
        if settings.reset_phase == ResetPhase::OneByOne {
            delete_one_by_one(registry, settings, namespace).await?;
        }
    }
    let index = registry.resources();
    let bulk = range_deletes(&index, &registry.0.kinds, ResetPhase::Bulk, namespace);
    let mut last = range_deletes(&index, &registry.0.kinds, ResetPhase::Last, namespace);
    last.extend([crate::KEY_VALUE_DATA_PREFIX, crate::KEY_VALUE_USAGE_PREFIX].map(|prefix| {
        Op::Delete(DeleteRequest { range: KeyRange::prefix(format!("{prefix}{namespace}/")), prev_kv: false })
    }));
    for batch in bulk.chunks(TXN_OPS_MAX).chain([&*last]) {
        let request = TxnRequest { success: batch.to_vec(), ..TxnRequest::default() };
        let done = registry.0.storage.kv.txn(request).await.map_err(StorageError::from)?;
        registry.0.storage.wait_for_cache(done.revision).await;
    }
    Ok(())
}

/// Deletes a kind's objects through its strategy, to release their allocations.
async fn delete_one_by_one(registry: &Registry, kind: &KindSettings, namespace: &str) -> Result<(), Status> {
    let index = registry.resources();
    let Some(row) = index.find_storage_version(kind.group, kind.plural) else { return Ok(()) };
    let objects = registry.0.lister.list_latest_in(kind.group, kind.plural, namespace).await?;
    for object in objects.iter().filter(|object| preserved_name(kind, namespace) != Some(object.name())) {
        let key = row.key(namespace, object.name())?;
        let mut found = storage::get(&*registry.0.storage.kv, key.bytes()).await?;
        for _ in 0..ATTEMPTS_MAX {
            let Some(current) = found.take() else { break };
            let before = row.stored.decode(&current)?.0.value()?;
            if let TxnOutcome::Conflict(newer) =
                delete_if_unchanged(registry, row, &key, current.mod_revision, &before).await?
            {
                found = newer;
            }
        }
        if found.is_some() {
            return Err(Status::modified(kind.group, kind.plural, object.name()));
        }
    }
    Ok(())
}

/// Builds the deletes of the kinds of one phase, in key order.
fn range_deletes(index: &ResourceIndex, table: &KindTable, phase: ResetPhase, namespace: &str) -> Vec<Op> {
    let kinds: BTreeMap<_, _> = index
        .rows()
        .filter(|row| row.resource.is_namespaced() && row.resource.is_stored())
        .map(|row| (prefix(&row.stored.group, &row.stored.plural), table.settings(&row.stored)))
        .filter(|(_, kind)| kind.reset_phase == phase)
        .collect();
    let deletes = kinds.into_iter().flat_map(|(prefix, kind)| {
        delete_all_except(&format!("{prefix}{namespace}/"), preserved_name(kind, namespace))
    });
    deletes.collect()
}

/// The name of a kind's default object, which a reset preserves.
fn preserved_name(kind: &KindSettings, namespace: &str) -> Option<&'static str> {
    match kind.default_object? {
        DefaultObject::InEveryNamespace(name) => Some(name),
        DefaultObject::InDefaultNamespace(name) => (namespace == "default").then_some(name),
    }
}

/// Builds deletes for all keys under `prefix`, which ends with a slash, except `name`.
fn delete_all_except(prefix: &str, name: Option<&str>) -> Vec<Op> {
    let key = |rest: &str| Bytes::from(format!("{prefix}{rest}"));
    // The character after the slash.
    let end = Bytes::from(format!("{}0", prefix.trim_end_matches('/')));
    let ranges = match name {
        None => vec![KeyRange::Range(key(""), end)],
        Some(name) => {
            vec![KeyRange::Range(key(""), key(name)), KeyRange::Range(key(&format!("{name}\0")), end)]
        }
    };
    ranges.into_iter().map(|range| Op::Delete(DeleteRequest { range, prev_kv: false })).collect()
}

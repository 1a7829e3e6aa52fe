//! Custom resources: syncs CustomResourceDefinitions into the resource index.
//!
//! The server that handles a CRD write accepts its names, sets its conditions and updates the index before
//! responding, so a new CRD is usable at once. Deleting a CRD first deletes its objects, then removes its
//! finalizer.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use coracle_api::meta::{self, text};
use coracle_api::status::Status;
use coracle_api::time;
use coracle_api_semantics::{kinds, managed};
use coracle_store::{KeyRange, RangeRequest, WatchMessage, WatchRequest};
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::registry::conditions::set_condition;
use crate::registry::options::DeleteOptions;
use crate::registry::strategy::{DeleteAction, Strategy};
use crate::registry::{Registry, StartError, managed_fields};
use crate::request::{MANAGER, loopback_user};
use crate::resources::{ResourceIndex, ResourceRow};
use crate::storage::{
    self, Codec as _, KeyScope, ObjectKey, OnCorrupt, StorageError, Transaction, TxnOutcome,
};
use definition::rows_of;

pub(crate) use definition::{embedded_definition, embedded_rows};

mod conversion;
mod definition;

const GROUP: &str = "apiextensions.k8s.io";
const PLURAL: &str = "customresourcedefinitions";
/// The finalizer that holds a CRD until its objects are deleted.
const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
/// Maximum number of clean-up passes over a deleted CRD's objects.
const CLEANUP_ATTEMPTS_MAX: u32 = 3_600;
/// The delay between passes, since objects with finalizers take time.
const CLEANUP_DELAY_MS: u64 = 500;
/// The delay before retrying a CRD watch that failed to open.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum attempts of a CRD status update under conflicts.
const STATUS_ATTEMPTS_MAX: usize = 10;

#[derive(Default)]
pub(super) struct DefinitionStrategy {
    /// Serializes syncs, each of which reads the resource index and replaces it.
    sync_lock: tokio::sync::Mutex<()>,
    /// The last synced revision of each CRD.
    revisions: parking_lot::Mutex<HashMap<String, i64>>,
}

impl DefinitionStrategy {
    fn of(registry: &Registry) -> &Self {
        registry.0.kinds.strategy_of_type()
    }
}

impl Strategy for DefinitionStrategy {
    fn start<'a>(
        &'a self,
        registry: &'a Registry,
        shutdown: CancellationToken,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        Box::pin(load_custom_resources(registry, shutdown))
    }

    fn after_write<'a>(
        &'a self,
        registry: &'a Registry,
        key: &'a ObjectKey,
        _: Option<&'a Value>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            definition_changed(registry, key.name()).await;
        })
    }

    /// Adds the clean-up finalizer, so that the objects are deleted first.
    fn begin_delete(&self, definition: &mut Value, now: Timestamp) -> Option<DeleteAction> {
        if meta::is_deleting(definition) {
            return None;
        }
        hold_for_cleanup(definition, now);
        meta::set(definition, "deletionTimestamp", time::format_seconds(now));
        Some(DeleteAction::Mark(definition.take()))
    }
}

/// Sets a new custom object's generation, and drops its status if that is a subresource.
pub(super) fn prepare_create(row: &ResourceRow, object: &mut Value) {
    if row.has_status_subresource()
        && let Some(object) = object.as_object_mut()
    {
        object.remove("status");
    }
    meta::set(object, "generation", 1);
}

/// Preserves the status if it is a subresource, and bumps the generation on a change.
pub(super) fn prepare_update(row: &ResourceRow, new: &mut Value, old: &Value) {
    if row.has_status_subresource() {
        preserve_field(new, old, "status");
    }
    if generation_fields(new).ne(generation_fields(old)) {
        meta::set(new, "generation", meta::generation(old).saturating_add(1));
    }
}

/// The top-level fields whose changes bump the generation.
fn generation_fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten().filter(|(name, _)| *name != "metadata")
}

/// Restricts a status update to `status`.
pub(super) fn prepare_status(new: &mut Value, old: &Value) {
    let status = new.get("status").cloned();
    *new = old.clone();
    if let Some(object) = new.as_object_mut() {
        match status {
            Some(status) => object.insert("status".to_owned(), status),
            None => object.remove("status"),
        };
    }
}

fn preserve_field(new: &mut Value, old: &Value, key: &str) {
    let Some(new) = new.as_object_mut() else { return };
    match old.get(key) {
        Some(value) => new.insert(key.to_owned(), value.clone()),
        None => new.remove(key),
    };
}

/// Adds the clean-up finalizer and the `Terminating` condition.
fn hold_for_cleanup(definition: &mut Value, now: Timestamp) {
    let mut finalizers: Vec<String> = meta::finalizers(definition).into_iter().map(str::to_owned).collect();
    // Do not re-add the finalizer on a second delete: nothing would remove it.
    if !meta::is_deleting(definition) && !finalizers.iter().any(|f| f == CLEANUP_FINALIZER) {
        finalizers.push(CLEANUP_FINALIZER.to_owned());
        meta::set(definition, "finalizers", json!(finalizers));
    }
    let message = "CustomResource deletion is in progress";
    let condition = json!({"type": "Terminating", "status": "True", "reason": "InstanceDeletionInProgress", "message": message});
    set_condition(definition, condition, now);
}

/// The versions that a definition lists.
pub(super) fn versions(definition: &Value) -> &[Value] {
    definition.pointer("/spec/versions").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// A boolean member; absent is false.
pub(super) fn flag(object: &Value, key: &str) -> bool {
    object.get(key).and_then(Value::as_bool).unwrap_or_default()
}

fn condition<'a>(definition: &'a Value, kind: &str) -> Option<&'a str> {
    let conditions = definition.pointer("/status/conditions")?.as_array()?;
    conditions
        .iter()
        .find(|condition| text(condition, "type") == kind)
        .map(|condition| text(condition, "status"))
}

/// Puts the stored definitions into the index.
async fn load_custom_resources(registry: &Registry, shutdown: CancellationToken) -> Result<(), StartError> {
    let index = registry.resources();
    let Some(row) = index.find(GROUP, "v1", PLURAL) else { return Ok(()) };
    let cache = registry.0.storage.caches.get_or_load(&row.stored).await;
    // Requests for the resources of a corrupt definition fail in the router.
    let snapshot = cache.and_then(|cache| cache.snapshot(&KeyScope::All, None, OnCorrupt::Skip));
    let snapshot =
        snapshot.map_err(|source| StartError::Store { what: "CustomResourceDefinitions", source })?;
    let revisions = &DefinitionStrategy::of(registry).revisions;
    let mut rows = Vec::new();
    let mut pending = Vec::new();
    for object in snapshot.objects {
        match object.value().filter(|definition| is_synced(definition, &index)) {
            Some(definition) => {
                rows.extend(rows_of(
                    &definition,
                    false,
                    &registry.0.encryption,
                    &registry.0.outbound,
                    registry.resources().served_apis().version(),
                ));
                revisions.lock().insert(object.name().to_owned(), object.revision);
            }
            None => pending.push(object),
        }
    }
    registry.0.index.store(Arc::new(index.with_rows(rows)));
    registry.0.index_changes.send_replace(());
    for object in pending {
        definition_changed(registry, object.name()).await;
    }
    let registry = registry.clone();
    let prefix = row.stored.prefix().to_owned();
    tokio::spawn(async move {
        tokio::select! {
            // Check shutdown first: the store closes right after, which should not be logged as a
            // failure.
            biased;
            () = shutdown.cancelled() => {}
            () = watch_crds(&registry, &prefix) => {}
        }
    });
    Ok(())
}

/// Syncs CRD changes made by other servers. Never returns.
async fn watch_crds(registry: &Registry, prefix: &str) {
    loop {
        let mut changes =
            match registry.0.storage.kv.watch(WatchRequest::new(KeyRange::prefix(prefix.to_owned()))).await {
                Ok(changes) => changes,
                Err(error) => {
                    // The store can close after this task has checked for shutdown.
                    if error != coracle_store::Error::Closed {
                        tracing::warn!(%error, "failed to watch CustomResourceDefinitions, retrying");
                    }
                    tokio::time::sleep(WATCH_RETRY_DELAY).await;
                    continue;
                }
            };
        // Catch up on changes missed while not watching.
        sync_all_crds(registry, prefix).await;
        while let Some(Ok(message)) = changes.recv().await {
            let WatchMessage::Events { revision, events } = message else { continue };
            for event in events {
                let name = std::str::from_utf8(&event.kv.key).ok().and_then(|key| key.strip_prefix(prefix));
                if let Some(name) = name {
                    sync_crd_if_stale(registry, name, revision).await;
                }
            }
        }
    }
}

/// Syncs all CRD writes committed so far, so that a new CRD is usable on every server at once.
pub(crate) async fn catch_up_definitions(registry: &Registry) {
    let index = registry.resources();
    if let Some(row) = index.find(GROUP, "v1", PLURAL) {
        sync_all_crds(registry, row.stored.prefix()).await;
    }
}

/// Syncs every stored CRD, and those that are deleted but still served.
async fn sync_all_crds(registry: &Registry, prefix: &str) {
    let request = RangeRequest { keys_only: true, ..RangeRequest::new(KeyRange::prefix(prefix.to_owned())) };
    let Ok(stored) = registry.0.storage.kv.range(request).await else { return };
    let mut gone: BTreeSet<String> =
        DefinitionStrategy::of(registry).revisions.lock().keys().cloned().collect();
    for kv in stored.kvs {
        let name = std::str::from_utf8(&kv.key).ok().and_then(|key| key.strip_prefix(prefix));
        let Some(name) = name else { continue };
        gone.remove(name);
        sync_crd_if_stale(registry, name, kv.mod_revision).await;
    }
    for name in gone {
        definition_changed(registry, &name).await;
    }
}

/// Syncs a CRD unless it has already been synced at `revision` or later.
async fn sync_crd_if_stale(registry: &Registry, name: &str, revision: i64) {
    let _guard = DefinitionStrategy::of(registry).sync_lock.lock().await;
    let synced = DefinitionStrategy::of(registry).revisions.lock().get(name).copied();
    if synced.is_none_or(|synced| synced < revision) {
        sync_crd_group(registry, name).await;
    }
}

/// Syncs the index, conditions and clean-up after a CRD was written or deleted. Failures are logged, and
/// retried on the next write or restart.
async fn definition_changed(registry: &Registry, name: &str) {
    let _guard = DefinitionStrategy::of(registry).sync_lock.lock().await;
    // Boxed, or it would enlarge the future of every write.
    Box::pin(sync_crd_group(registry, name)).await;
}

/// Syncs a CRD, then those that may be waiting for names it has freed.
async fn sync_crd_group(registry: &Registry, name: &str) {
    sync_crd(registry, name).await;
    for other in unserved_siblings(registry, name) {
        sync_crd(registry, &other).await;
    }
}

/// The other CRDs of the same group that are not served.
fn unserved_siblings(registry: &Registry, name: &str) -> BTreeSet<String> {
    let group = |name: &str| name.split_once('.').map(|(_, group)| group.to_owned());
    let index = registry.resources();
    let own = group(name);
    let definitions = DefinitionStrategy::of(registry).revisions.lock();
    let others = definitions.keys().filter(|other| *other != name && group(other) == own);
    others.filter(|other| index.crd_rows(other).next().is_none()).cloned().collect()
}

async fn sync_crd(registry: &Registry, name: &str) {
    for _ in 0..STATUS_ATTEMPTS_MAX {
        match try_sync_crd(registry, name).await {
            Ok(true) => return,
            Ok(false) => {}
            // The server is stopping.
            Err(StorageError::Store(coracle_store::Error::Closed)) => return,
            // The watch cache has logged it, and every request for an unknown resource retries.
            Err(StorageError::Corrupt(_)) => return,
            Err(error) => {
                tracing::error!(definition = name, %error, "failed to sync CustomResourceDefinition");
                return;
            }
        }
    }
    tracing::error!(
        definition = name,
        "failed to update CustomResourceDefinition status: too many conflicts"
    );
}

/// One sync attempt; `false` on a write conflict.
async fn try_sync_crd(registry: &Registry, name: &str) -> Result<bool, StorageError> {
    let index = registry.resources();
    let Some(row) = index.find(GROUP, "v1", PLURAL) else { return Ok(true) };
    let Ok(key) = row.key("", name) else { return Ok(true) };
    let stored = storage::get(&*registry.0.storage.kv, key.bytes()).await?;
    let revisions = &DefinitionStrategy::of(registry).revisions;
    let Some(stored) = stored else {
        revisions.lock().remove(name);
        replace_rows(registry, name, Vec::new());
        return Ok(true);
    };
    // A corrupt definition keeps its rows, and is not recorded as synced.
    let kv = stored.mod_revision;
    let mut definition = row.stored.decode(&stored)?.0.value()?;
    revisions.lock().insert(name.to_owned(), kv);
    if meta::is_deleting(&definition) {
        let rows = rows_of(
            &definition,
            true,
            &registry.0.encryption,
            &registry.0.outbound,
            registry.resources().served_apis().version(),
        );
        replace_rows(registry, name, rows);
        tokio::spawn(clean_up(registry.clone(), name.to_owned()));
        return Ok(true);
    }
    let before = without_versions(&definition);
    let mut synced = before.clone();
    let is_established = accept_names(&mut synced, &index, crate::clock::now());
    if synced != before {
        if let Ok(schema) = row.schema.get() {
            managed::update(
                Some(&before),
                &mut synced,
                schema,
                &managed_fields::writer(row, MANAGER, "status"),
            );
        }
        definition["metadata"] = synced["metadata"].take();
        definition["status"] = synced["status"].take();
        let value = row.stored.seal(&key.bytes(), &row.stored.encode(&definition));
        let value = value.map_err(|_| StorageError::Store(coracle_store::Error::RequestTooLarge))?;
        match storage::put(&*registry.0.storage.kv, key.bytes(), kv, value).await? {
            TxnOutcome::Committed(revision) => {
                revisions.lock().insert(name.to_owned(), revision);
            }
            TxnOutcome::Conflict(_) => return Ok(false),
        }
    }
    replace_rows(
        registry,
        name,
        if is_established {
            rows_of(
                &definition,
                false,
                &registry.0.encryption,
                &registry.0.outbound,
                registry.resources().served_apis().version(),
            )
        } else {
            Vec::new()
        },
    );
    Ok(true)
}

/// Replaces a CRD's rows in the index, and drops watch caches whose schema changed.
fn replace_rows(registry: &Registry, definition: &str, rows: Vec<Arc<ResourceRow>>) {
    let index = registry.resources();
    for old in index.crd_rows(definition) {
        let same = rows.iter().any(|new| new.stored.has_same_storage(&old.stored));
        if !same {
            registry.0.storage.caches.invalidate(old.stored.path());
        }
    }
    if rows.is_empty() && index.crd_rows(definition).next().is_none() {
        return;
    }
    let is_deleted = rows.is_empty();
    registry.0.index.store(Arc::new(index.with_definition(definition, rows)));
    registry.0.index_changes.send_replace(());
    if is_deleted {
        registry.remove_unserved_series();
    }
}

/// Deletes the objects of a definition, then the definition.
fn clean_up(registry: Registry, definition: String) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        for _ in 0..CLEANUP_ATTEMPTS_MAX {
            match clean_up_once(&registry, &definition).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(status) => {
                    tracing::warn!(definition, error = %status, "failed to clean up custom resources")
                }
            }
            tokio::time::sleep(Duration::from_millis(CLEANUP_DELAY_MS)).await;
        }
    })
}

/// Deletes the remaining objects, and finalizes the CRD if none are left. Returns `true` when done.
async fn clean_up_once(registry: &Registry, definition: &str) -> Result<bool, Status> {
    let index = registry.resources();
    let row = index.crd_rows(definition).find(|row| row.is_storage_version()).cloned();
    if let Some(row) = row {
        for _ in 0..2 {
            let objects = registry.0.lister.list_latest(&row, KeyScope::All).await?;
            if objects.is_empty() {
                return finalize_crd(registry, definition).await;
            }
            for object in objects {
                let key = row.key(object.namespace(), object.name())?;
                match registry.delete_object(&row, &key, &loopback_user(), &DeleteOptions::default()).await {
                    Err(status) if status.code != 404 => return Err(status),
                    _ => {}
                }
            }
        }
        return Ok(false);
    }
    finalize_crd(registry, definition).await
}

/// Removes the clean-up finalizer, and deletes the CRD if it was the last. `false` on a conflict.
async fn finalize_crd(registry: &Registry, name: &str) -> Result<bool, Status> {
    let index = registry.resources();
    let Some(row) = index.find(GROUP, "v1", PLURAL) else { return Ok(true) };
    let key = row.key("", name)?;
    let kv = &*registry.0.storage.kv;
    let Some(found) = storage::get(kv, key.bytes()).await? else {
        return Ok(true);
    };
    let (stored, _) = row.stored.decode(&found)?;
    let mut definition = stored.value()?;
    if !meta::is_deleting(&definition) {
        return Ok(true);
    }
    let left: Vec<String> = meta::finalizers(&definition)
        .into_iter()
        .filter(|f| *f != CLEANUP_FINALIZER)
        .map(str::to_owned)
        .collect();
    let gone = left.is_empty();
    meta::set(&mut definition, "finalizers", if gone { Value::Null } else { json!(left) });
    let outcome = if gone {
        Transaction::default().commit_delete(kv, key.bytes(), found.mod_revision).await
    } else {
        let value = row.stored.seal(&key.bytes(), &row.stored.encode(&definition))?;
        storage::put(kv, key.bytes(), found.mod_revision, value).await
    };
    let done = matches!(outcome?, TxnOutcome::Committed(_));
    if done {
        let _guard = DefinitionStrategy::of(registry).sync_lock.lock().await;
        replace_rows(registry, name, Vec::new());
    }
    Ok(done)
}

/// Whether a stored CRD needs no sync: it is established, not terminating, and its status is current.
fn is_synced(definition: &Value, builtin: &ResourceIndex) -> bool {
    let mut synced = without_versions(definition);
    !meta::is_deleting(definition)
        && accept_names(&mut synced, builtin, crate::clock::now())
        && synced["status"] == definition["status"]
}

/// A copy of what [`accept_names`] reads and writes. The versions' schemas take megabytes as values.
fn without_versions(definition: &Value) -> Value {
    let spec = &definition["spec"];
    json!({
        "metadata": definition["metadata"],
        "spec": {"group": spec["group"], "names": spec["names"]},
        "status": definition["status"],
    })
}

/// Decides which names a definition gets and writes that into its status; true when it is
/// established. Names once accepted stay accepted.
fn accept_names(definition: &mut Value, index: &ResourceIndex, now: Timestamp) -> bool {
    let (accepted, conflict) = available_names(definition, index);
    let was_established = condition(definition, "Established") == Some("True");
    let established = conflict.is_none() || was_established;
    let approval = kinds::api_approval_condition(definition);
    definition["status"]["acceptedNames"] = accepted;
    let mut set = |kind: &str, value: &str, reason: &str, message: &str| {
        let condition = json!({"type": kind, "status": value, "reason": reason, "message": message});
        set_condition(definition, condition, now);
    };
    match conflict {
        None => set("NamesAccepted", "True", "NoConflicts", "no conflicts found"),
        Some((reason, taken)) => {
            set("NamesAccepted", "False", reason, &format!("{taken:?} is already in use"));
        }
    }
    if established {
        set("Established", "True", "InitialNamesAccepted", "the initial names have been accepted");
    } else {
        set("Established", "False", "NotAccepted", "not all names are accepted");
    }
    if let Some((value, reason, message)) = approval {
        set("KubernetesAPIApprovalPolicyConformant", value, reason, &message);
    }
    established
}

/// The requested names that no other resource of the group uses, and the reason and name of the last conflict.
fn available_names(definition: &Value, index: &ResourceIndex) -> (Value, Option<(&'static str, String)>) {
    let name = meta::name(definition).to_owned();
    let group = definition.pointer("/spec/group").and_then(Value::as_str).unwrap_or_default().to_owned();
    let others: Vec<&Arc<ResourceRow>> = index
        .rows()
        .filter(|row| {
            row.resource.group == group && row.custom.as_ref().is_none_or(|custom| custom.definition != name)
        })
        .collect();
    let resource_taken = |requested: &str| {
        others.iter().any(|row| {
            let row = &row.resource;
            row.plural == requested
                || row.singular == requested
                || row.short_names.iter().any(|short| short == requested)
        })
    };
    let kind_taken = |requested: &str| {
        others.iter().any(|row| row.resource.kind == requested || row.resource.list_kind == requested)
    };
    let names = definition.pointer("/spec/names").cloned().unwrap_or_else(|| json!({}));
    let mut accepted = json!({"plural": "", "kind": ""});
    let mut conflict: Option<(&str, String)> = None;
    for (key, reason) in [("plural", "PluralConflict"), ("singular", "SingularConflict")] {
        match text(&names, key) {
            "" => {}
            requested if resource_taken(requested) => conflict = Some((reason, requested.to_owned())),
            requested => accepted[key] = json!(requested),
        }
    }
    let shorts: Vec<&str> = names
        .get("shortNames")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    match shorts.iter().find(|short| resource_taken(short)) {
        Some(short) => conflict = Some(("ShortNamesConflict", (*short).to_owned())),
        None if !shorts.is_empty() => accepted["shortNames"] = json!(shorts),
        None => {}
    }
    for (key, reason) in [("kind", "KindConflict"), ("listKind", "ListKindConflict")] {
        match text(&names, key) {
            "" => {}
            requested if kind_taken(requested) => conflict = Some((reason, requested.to_owned())),
            requested => accepted[key] = json!(requested),
        }
    }
    if let Some(categories) = names.get("categories") {
        accepted["categories"] = categories.clone();
    }
    (accepted, conflict)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::{Config, Encryption};
    use coracle_store::{Embedded, EmbeddedConfig};

    fn lamps(plural: &str, kind: &str) -> Value {
        json!({"metadata": {"name": format!("{plural}.gold.test")}, "spec": {"group": "gold.test", "scope": "Namespaced",
            "names": {"plural": plural, "kind": kind},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": {"type": "object"}}}}}]}})
    }

    fn prepared(mut definition: Value) -> Value {
        let rules = coracle_api_semantics::kinds::rules(GROUP, "CustomResourceDefinition");
        rules.default(&mut definition);
        rules.prepare_create(&mut definition);
        definition
    }

    #[tokio::test]
    async fn closed_store_is_not_logged_as_a_watch_failure() {
        let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        store.shutdown().await;
        let registry = Registry::new(store, Config::default());
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
        let _guard = tracing::subscriber::set_default(subscriber);
        tokio::time::pause();
        tokio::time::timeout(WATCH_RETRY_DELAY * 2, watch_crds(&registry, "/a/")).await.unwrap_err();
        let log = std::fs::read_to_string(log.path()).unwrap();
        assert!(!log.contains("failed to watch"), "{log}");
    }

    #[tokio::test]
    async fn a_definition_is_defaulted_accepted_and_becomes_rows() {
        let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let registry = Registry::new(store, Config::default());
        let index = ResourceIndex::builtin();
        let mut definition = prepared(lamps("lamps", "Lamp"));
        assert_eq!(definition["spec"]["names"]["listKind"], "LampList");
        assert!(accept_names(&mut definition, &index, Timestamp::UNIX_EPOCH));
        assert_eq!(condition(&definition, "Established"), Some("True"));
        let rows =
            rows_of(&definition, false, &Encryption::default(), registry.outbound(), Default::default());
        assert!(rows[0].has_status_subresource() && rows[0].is_storage_version());

        let index = index.with_definition("lamps.gold.test", rows);
        assert!(index.find("gold.test", "v1", "lamps").is_some());
        let mut second = prepared(lamps("lampions", "Lamp"));
        assert!(!accept_names(&mut second, &index, Timestamp::UNIX_EPOCH));
        assert_eq!(second["status"]["acceptedNames"]["kind"], "");
        let index = index.with_definition("lamps.gold.test", Vec::new());
        assert!(index.find("gold.test", "v1", "lamps").is_none());
    }

    #[test]
    fn updates_status_and_object_separately() {
        let old = json!({"metadata": {"generation": 1}, "spec": {"a": 1}, "status": {"b": 1}});
        let mut new =
            json!({"metadata": {"generation": 1, "labels": {}}, "spec": {"a": 9}, "status": {"b": 2}});
        prepare_status(&mut new, &old);
        assert_eq!((&new["spec"]["a"], &new["status"]["b"]), (&json!(1), &json!(2)));
    }
}

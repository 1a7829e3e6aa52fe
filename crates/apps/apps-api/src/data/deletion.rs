//! Deletes an application's data, and puts the copies that remain out of reach of later applications.
//!
//! Every step can be repeated, so a request that has failed can be sent again.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use coracle_api::status::Status;
use coracle_apps_types::{App, names};
use coracle_hint::Message;
use coracle_objects::data_generation::{self, BACKUPS, DATA_DELETED, NODE_STORES};
use coracle_objects::object;
use futures::future::try_join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::json;

use super::restore;
use crate::backends::KeyValues;
use crate::caller::{Client, collection_path, named_path};
use crate::deploy;
use crate::id::AppId;
use crate::invalid::conflict;

/// Tells the user what a deletion leaves behind.
pub(crate) const REMAINING_COPIES: &str = "no later application can reach the deleted data. \
    Only a cluster administrator can still recover volume backups for 30 days, key-value data until the \
    cluster backups that contain it are deleted (scheduled ones after 60 hours by default), a volume on an \
    offline node until it reconnects, node-local stores until this name runs on their node again, and logs \
    until newer ones displace them. Host directories and claims that the application did not create are not \
    deleted";

/// Label of a record: the UID of its namespace.
const NAMESPACE_UID_LABEL: &str = "apps.coracle.dev/namespace-uid";
/// The records of one application's previews that remain after their preview. Older ones are deleted, which is safe
/// because a new preview starts a new generation.
const PREVIEW_RECORDS_MAX: usize = 100;
/// The records of one namespace, which count toward none of its quotas. Deleting the data of a further name gets 409.
const RECORDS_MAX: usize = 5_000;
/// Pods that are marked at a time. Others wait.
const CONCURRENT_PATCHES_MAX: usize = 16;

/// Deletes the application's own claim, the volumes that its restores have left, and its key-value stores. Returns
/// whether there were any. The App must not exist.
pub(crate) async fn delete(
    privileged: &Client,
    key_values: &dyn KeyValues,
    id: &AppId,
) -> Result<bool, Status> {
    let namespace_path = format!("{}/{}", collection_path::<Namespace>(None), id.namespace);
    let namespace = privileged.read::<Namespace>(&namespace_path).await?;
    let namespace = namespace.ok_or_else(|| Status::not_found("", "namespaces", &id.namespace))?;

    check_record_count(privileged, &namespace, id).await?;

    let claim_name = names::claim(&id.name);
    let claim_path = named_path::<PersistentVolumeClaim>(id, &claim_name);
    let claim = privileged.read::<PersistentVolumeClaim>(&claim_path).await?;
    // An unrelated claim or workload with the same name keeps its data.
    let owns_claim =
        claim.as_ref().is_none_or(|claim| object::label(&claim.metadata, names::APP_LABEL) == Some(&id.name));
    let owns_stores = deploy::name_conflict(privileged, id).await?.is_none();

    let mut has_existed = false;
    let mut kinds = Vec::new();
    if owns_claim {
        restore::delete_copies(privileged, &id.namespace, &claim_name).await?;
        if let Some(claim) = &claim {
            privileged.delete(&claim_path, claim.metadata.uid.as_deref()).await?;
            mark(privileged, claim_path, &claim.metadata).await?;
            has_existed = true;
        }
        kinds.push(BACKUPS);
    }
    if owns_stores {
        mark_pods(privileged, id).await?;
        kinds.push(NODE_STORES);
    }

    start_generation(privileged, &namespace, id, &kinds).await?;
    prune_preview_records(privileged, &namespace, id).await?;
    if owns_stores {
        has_existed |= key_values.delete_all(id).await?;
    }
    Ok(has_existed)
}

async fn check_record_count(privileged: &Client, namespace: &Namespace, id: &AppId) -> Result<(), Status> {
    let namespace_uid = object::uid(&namespace.metadata);
    let selector = format!("{NAMESPACE_UID_LABEL}={namespace_uid}");
    let name_of = |record: ConfigMap| record.metadata.name;
    let records = privileged.find(Some(data_generation::NAMESPACE), &selector, name_of).await?;
    if can_store_record(&records, &data_generation::record_name(namespace_uid, &id.name)) {
        return Ok(());
    }

    let message = Message::new(format!(
        "failed to delete the data of {}: the namespace has deleted the data of {RECORDS_MAX} names",
        id.name
    ));
    let hint =
        format!("an administrator can delete the oldest ConfigMaps in kube-system with the label {selector}");
    Err(conflict(message.hint(hint).to_string()))
}

/// Whether a namespace with these records stays within [`RECORDS_MAX`] if it has one with this name.
fn can_store_record(records: &[String], name: &str) -> bool {
    records.len() < RECORDS_MAX || records.iter().any(|record| record == name)
}

/// Pods that are shutting down, or whose node is offline, must not write to the stores of a later application.
async fn mark_pods(privileged: &Client, id: &AppId) -> Result<(), Status> {
    let selector = format!("{}={}", names::APP_LABEL, id.name);
    let running = |pod: Pod| (!object::is_finished(&pod)).then_some(pod.metadata);
    let pods = privileged.find(Some(id.namespace()), &selector, running).await?;

    for group in pods.chunks(CONCURRENT_PATCHES_MAX) {
        let mut patches = Vec::new();
        for pod in group {
            patches.push(mark(privileged, named_path::<Pod>(id, object::name(pod)), pod));
        }
        try_join_all(patches).await?;
    }
    Ok(())
}

/// Sets [`DATA_DELETED`] on an object, if it still exists.
async fn mark(privileged: &Client, path: String, metadata: &ObjectMeta) -> Result<(), Status> {
    let patch = json!({"metadata": {"uid": metadata.uid, "annotations": {DATA_DELETED: "true"}}});
    match privileged.patch(&path, &patch).await {
        // Another object with the same name rejects the UID.
        Err(status) if matches!(status.code, 404 | 409 | 422) => Ok(()),
        result => result,
    }
}

/// Starts a new generation of these kinds of data. Its number is the time, so that a cluster restore cannot repeat one.
async fn start_generation(
    privileged: &Client,
    namespace: &Namespace,
    id: &AppId,
    kinds: &[&str],
) -> Result<(), Status> {
    let namespace_uid = object::uid(&namespace.metadata);
    let name = data_generation::record_name(namespace_uid, &id.name);
    let path = record_path(&name);
    let existing = privileged.read::<ConfigMap>(&path).await?;

    let now = Timestamp::now().as_millisecond().unsigned_abs();
    let generation = now.max(existing.as_ref().map_or(0, latest_generation).saturating_add(1));
    let mut data = BTreeMap::new();
    for kind in kinds {
        data.insert((*kind).to_owned(), generation.to_string());
    }
    let patch = json!({"data": data});
    if existing.is_some() {
        return privileged.patch(&path, &patch).await;
    }

    let owner = OwnerReference { block_owner_deletion: None, ..object::controller_reference(namespace) };
    let mut metadata =
        ObjectMeta { name: Some(name), owner_references: Some(vec![owner]), ..ObjectMeta::default() };
    let labels = metadata.labels.get_or_insert_default();
    labels.insert(NAMESPACE_UID_LABEL.to_owned(), namespace_uid.to_owned());
    if let Some(original) = names::original_of(&id.name) {
        labels.insert(names::PREVIEW_OF.to_owned(), original.to_owned());
    }
    let record = ConfigMap { metadata, data: Some(data), ..ConfigMap::default() };
    match privileged.create(data_generation::NAMESPACE, &record).await {
        Err(status) if status.code == 409 => privileged.patch(&path, &patch).await,
        result => result.map(drop),
    }
}

/// Enforces [`PREVIEW_RECORDS_MAX`], if `id` is a preview.
async fn prune_preview_records(privileged: &Client, namespace: &Namespace, id: &AppId) -> Result<(), Status> {
    let Some(original) = names::original_of(&id.name) else { return Ok(()) };
    let namespace_uid = object::uid(&namespace.metadata);
    let selector = format!("{NAMESPACE_UID_LABEL}={namespace_uid},{}={original}", names::PREVIEW_OF);
    let mut records = privileged.list::<ConfigMap>(Some(data_generation::NAMESPACE), &selector).await?;
    records.sort_by_key(|record| Reverse(latest_generation(record)));

    let prefix = data_generation::record_name(namespace_uid, "");
    for record in records.iter().skip(PREVIEW_RECORDS_MAX) {
        let name = object::name(&record.metadata);
        let Some(preview) = name.strip_prefix(prefix.as_str()) else { continue };
        if privileged.read::<App>(&named_path::<App>(id, preview)).await?.is_none() {
            privileged.delete(&record_path(name), record.metadata.uid.as_deref()).await?;
        }
    }
    Ok(())
}

/// Ignores invalid values, so that a deletion replaces them.
fn latest_generation(record: &ConfigMap) -> u64 {
    let generations = [BACKUPS, NODE_STORES].map(|kind| data_generation::read(record, kind).ok().flatten());
    generations.into_iter().flatten().max().unwrap_or(0)
}

fn record_path(name: &str) -> String {
    format!("{}/{name}", collection_path::<ConfigMap>(Some(data_generation::NAMESPACE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_at_the_limit_can_delete_only_names_that_have_a_record() {
        let record = |number: usize| data_generation::record_name("uid", &format!("app-{number}"));
        let records: Vec<String> = (0..5_000).map(record).collect();
        assert!(can_store_record(&records[1..], &record(5_000)));
        assert!(!can_store_record(&records, &record(5_000)));
        assert!(can_store_record(&records, &record(0)));
    }
}

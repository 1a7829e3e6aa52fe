//! StorageVersionMigration: the order of migrations, and the status that they leave on themselves and on CRDs.
//!
//! A migration records the store's resourceVersion, and rewrites every object that has not been written since. For
//! a custom resource it then reduces `status.storedVersions` to the storage version, unless the CRD changed in the
//! meantime. All progress that matters is in the API, so a migration can resume on another server.

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use serde_json::{Value, json};

/// The CRD condition whose `observedGeneration` records the generation that is being migrated to.
const MIGRATING: &str = "StorageMigrating";
/// Longer failure messages, such as those of webhooks, are truncated to stay valid in a condition.
const MESSAGE_BYTES_MAX: usize = 4096;

/// The group and plural of the resource to migrate.
#[must_use]
pub fn resource_of(migration: &StorageVersionMigration) -> (String, String) {
    let resource = migration.spec.as_ref().map(|spec| spec.resource.clone()).unwrap_or_default();
    (resource.group, resource.resource)
}

/// The migration to run for each resource: the one that has started, or else the oldest.
#[must_use]
pub fn runnable(all: &[Arc<StorageVersionMigration>]) -> Vec<&StorageVersionMigration> {
    let mut pending: Vec<&StorageVersionMigration> =
        all.iter().map(|migration| &**migration).filter(|migration| !is_finished(migration)).collect();
    pending.sort_by_key(|migration| {
        let created = migration.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (start_version(migration).is_none(), created, migration.metadata.name.clone())
    });
    let mut first = BTreeMap::new();
    for migration in pending {
        first.entry(resource_of(migration)).or_insert(migration);
    }
    first.into_values().collect()
}

/// Whether a migration has an outcome, or is being deleted.
#[must_use]
pub fn is_finished(migration: &StorageVersionMigration) -> bool {
    let mut conditions = migration.status.iter().flat_map(|status| status.conditions.iter().flatten());
    object::is_deleting(&migration.metadata)
        || conditions.any(|condition| {
            condition.status == "True" && matches!(condition.type_.as_str(), "Succeeded" | "Failed")
        })
}

/// The resourceVersion at which a migration started.
#[must_use]
pub fn start_version(migration: &StorageVersionMigration) -> Option<&str> {
    migration.status.as_ref()?.resource_version.as_deref().filter(|version| !version.is_empty())
}

/// Whether an object at `version` may still be stored as it was when the migration started.
#[must_use]
pub fn needs_rewrite(migration: &StorageVersionMigration, version: &str) -> bool {
    let start = start_version(migration).and_then(|start| start.parse::<u64>().ok());
    start.zip(version.parse::<u64>().ok()).is_none_or(|(start, version)| version <= start)
}

/// Records the start of a migration.
pub fn mark_running(migration: &mut StorageVersionMigration, version: String, now: Timestamp) {
    migration.status.get_or_insert_default().resource_version = Some(version);
    set_condition(migration, ("Running", "True"), "MigrationRunning", "The migration is running", now);
}

/// Records the outcome of a migration; `failure` is its cause.
pub fn mark_finished(migration: &mut StorageVersionMigration, failure: Option<&str>, now: Timestamp) {
    set_condition(migration, ("Running", "False"), "MigrationCompleted", "Migration completed", now);
    let kind = if failure.is_some() { "Failed" } else { "Succeeded" };
    let message = failure.map_or("", |cause| &cause[..cause.floor_char_boundary(MESSAGE_BYTES_MAX)]);
    set_condition(migration, (kind, "True"), &format!("StorageVersionMigration{kind}"), message, now);
}

fn set_condition(
    migration: &mut StorageVersionMigration,
    (kind, status): (&str, &str),
    reason: &str,
    message: &str,
    now: Timestamp,
) {
    let conditions = migration.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != kind);
    conditions.push(Condition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition_time: Time(now),
        observed_generation: None,
    });
}

/// The merge patch for the status of a CRD whose migration `name` starts.
#[must_use]
pub fn definition_started(definition: &Value, name: &str, now: Timestamp) -> Value {
    definition_patch(definition, "True", "MigrationRunning", &format!("Migration {name} is running"), now)
}

/// The merge patch for the status of a CRD whose migration has ended; `None` if it is not marked as migrating.
#[must_use]
pub fn definition_finished(definition: &Value, has_succeeded: bool, now: Timestamp) -> Option<Value> {
    let started = conditions_of(definition)
        .find(|condition| condition["type"] == MIGRATING && condition["status"] == "True")?;
    let is_complete = has_succeeded && started["observedGeneration"] == definition["metadata"]["generation"];
    let (reason, message) = match (has_succeeded, is_complete) {
        (false, _) => ("MigrationFailed", "The migration has failed"),
        (true, true) => {
            ("MigrationSucceeded", "The migration has succeeded and the stored versions have been updated")
        }
        (true, false) => {
            ("MigrationSucceeded", "The CRD changed during the migration, so its stored versions remain")
        }
    };
    let mut patch = definition_patch(definition, "False", reason, message, now);
    if is_complete {
        let storage =
            definition["spec"]["versions"].as_array()?.iter().find(|version| version["storage"] == true)?;
        patch["status"]["storedVersions"] = json!([storage["name"]]);
    }
    Some(patch)
}

fn definition_patch(definition: &Value, status: &str, reason: &str, message: &str, now: Timestamp) -> Value {
    let metadata = &definition["metadata"];
    let condition = json!({"type": MIGRATING, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": Time(now), "observedGeneration": metadata["generation"]});
    let others = conditions_of(definition).filter(|condition| condition["type"] != MIGRATING);
    let conditions: Vec<&Value> = others.chain([&condition]).collect();
    json!({"metadata": {"resourceVersion": metadata["resourceVersion"]}, "status": {"conditions": conditions}})
}

fn conditions_of(definition: &Value) -> impl Iterator<Item = &Value> {
    definition["status"]["conditions"].as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn migration(name: &str, plural: &str) -> StorageVersionMigration {
        let spec = json!({"resource": {"group": "", "resource": plural}});
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
    }

    #[test]
    fn runs_one_migration_per_resource_and_resumes_the_started_one() {
        let mut started = migration("b", "pods");
        let mut finished = migration("c", "secrets");
        mark_running(&mut started, "10".to_owned(), NOW);
        mark_finished(&mut finished, None, NOW);
        assert!(
            needs_rewrite(&started, "9") && needs_rewrite(&started, "10") && !needs_rewrite(&started, "11")
        );
        let all =
            [migration("a", "pods"), started, finished, migration("e", "secrets"), migration("d", "secrets")];
        let all = all.map(Arc::new);
        let names: Vec<&str> =
            runnable(&all).iter().map(|migration| object::name(&migration.metadata)).collect();
        assert_eq!(names, ["b", "d"]);
    }

    #[test]
    fn stored_versions_shrink_only_after_success_with_an_unchanged_definition() {
        let mut definition = json!({"metadata": {"generation": 2},
            "spec": {"versions": [{"name": "v1", "storage": false}, {"name": "v2", "storage": true}]}});
        assert_eq!(definition_finished(&definition, true, NOW), None);
        definition["status"] = definition_started(&definition, "m", NOW)["status"].take();
        let stored = |definition: &Value, has_succeeded| {
            definition_finished(definition, has_succeeded, NOW).unwrap()["status"]["storedVersions"].take()
        };
        assert_eq!((stored(&definition, true), stored(&definition, false)), (json!(["v2"]), Value::Null));
        definition["metadata"]["generation"] = 3.into();
        assert_eq!(stored(&definition, true), Value::Null);
    }
}

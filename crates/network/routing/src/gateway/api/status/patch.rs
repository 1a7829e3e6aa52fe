//! Turns a desired status into a patch, if it differs from the current one.

use coracle_objects::action::{Action, Patch, Plan, ResourceType, TargetObject, Write, WrittenPart};
use coracle_objects::gateway::CONTROLLER;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

use crate::gateway::api::objects::Object;

/// The fields that identify an entry in a status list.
const ENTRY_KEYS: [&str; 3] = ["name", "parentRef", "ancestorRef"];
/// The condition types that we own. Others are preserved.
const CONDITION_TYPES: &str = "Accepted Conflicted InsecureFrontendValidationMode OverlappingTLSConfig PartiallyInvalid Programmed ResolvedRefs";
const TIME: &str = "lastTransitionTime";

/// A pending status change. Conditions that transition have no timestamp yet.
#[derive(Debug, Clone)]
pub struct StatusPatch {
    target: TargetObject,
    resource_version: Option<String>,
    status: Value,
}

/// Plans the status patches, each with a resourceVersion precondition.
#[must_use]
pub fn plan(patches: &[StatusPatch], now: Timestamp) -> Plan {
    let write = |patch: &StatusPatch| {
        let mut status = patch.status.clone();
        fill_times(&mut status, &json!(Time(now)));
        let body = json!({ "metadata": { "resourceVersion": patch.resource_version }, "status": status });
        Write::Patch { target: patch.target.clone(), part: WrittenPart::Status, patch: Patch::Merge(body) }
    };
    Plan { actions: vec![Action::Batch(patches.iter().map(write).collect())], ..Plan::default() }
}

impl StatusPatch {
    /// The patch for an object whose status only we write.
    pub(super) fn for_whole_status<S>(
        resource: ResourceType,
        object: &Object<S>,
        mut status: Value,
    ) -> Option<Self> {
        let generation = object.metadata.generation;
        carry_over(&mut status, &object.status, generation);
        for listener in status.get_mut("listeners").and_then(Value::as_array_mut).into_iter().flatten() {
            let old = items(&object.status["listeners"]).iter().find(|old| is_same_entry(old, listener));
            carry_over(listener, old.unwrap_or(&Value::Null), generation);
        }
        Self::if_changed(resource, object, status)
    }

    /// The patch for a status list shared between controllers. Entries keep their positions, or two
    /// controllers would reorder the list forever.
    pub(super) fn for_shared_list<S>(
        resource: ResourceType,
        object: &Object<S>,
        (list, entries_max): (&str, usize),
        mut ours: Vec<Value>,
    ) -> Option<Self> {
        let old_entries = items(&object.status[list]);
        let is_ours = |entry: &Value| entry["controllerName"] == CONTROLLER;
        for entry in &mut ours {
            let old = old_entries.iter().find(|old| is_ours(old) && is_same_entry(old, entry));
            carry_over(entry, old.unwrap_or(&Value::Null), object.metadata.generation);
        }
        let mut entries = Vec::new();
        for old in old_entries {
            if !is_ours(old) {
                entries.push(old.clone());
            } else if let Some(position) = ours.iter().position(|entry| is_same_entry(old, entry)) {
                entries.push(ours.remove(position));
            }
        }
        entries.append(&mut ours);
        entries.truncate(entries_max);
        Self::if_changed(resource, object, json!({ list: entries }))
    }

    fn if_changed<S>(resource: ResourceType, object: &Object<S>, status: Value) -> Option<Self> {
        // An absent field counts as an empty one, so objects of other controllers are never written.
        let is_current = |(field, value): (&String, &Value)| match object.status.get(field) {
            Some(old) => old == value,
            None => *value == 0 || value.as_array().is_some_and(Vec::is_empty),
        };
        if status.as_object()?.iter().all(is_current) {
            return None;
        }
        let target = TargetObject {
            resource,
            namespace: object.metadata.namespace.clone(),
            name: object.name().to_owned(),
        };
        Some(Self { target, resource_version: object.metadata.resource_version.clone(), status })
    }
}

/// Sets `observedGeneration` in `new`, and copies unchanged transition times and foreign conditions from
/// `old`.
fn carry_over(new: &mut Value, old: &Value, generation: Option<i64>) {
    let Some(conditions) = new["conditions"].as_array_mut() else { return };
    let old = items(&old["conditions"]);
    for condition in conditions.iter_mut() {
        let same =
            old.iter().find(|old| old["type"] == condition["type"] && old["status"] == condition["status"]);
        condition[TIME] = same.map_or(Value::Null, |old| old[TIME].clone());
        condition["observedGeneration"] = generation.unwrap_or_default().into();
    }
    let is_foreign = |old: &&Value| CONDITION_TYPES.split(' ').all(|type_| old["type"] != type_);
    conditions.extend(old.iter().filter(is_foreign).cloned());
}

fn fill_times(value: &mut Value, now: &Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| fill_times(item, now)),
        Value::Object(fields) => match fields.get_mut(TIME) {
            Some(time @ Value::Null) => time.clone_from(now),
            _ => fields.values_mut().for_each(|field| fill_times(field, now)),
        },
        _ => {}
    }
}

fn is_same_entry(a: &Value, b: &Value) -> bool {
    ENTRY_KEYS.iter().all(|key| a[key] == b[key])
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

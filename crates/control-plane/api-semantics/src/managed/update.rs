//! Managed fields for writes other than apply: the manager that changes a field becomes its only owner.

use std::borrow::Cow;

use coracle_api::schema::Schema;
use coracle_api::{meta, time};
use jiff::Timestamp;
use serde_json::{Map, Value};

use super::changes::Changes;
use super::check::fits;
use super::entries::{ManagerEntry, ManagerId, Managers, Operation};
use super::reset::ResetFields;
use super::shape::FieldContext;
use crate::{convert, decode};

/// The field manager and context of a write.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// The field manager; empty is `unknown`.
    pub manager: &'a str,
    /// The version in which the object is written.
    pub api_version: &'a str,
    /// The subresource that is written; empty for the main resource.
    pub subresource: &'a str,
    /// The fields that the write cannot change.
    pub reset: ResetFields,
    /// The time of the write.
    pub now: Timestamp,
    /// The Kubernetes release whose behavior applies.
    pub release: coracle_api::Version,
}

impl Writer<'_> {
    pub(super) fn id(&self, operation: Operation) -> ManagerId {
        ManagerId::new(self.manager, operation, self.api_version, self.subresource)
    }

    pub(super) fn time(&self) -> Option<String> {
        Some(time::format_seconds(self.now))
    }
}

/// Updates the `managedFields` of `new` for a create (`old` is `None`) or an update. Entries sent in `new`
/// replace the stored ones, unless they are empty or invalid; a single empty entry turns tracking off for the
/// object.
pub fn update(old: Option<&Value>, new: &mut Value, schema: &Schema, writer: &Writer<'_>) {
    let sent = new.get_mut("metadata").and_then(Value::as_object_mut).and_then(|m| m.remove("managedFields"));
    let stored = || old.map(Managers::from_object_lazy).unwrap_or_default();
    let mut managers = match sent {
        _ if !writer.subresource.is_empty() => stored(),
        Some(sent) if is_reset(&sent) => Managers::default(),
        Some(sent) => Managers::decode(&sent).filter(|m| !m.is_empty()).unwrap_or_else(stored),
        None => stored(),
    };
    if managers.is_empty() && old.is_some_and(|old| !meta::uid(old).is_empty()) {
        return;
    }
    if !schema.from_crd {
        // Drop the entries of versions that are not served.
        let known =
            |version: &str| version == writer.api_version || convert::is_served(version, meta::kind(new));
        managers.0.retain(|_, owner| known(&owner.api_version));
    }
    let empty = Value::Object(Map::new());
    let old = old.unwrap_or(&empty);
    if !fits(new, old, FieldContext::root(schema)) {
        // kube-apiserver cannot compare such an object, and stores it without managers.
        return;
    }
    // For ownership, `2.0` is the same as `2`.
    let mut tracked = Cow::Borrowed(&*new);
    if schema.from_crd && has_floats(new) {
        decode::normalize_numbers(tracked.to_mut());
    }
    if *old != *tracked {
        track(&mut managers, old, &tracked, schema, writer);
    }
    managers.cap_updaters();
    managers.write_to(new);
}

fn has_floats(value: &Value) -> bool {
    match value {
        Value::Object(members) => members.values().any(has_floats),
        Value::Array(items) => items.iter().any(has_floats),
        _ => value.is_f64(),
    }
}

/// Makes the writer the owner of the fields that it changed.
pub(super) fn track(managers: &mut Managers, old: &Value, new: &Value, schema: &Schema, writer: &Writer<'_>) {
    let changes = Changes::compute(old, new, schema, writer, managers);
    release_changed_fields(managers, &changes);
    let taken = changes.into_writer_version();
    if !taken.is_empty() {
        let time = writer.time();
        let owner = managers.0.entry(writer.id(Operation::Update)).or_insert_with(|| ManagerEntry {
            api_version: writer.api_version.to_owned(),
            time: None,
            fields: super::set::FieldSet::default(),
            unparsed: None,
        });
        owner.parse_fields();
        owner.fields = std::mem::take(&mut owner.fields).into_union(taken);
        owner.time = time;
    }
}

/// Removes the changed fields from every manager's set.
pub(super) fn release_changed_fields(managers: &mut Managers, changes: &Changes) {
    managers.0.values_mut().for_each(|owner| changes.subtract_from(owner));
    managers.drop_empty();
}

/// Whether the client asks to clear `managedFields`, by sending a single empty entry.
fn is_reset(entries: &Value) -> bool {
    match entries.as_array().map(Vec::as_slice) {
        Some([one]) => {
            // A `time` that is `null` is the zero time, which counts as set.
            let is_unset = |value: &Value| value.is_null() || value.as_str() == Some("");
            one.as_object().is_some_and(|entry| !entry.contains_key("time") && entry.values().all(is_unset))
        }
        _ => false,
    }
}

/// Whether two objects differ in nothing but the times of their managers.
#[must_use]
pub fn equal_ignoring_times(new: &Value, old: &Value) -> bool {
    let (Some(a), Some(b)) = (new.as_object(), old.as_object()) else { return new == old };
    let (Some(a_meta), Some(b_meta)) = (metadata(a), metadata(b)) else { return new == old };
    let a_entries = entries(a_meta);
    let b_entries = entries(b_meta);
    equal_except(a, b, "metadata")
        && equal_except(a_meta, b_meta, "managedFields")
        && a_entries.len() == b_entries.len()
        && a_entries.iter().zip(b_entries).all(|(a, b)| match (a.as_object(), b.as_object()) {
            (Some(a), Some(b)) => equal_except(a, b, "time"),
            _ => a == b,
        })
}

fn metadata(object: &Map<String, Value>) -> Option<&Map<String, Value>> {
    object.get("metadata").and_then(Value::as_object)
}

fn entries(metadata: &Map<String, Value>) -> &[Value] {
    metadata.get("managedFields").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// Whether two maps are equal except for the key `ignored`. Compares from the end, where the status is, which
/// changes most often.
fn equal_except(a: &Map<String, Value>, b: &Map<String, Value>, ignored: &str) -> bool {
    let count = |map: &Map<String, Value>| map.len() - usize::from(map.contains_key(ignored));
    count(a) == count(b) && a.iter().rev().all(|(name, value)| name == ignored || b.get(name) == Some(value))
}

//! Cells of the CSI and dynamic resource allocation kinds.

use coracle_api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::age::{age, since};
use super::workload::or_none;
use crate::view::{at, flag, has, list, text};

/// Marks the VolumeAttributesClass that is the default.
const DEFAULT_CLASS: &str = "volumeattributesclass.alpha.kubernetes.io/is-default-class";

/// Name, AttachRequired, PodInfoOnMount, StorageCapacity, TokenRequests, RequiresRepublish, Modes,
/// Age.
pub(super) fn csi_driver(object: &Value, now: Timestamp) -> Vec<Value> {
    let spec = at(object, "spec");
    let audiences: Vec<&str> = list(spec, "tokenRequests").iter().map(|r| text(r, "audience")).collect();
    let audiences = if has(spec, "tokenRequests") { audiences.join(",") } else { "<unset>".to_owned() };
    let modes: Vec<&str> = list(spec, "volumeLifecycleModes").iter().filter_map(Value::as_str).collect();
    vec![
        json!(meta::name(object)),
        json!(at(spec, "attachRequired").as_bool().unwrap_or(true)),
        json!(flag(spec, "podInfoOnMount")),
        json!(flag(spec, "storageCapacity")),
        json!(audiences),
        json!(flag(spec, "requiresRepublish")),
        json!(or_none(&modes.join(","))),
        json!(age(object, now)),
    ]
}

/// Name, Drivers, Age.
pub(super) fn csi_node(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![json!(meta::name(object)), json!(list(object, "spec.drivers").len()), json!(age(object, now))]
}

/// Name, Attacher, PV, Node, Attached, Age.
pub(super) fn attachment(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        json!(meta::name(object)),
        json!(text(object, "spec.attacher")),
        json!(text(object, "spec.source.persistentVolumeName")),
        json!(text(object, "spec.nodeName")),
        json!(flag(object, "status.attached")),
        json!(age(object, now)),
    ]
}

/// Name, DriverName, Age.
pub(super) fn attributes_class(object: &Value, now: Timestamp) -> Vec<Value> {
    let mark = if meta::annotation(object, DEFAULT_CLASS) == Some("true") { " (default)" } else { "" };
    let name = format!("{}{mark}", meta::name(object));
    vec![json!(name), json!(text(object, "driverName")), json!(age(object, now))]
}

/// Name, State, Age.
pub(super) fn claim(object: &Value, now: Timestamp) -> Vec<Value> {
    let deleted = meta::is_deleting(object);
    let allocated = has(object, "status.allocation");
    let reserved = allocated && !list(object, "status.reservedFor").is_empty();
    let states = [
        (deleted, "deleted"),
        (!allocated && !deleted, "pending"),
        (allocated, "allocated"),
        (reserved, "reserved"),
    ];
    let states: Vec<&str> = states.into_iter().filter(|(is, _)| *is).map(|(_, state)| state).collect();
    vec![json!(meta::name(object)), json!(states.join(",")), json!(age(object, now))]
}

/// Name, Node, Driver, Pool, Age.
pub(super) fn slice(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        json!(meta::name(object)),
        json!(text(object, "spec.nodeName")),
        json!(text(object, "spec.driver")),
        json!(text(object, "spec.pool.name")),
        json!(age(object, now)),
    ]
}

/// Name, Key, Value, Effect, TimeAdded, Age.
pub(super) fn taint_rule(object: &Value, now: Timestamp) -> Vec<Value> {
    let taint = at(object, "spec.taint");
    vec![
        json!(meta::name(object)),
        json!(text(taint, "key")),
        json!(text(taint, "value")),
        json!(text(taint, "effect")),
        json!(since(text(taint, "timeAdded"), now)),
        json!(age(object, now)),
    ]
}

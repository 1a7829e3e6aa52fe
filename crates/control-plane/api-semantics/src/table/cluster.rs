//! Cells of nodes, namespaces, storage and other cluster-wide kinds.

use coracle_api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::age::{age, human_duration};
use super::workload::or_none;
use crate::view::{at, flag, has, int, list, text};

const ROLE_LABEL: &str = "node-role.kubernetes.io/";
/// Names the class of a volume or claim, and wins over the field of the spec.
const CLASS: &str = "volume.beta.kubernetes.io/storage-class";
/// Either annotation marks the default StorageClass.
const DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// The text at a path, or `<unset>` where there is none.
fn or_unset<'a>(object: &'a Value, path: &str) -> &'a str {
    if has(object, path) { text(object, path) } else { "<unset>" }
}

/// Name, Status, Message, Error.
pub(super) fn component(object: &Value, _now: Timestamp) -> Vec<Value> {
    let healthy = list(object, "conditions").iter().find(|c| text(c, "type") == "Healthy");
    let condition = healthy.unwrap_or(&Value::Null);
    let status = match healthy.map(|c| text(c, "status")) {
        None => "Unknown",
        Some("True") => "Healthy",
        Some(_) => "Unhealthy",
    };
    vec![
        json!(meta::name(object)),
        json!(status),
        json!(text(condition, "message")),
        json!(text(condition, "error")),
    ]
}

/// Name, Status, Roles, Age, Version, Internal-IP, External-IP, OS-Image, Kernel-Version,
/// Container-Runtime.
pub(super) fn node(object: &Value, now: Timestamp) -> Vec<Value> {
    let info = |name: &str| match text(at(object, "status.nodeInfo"), name) {
        "" => "<unknown>",
        found => found,
    };
    let kernel = match text(object, "status.nodeInfo.architecture") {
        "" => info("kernelVersion").to_owned(),
        architecture => format!("{} ({architecture})", info("kernelVersion")),
    };
    vec![
        json!(meta::name(object)),
        json!(node_status(object)),
        json!(roles(object)),
        json!(age(object, now)),
        json!(text(object, "status.nodeInfo.kubeletVersion")),
        json!(node_address(object, "InternalIP")),
        json!(node_address(object, "ExternalIP")),
        json!(info("osImage")),
        json!(kernel),
        json!(info("containerRuntimeVersion")),
    ]
}

fn node_status(object: &Value) -> String {
    let ready = list(object, "status.conditions").iter().find(|c| text(c, "type") == "Ready");
    let mut status = match ready.map(|c| text(c, "status")) {
        Some("True") => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    }
    .to_owned();
    if flag(object, "spec.unschedulable") {
        status.push_str(",SchedulingDisabled");
    }
    status
}

/// The node's first address of a type.
fn node_address<'a>(object: &'a Value, ty: &str) -> &'a str {
    let found = list(object, "status.addresses").iter().find(|a| text(a, "type") == ty);
    found.map_or("<none>", |a| text(a, "address"))
}

fn roles(object: &Value) -> String {
    let mut roles: Vec<&str> = Vec::new();
    for (key, value) in meta::labels(object).into_iter().flatten() {
        match key.strip_prefix(ROLE_LABEL) {
            Some(role) if !role.is_empty() => roles.push(role),
            _ if key == "kubernetes.io/role" => roles.extend(value.as_str().filter(|v| !v.is_empty())),
            _ => {}
        }
    }
    roles.sort_unstable();
    roles.dedup();
    or_none(&roles.join(",")).to_owned()
}

/// Name, Status, Age.
pub(super) fn namespace(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![json!(meta::name(object)), json!(text(object, "status.phase")), json!(age(object, now))]
}

/// Access modes in their short forms, always in this order.
fn modes(modes: &[Value]) -> String {
    let short = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let there = short.into_iter().filter(|(mode, _)| modes.iter().any(|one| one == mode));
    let there: Vec<&str> = there.map(|(_, short)| short).collect();
    there.join(",")
}

/// The amount of storage at a path; none is zero.
fn storage<'a>(object: &'a Value, path: &str) -> &'a str {
    match text(at(object, path), "storage") {
        "" => "0",
        amount => amount,
    }
}

fn class(object: &Value) -> &str {
    meta::annotation(object, CLASS).unwrap_or_else(|| text(object, "spec.storageClassName"))
}

fn storage_phase(object: &Value) -> &str {
    if meta::is_deleting(object) { "Terminating" } else { text(object, "status.phase") }
}

/// Name, Capacity, Access Modes, Reclaim Policy, Status, Claim, StorageClass,
/// VolumeAttributesClass, Reason, Age, VolumeMode.
pub(super) fn volume(object: &Value, now: Timestamp) -> Vec<Value> {
    let claim = at(object, "spec.claimRef");
    let claim = if claim.is_null() {
        String::new()
    } else {
        format!("{}/{}", text(claim, "namespace"), text(claim, "name"))
    };
    vec![
        json!(meta::name(object)),
        json!(storage(object, "spec.capacity")),
        json!(modes(list(object, "spec.accessModes"))),
        json!(text(object, "spec.persistentVolumeReclaimPolicy")),
        json!(storage_phase(object)),
        json!(claim),
        json!(class(object)),
        json!(or_unset(object, "spec.volumeAttributesClassName")),
        json!(text(object, "status.reason")),
        json!(age(object, now)),
        json!(or_unset(object, "spec.volumeMode")),
    ]
}

/// Name, Status, Volume, Capacity, Access Modes, StorageClass, VolumeAttributesClass, Age,
/// VolumeMode.
pub(super) fn claim(object: &Value, now: Timestamp) -> Vec<Value> {
    let bound = !text(object, "spec.volumeName").is_empty();
    let capacity = if bound { storage(object, "status.capacity") } else { "" };
    let granted = if bound { modes(list(object, "status.accessModes")) } else { String::new() };
    vec![
        json!(meta::name(object)),
        json!(storage_phase(object)),
        json!(text(object, "spec.volumeName")),
        json!(capacity),
        json!(granted),
        json!(class(object)),
        json!(or_unset(object, "spec.volumeAttributesClassName")),
        json!(age(object, now)),
        json!(or_unset(object, "spec.volumeMode")),
    ]
}

/// Name, Provisioner, ReclaimPolicy, VolumeBindingMode, AllowVolumeExpansion, Age.
pub(super) fn storage_class(object: &Value, now: Timestamp) -> Vec<Value> {
    let is_default = DEFAULT_CLASS.into_iter().any(|mark| meta::annotation(object, mark) == Some("true"));
    let name = meta::name(object);
    let or = |field: &str, usual: &'static str| match text(object, field) {
        "" => usual,
        own => own,
    };
    vec![
        json!(if is_default { format!("{name} (default)") } else { name.to_owned() }),
        json!(text(object, "provisioner")),
        json!(or("reclaimPolicy", "Delete")),
        json!(or("volumeBindingMode", "Immediate")),
        json!(flag(object, "allowVolumeExpansion")),
        json!(age(object, now)),
    ]
}

/// Name, Value, Global-Default, Age, PreemptionPolicy.
pub(super) fn priority_class(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        json!(meta::name(object)),
        json!(int(object, "value").unwrap_or_default()),
        json!(flag(object, "globalDefault")),
        json!(age(object, now)),
        json!(text(object, "preemptionPolicy")),
    ]
}

/// Name, Handler, Age.
pub(super) fn runtime_class(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![json!(meta::name(object)), json!(text(object, "handler")), json!(age(object, now))]
}

/// Name, Age, SignerName, Requestor, RequestedDuration, Condition.
pub(super) fn signing_request(object: &Value, now: Timestamp) -> Vec<Value> {
    let conditions = list(object, "status.conditions");
    let condition = |ty: &str| conditions.iter().any(|c| text(c, "type") == ty);
    let verdict = ["Denied", "Approved"].into_iter().find(|ty| condition(ty));
    let mut words = vec![verdict.unwrap_or("Pending")];
    if condition("Failed") {
        words.push("Failed");
    }
    if !text(object, "status.certificate").is_empty() {
        words.push("Issued");
    }
    let duration = int(object, "spec.expirationSeconds").map_or_else(|| "<none>".to_owned(), human_duration);
    vec![
        json!(meta::name(object)),
        json!(age(object, now)),
        json!(or_none(text(object, "spec.signerName"))),
        json!(text(object, "spec.username")),
        json!(duration),
        json!(words.join(",")),
    ]
}

/// Name, Service, Available, Age.
pub(super) fn api_service(object: &Value, now: Timestamp) -> Vec<Value> {
    let service = at(object, "spec.service");
    let backend = if service.is_null() {
        "Local".to_owned()
    } else {
        format!("{}/{}", text(service, "namespace"), text(service, "name"))
    };
    let available = list(object, "status.conditions").iter().find(|c| text(c, "type") == "Available");
    let available = match available {
        Some(c) if text(c, "status") == "True" || text(c, "reason").is_empty() => {
            text(c, "status").to_owned()
        }
        Some(c) => format!("{} ({})", text(c, "status"), text(c, "reason")),
        None => "Unknown".to_owned(),
    };
    vec![json!(meta::name(object)), json!(backend), json!(available), json!(age(object, now))]
}

/// Name, Webhooks, Age.
pub(super) fn webhooks(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![json!(meta::name(object)), json!(list(object, "webhooks").len()), json!(age(object, now))]
}

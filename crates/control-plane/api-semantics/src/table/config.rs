//! Cells of configuration kinds, RBAC and events.

use coracle_api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::age::{age, since};
use crate::view::{at, entries, has, int, list, text};

/// Name, Age.
pub(super) fn name_and_age(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![json!(meta::name(object)), json!(age(object, now))]
}

/// Name, Created At (verbatim, or Go's zero time).
pub(super) fn name_and_created(object: &Value, _now: Timestamp) -> Vec<Value> {
    let created = meta::creation_timestamp(object).unwrap_or("0001-01-01T00:00:00Z");
    vec![json!(meta::name(object)), json!(created)]
}

/// Name, Data, Age.
pub(super) fn config_map(object: &Value, now: Timestamp) -> Vec<Value> {
    let keys = entries(object, "data").count() + entries(object, "binaryData").count();
    vec![json!(meta::name(object)), json!(keys), json!(age(object, now))]
}

/// Name, Type, Data, Age.
pub(super) fn secret(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        json!(meta::name(object)),
        json!(text(object, "type")),
        json!(entries(object, "data").count()),
        json!(age(object, now)),
    ]
}

/// Name, Request, Limit, Age.
pub(super) fn resource_quota(object: &Value, now: Timestamp) -> Vec<Value> {
    let mut requests = Vec::new();
    let mut limits = Vec::new();
    for (name, hard) in entries(object, "status.hard") {
        let used = entries(object, "status.used").find(|(n, _)| *n == name).and_then(|(_, v)| v.as_str());
        let cell = format!("{name}: {}/{}", used.unwrap_or("0"), hard.as_str().unwrap_or_default());
        if name.starts_with("limits.") { limits.push(cell) } else { requests.push(cell) }
    }
    vec![
        json!(meta::name(object)),
        json!(requests.join(", ")),
        json!(limits.join(", ")),
        json!(age(object, now)),
    ]
}

/// Name, Holder, Age.
pub(super) fn lease(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![json!(meta::name(object)), json!(text(object, "spec.holderIdentity")), json!(age(object, now))]
}

/// Name, Role, Age, Users, Groups, ServiceAccounts.
pub(super) fn binding(object: &Value, now: Timestamp) -> Vec<Value> {
    let subjects = |kind: &str| {
        let names: Vec<String> = list(object, "subjects")
            .iter()
            .filter(|s| text(s, "kind") == kind)
            .map(|s| match kind {
                "ServiceAccount" => format!("{}/{}", text(s, "namespace"), text(s, "name")),
                _ => text(s, "name").to_owned(),
            })
            .collect();
        names.join(", ")
    };
    vec![
        json!(meta::name(object)),
        json!(format!("{}/{}", text(object, "roleRef.kind"), text(object, "roleRef.name"))),
        json!(age(object, now)),
        json!(subjects("User")),
        json!(subjects("Group")),
        json!(subjects("ServiceAccount")),
    ]
}

/// Last Seen, Type, Reason, Object, Subobject, Source, Message, First Seen, Count, Name.
pub(super) fn event(object: &Value, now: Timestamp) -> Vec<Value> {
    let first_of = |paths: [&str; 2]| {
        let found = paths.into_iter().map(|path| text(object, path)).find(|text| !text.is_empty());
        found.unwrap_or_default()
    };
    let subject = at(object, "involvedObject");
    let kind = text(subject, "kind").to_lowercase();
    let about = match text(subject, "name") {
        "" => kind,
        name => format!("{kind}/{name}"),
    };
    let first = first_of(["firstTimestamp", "eventTime"]);
    let last = match text(object, "lastTimestamp") {
        _ if has(object, "series") => text(object, "series.lastObservedTime"),
        "" => first,
        last => last,
    };
    let count = match int(object, "count").unwrap_or_default() {
        _ if has(object, "series") => int(object, "series.count").unwrap_or_default(),
        0 => 1,
        count => count,
    };
    let source = first_of(["source.component", "reportingComponent"]);
    let source = match first_of(["source.host", "reportingInstance"]) {
        "" => source.to_owned(),
        instance => format!("{source}, {instance}"),
    };
    vec![
        json!(since(last, now)),
        json!(text(object, "type")),
        json!(text(object, "reason")),
        json!(about),
        json!(text(subject, "fieldPath")),
        json!(source),
        json!(text(object, "message").trim()),
        json!(since(first, now)),
        json!(count),
        json!(meta::name(object)),
    ]
}

//! Cells of StorageVersionMigrations.

use coracle_api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::view::{list, text};

/// Name, Resource, Status.
pub(super) fn cells(object: &Value, _now: Timestamp) -> Vec<Value> {
    let resource = match (text(object, "spec.resource.resource"), text(object, "spec.resource.group")) {
        (plural, "") => plural.to_owned(),
        (plural, group) => format!("{plural}.{group}"),
    };
    let holding =
        list(object, "status.conditions").iter().filter(|condition| text(condition, "status") == "True");
    let status = holding
        .map(|condition| text(condition, "type"))
        .rfind(|kind| ["Running", "Succeeded", "Failed"].contains(kind));
    vec![json!(meta::name(object)), json!(resource), json!(status.unwrap_or("Unknown"))]
}

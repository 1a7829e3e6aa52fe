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
    let holding = list(object, "status.conditions").iter().filter(|it| text(it, "status") == "True");
    let status =
        holding.map(|it| text(it, "type")).rfind(|it| ["Running", "Succeeded", "Failed"].contains(it));
    vec![json!(meta::name(object)), json!(resource), json!(status.unwrap_or("Unknown"))]
}

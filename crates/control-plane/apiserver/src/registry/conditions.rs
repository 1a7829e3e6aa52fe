//! Conditions that the server itself writes into the status of objects.

use coracle_api::meta::text;
use coracle_api::time;
use jiff::Timestamp;
use serde_json::{Value, json};

/// Sets a status condition. `lastTransitionTime` becomes `now` unless the status is unchanged.
pub(super) fn set_condition(object: &mut Value, mut condition: Value, now: Timestamp) {
    let conditions = &mut object["status"]["conditions"];
    if !conditions.is_array() {
        *conditions = json!([]);
    }
    let Some(list) = conditions.as_array_mut() else { return };
    condition["lastTransitionTime"] = json!(time::format_seconds(now));
    match list.iter_mut().find(|other| text(other, "type") == text(&condition, "type")) {
        Some(other) => {
            if text(other, "status") == text(&condition, "status")
                && let Some(since) = other.get("lastTransitionTime").filter(|since| !since.is_null())
            {
                condition["lastTransitionTime"] = since.clone();
            }
            *other = condition;
        }
        None => list.push(condition),
    }
}

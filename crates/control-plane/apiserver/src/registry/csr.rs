//! CertificateSigningRequests: the server records the requester, and the `approval` subresource sets
//! conditions.

use coracle_api::meta::text;
use coracle_api::time;
use coracle_api::user::UserInfo;
use serde_json::{Map, Value, json};

use crate::registry::strategy::{ObjectPart, Strategy};

pub(super) struct CertificateSigningRequestStrategy;

impl Strategy for CertificateSigningRequestStrategy {
    fn prepare_for_create(&self, request: &mut Value, user: &UserInfo) {
        record_requester(request, user);
    }

    fn prepare_for_update(&self, part: ObjectPart, new: &mut Value, old: &Value) {
        match part {
            ObjectPart::Status => set_condition_times(new, old),
            ObjectPart::Subresource("approval") => prepare_approval(new, old),
            _ => {}
        }
    }
}

/// Writes the requester into a new request, whatever it claims.
fn record_requester(request: &mut Value, user: &UserInfo) {
    let Some(spec) = request.get_mut("spec").and_then(Value::as_object_mut) else { return };
    for key in ["username", "uid", "groups", "extra"] {
        spec.remove(key);
    }
    spec.insert("username".to_owned(), json!(user.name));
    if !user.uid.is_empty() {
        spec.insert("uid".to_owned(), json!(user.uid));
    }
    if !user.groups.is_empty() {
        spec.insert("groups".to_owned(), json!(user.groups));
    }
    if !user.extra.is_empty() {
        spec.insert("extra".to_owned(), json!(user.extra));
    }
}

/// Restricts an `approval` update to conditions and metadata, and timestamps new conditions.
fn prepare_approval(new: &mut Value, old: &Value) {
    let requested = conditions(new).to_vec();
    let metadata = new.get("metadata").cloned();
    let mut kept = old.clone();
    if let Some(metadata) = metadata {
        kept["metadata"] = metadata;
    }
    if !kept.get("status").is_some_and(Value::is_object) {
        kept["status"] = json!({});
    }
    if let Some(status) = kept["status"].as_object_mut() {
        if requested.is_empty() {
            status.remove("conditions");
        } else {
            status.insert("conditions".to_owned(), Value::Array(requested));
        }
    }
    *new = kept;
    set_condition_times(new, old);
}

/// Fills in missing condition timestamps. An unchanged status keeps its old `lastTransitionTime`.
fn set_condition_times(new: &mut Value, old: &Value) {
    let now = time::format_seconds(crate::clock::now());
    let conditions = new.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
        let absent =
            |condition: &Map<String, Value>, name: &str| condition.get(name).is_none_or(Value::is_null);
        if absent(condition, "lastUpdateTime") {
            condition.insert("lastUpdateTime".to_owned(), json!(now));
        }
        if absent(condition, "lastTransitionTime") {
            let same = |other: &&Value| {
                ["type", "status"].iter().all(|name| condition.get(*name) == other.get(*name))
                    && !text(other, "lastTransitionTime").is_empty()
            };
            let before = self::conditions(old).iter().find(same).and_then(|c| c.get("lastTransitionTime"));
            let time = before.cloned().unwrap_or_else(|| json!(now));
            condition.insert("lastTransitionTime".to_owned(), time);
        }
    }
}

fn conditions(request: &Value) -> &[Value] {
    request.pointer("/status/conditions").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn approval_updates_conditions_and_timestamps() {
        let old = json!({"metadata": {"name": "r"}, "spec": {"a": 1}, "status": {"conditions": [
            {"type": "Seen", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
        let mut new = json!({"metadata": {"name": "r", "labels": {"k": "v"}}, "spec": {"a": 2},
            "status": {"certificate": "x", "conditions": [
                {"type": "Seen", "status": "True"}, {"type": "Approved", "status": "True"}]}});
        prepare_approval(&mut new, &old);
        assert_eq!((&new["spec"]["a"], new["status"].get("certificate")), (&json!(1), None));
        assert_eq!(new["metadata"]["labels"]["k"], "v");
        let conditions = new["status"]["conditions"].as_array().unwrap();
        assert_eq!(conditions[0]["lastTransitionTime"], "2026-01-01T00:00:00Z");
        assert!(conditions.iter().all(|condition| condition["lastUpdateTime"].is_string()));
        assert!(conditions[1]["lastTransitionTime"].is_string());
    }
}

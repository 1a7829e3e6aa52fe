//! ResourceSlices and DeviceTaintRules: the server timestamps device taints.

use coracle_api::time;
use coracle_api::user::UserInfo;
use jiff::Timestamp;
use serde_json::Value;

use crate::registry::strategy::{ObjectPart, Strategy};

pub(super) struct ResourceSliceStrategy;

impl Strategy for ResourceSliceStrategy {
    fn prepare_for_create(&self, slice: &mut Value, _: &UserInfo) {
        default_time_added(slice, crate::clock::now());
    }

    fn prepare_for_update(&self, part: ObjectPart, slice: &mut Value, _: &Value) {
        if part == ObjectPart::Object {
            default_time_added(slice, crate::clock::now());
        }
    }
}

pub(super) struct DeviceTaintRuleStrategy;

impl Strategy for DeviceTaintRuleStrategy {
    fn prepare_for_create(&self, rule: &mut Value, _: &UserInfo) {
        timestamp_rule(rule, &Value::Null, crate::clock::now());
    }

    fn prepare_for_update(&self, part: ObjectPart, rule: &mut Value, old: &Value) {
        if part == ObjectPart::Object {
            timestamp_rule(rule, old, crate::clock::now());
        }
    }
}

/// Sets a rule's `timeAdded` if it is missing, or if the effect has changed and the client left the time as it was.
fn timestamp_rule(rule: &mut Value, old: &Value, now: Timestamp) {
    let Some(taint) = rule.pointer_mut("/spec/taint").filter(|taint| taint.is_object()) else { return };
    let before = &old["spec"]["taint"];
    let is_outdated = taint["effect"] != before["effect"] && taint["timeAdded"] == before["timeAdded"];
    if is_outdated || taint["timeAdded"].is_null() {
        taint["timeAdded"] = time::format_seconds(now).into();
    }
}

/// Sets `timeAdded` on taints that lack it.
fn default_time_added(slice: &mut Value, now: Timestamp) {
    let devices = slice.pointer_mut("/spec/devices").and_then(Value::as_array_mut);
    let taints = devices.into_iter().flatten().filter_map(|device| device.get_mut("taints")?.as_array_mut());
    for taint in taints.flatten().filter_map(Value::as_object_mut) {
        if taint.get("timeAdded").is_none_or(Value::is_null) {
            taint.insert("timeAdded".to_owned(), time::format_seconds(now).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn defaults_taint_timestamps() {
        let mut slice =
            json!({"spec": {"devices": [{"taints": [{"key": "a"}, {"key": "b", "timeAdded": "then"}]}]}});
        default_time_added(&mut slice, Timestamp::UNIX_EPOCH);
        let taints = &slice["spec"]["devices"][0]["taints"];
        assert_eq!(
            (&taints[0]["timeAdded"], &taints[1]["timeAdded"]),
            (&json!("1970-01-01T00:00:00Z"), &json!("then"))
        );
    }

    #[test]
    fn changing_the_effect_of_a_rule_restarts_its_timestamp() {
        let rule = |effect, time| json!({"spec": {"taint": {"effect": effect, "timeAdded": time}}});
        let old = rule("None", "then");
        for (effect, given, want) in [
            ("None", "then", "then"),
            ("NoExecute", "then", "1970-01-01T00:00:00Z"),
            ("NoExecute", "later", "later"),
        ] {
            let mut new = rule(effect, given);
            timestamp_rule(&mut new, &old, Timestamp::UNIX_EPOCH);
            assert_eq!(new, rule(effect, want));
        }
    }
}

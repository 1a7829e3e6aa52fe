//! The mandatory FlowSchemas and priority levels, `exempt` and `catch-all`, whose specs are fixed.

use coracle_api::{FieldError, FieldErrors, FieldPath, meta};
use serde_json::{Value, json};

/// Returns the fixed spec of a mandatory object; `None` for all others.
#[must_use]
pub fn fixed_flow_spec(kind: &str, name: &str) -> Option<Value> {
    let match_all = |groups: &[&str]| {
        let group = |name: &&str| json!({"kind": "Group", "group": {"name": name}});
        let subjects: Vec<Value> = groups.iter().map(group).collect();
        json!([{
            "subjects": subjects,
            "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "clusterScope": true,
                "namespaces": ["*"]}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        }])
    };
    let spec = match (kind, name) {
        ("FlowSchema", "exempt") => json!({
            "priorityLevelConfiguration": {"name": "exempt"},
            "matchingPrecedence": 1,
            "rules": match_all(&["system:masters"]),
        }),
        ("FlowSchema", "catch-all") => json!({
            "priorityLevelConfiguration": {"name": "catch-all"},
            "matchingPrecedence": 10_000,
            "distinguisherMethod": {"type": "ByUser"},
            "rules": match_all(&["system:unauthenticated", "system:authenticated"]),
        }),
        ("PriorityLevelConfiguration", "exempt") => json!({
            "type": "Exempt",
            "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0},
        }),
        ("PriorityLevelConfiguration", "catch-all") => json!({
            "type": "Limited",
            "limited": {"nominalConcurrencyShares": 5, "lendablePercent": 0, "limitResponse": {"type": "Reject"}},
        }),
        _ => return None,
    };
    Some(spec)
}

/// Rejects a mandatory object whose spec differs from the fixed one, except in `mutable_field`.
pub(super) fn validate(kind: &str, object: &Value, mutable_field: Option<&str>, errors: &mut FieldErrors) {
    let name = meta::name(object);
    let Some(mut fixed) = fixed_flow_spec(kind, name) else { return };
    let mut spec = object.get("spec").cloned().unwrap_or_default();
    let mut detail = format!("spec of '{name}' must equal the fixed value");
    if let Some(mutable_field) = mutable_field.filter(|mutable_field| fixed.get(*mutable_field).is_some()) {
        for spec in [&mut fixed, &mut spec] {
            spec.as_object_mut().map(|spec| spec.remove(mutable_field));
        }
        detail =
            format!("spec of '{name}' except the 'spec.{mutable_field}' field must equal the fixed value");
    }
    if spec != fixed {
        let shown = object.get("spec").cloned().unwrap_or_default();
        errors.push(FieldError::invalid(FieldPath::new("spec"), shown, detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catch_all_configuration_is_immutable() {
        let reported = |kind: &str, name: &str, change: fn(&mut Value)| {
            let mut spec = fixed_flow_spec(kind, name).unwrap();
            change(&mut spec);
            let mut errors = FieldErrors::new();
            validate(kind, &json!({"metadata": {"name": name}, "spec": spec}), Some("exempt"), &mut errors);
            errors.len()
        };
        for (kind, name) in [("FlowSchema", "exempt"), ("PriorityLevelConfiguration", "catch-all")] {
            assert_eq!(
                (reported(kind, name, |_| {}), reported(kind, name, |spec| spec["x"] = json!(1))),
                (0, 1),
                "{name}"
            );
        }
        let level = "PriorityLevelConfiguration";
        assert_eq!(reported(level, "exempt", |spec| spec["exempt"]["lendablePercent"] = json!(9)), 0);
        assert_eq!(reported(level, "exempt", |spec| spec["limited"] = json!({})), 1);
    }
}

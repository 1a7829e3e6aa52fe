//! The scaling behavior annotation. It uses Go's field names, which are read case-insensitively.

use serde_json::{Map, Value};

use super::{array, ordered_object};
use crate::view::{at, list};

/// Serializes `spec.behavior` for the annotation.
pub(super) fn to_annotation(behavior: &Value) -> String {
    ordered_object(&[
        ("ScaleUp", Some(rules_text(at(behavior, "scaleUp")))),
        ("ScaleDown", Some(rules_text(at(behavior, "scaleDown")))),
    ])
}

fn rules_text(rules: &Value) -> String {
    if rules.is_null() {
        return "null".to_owned();
    }
    let policies = list(rules, "policies");
    let policies = if policies.is_empty() {
        "null".to_owned()
    } else {
        array(policies.iter().map(|policy| {
            ordered_object(&[
                ("Type", Some(at(policy, "type").to_string())),
                ("Value", Some(at(policy, "value").to_string())),
                ("PeriodSeconds", Some(at(policy, "periodSeconds").to_string())),
            ])
        }))
    };
    ordered_object(&[
        ("StabilizationWindowSeconds", Some(at(rules, "stabilizationWindowSeconds").to_string())),
        ("SelectPolicy", Some(at(rules, "selectPolicy").to_string())),
        ("Policies", Some(policies)),
        ("Tolerance", Some(at(rules, "tolerance").to_string())),
    ])
}

/// Converts the parsed annotation to `spec.behavior`, dropping `null`s.
pub(super) fn from_annotation(annotation: &Value) -> Value {
    let Value::Object(members) = annotation else { return annotation.clone() };
    let mut out = Map::new();
    for (name, value) in members.iter().filter(|(_, value)| !value.is_null()) {
        let value = match value {
            Value::Object(_) => from_annotation(value),
            Value::Array(items) => items.iter().map(from_annotation).collect(),
            other => other.clone(),
        };
        out.insert(field(name), value);
    }
    Value::Object(out)
}

/// Returns the v2 spelling of a field name, ignoring case.
fn field(name: &str) -> String {
    const FIELDS: [&str; 9] = [
        "scaleUp",
        "scaleDown",
        "stabilizationWindowSeconds",
        "selectPolicy",
        "policies",
        "tolerance",
        "type",
        "value",
        "periodSeconds",
    ];
    let known = FIELDS.into_iter().find(|field| field.eq_ignore_ascii_case(name));
    known.unwrap_or(name).to_owned()
}

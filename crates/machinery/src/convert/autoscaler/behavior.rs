//! How fast to scale, as the annotation has it: under the names of Go's fields. Readers take any
//! case of them.

use serde_json::{Map, Value};

use super::{array, ordered_object};
use crate::view::{at, list};

/// Scaling rules as the annotation writes them.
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

/// The scaling rules that an annotation says; what is `null` is left out.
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

/// The name of a field in the new form, whatever its case.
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

//! JSON merge patch (RFC 7396): objects merge, `null` removes, all else replaces.
//!
//! A value that is new, or replaces a non-object, loses its `null` fields even inside lists. The RFC keeps
//! those, but kube-apiserver's library drops them.

use coracle_api::Status;
use serde_json::{Map, Value};

use super::undecodable;
use crate::decode::go_json_type;

/// Applies a merge patch.
///
/// # Errors
/// 400 if the patch is not an object.
pub fn merge(object: &Value, patch: &Value) -> Result<Value, Status> {
    match patch {
        Value::Object(patch) => {
            let mut out = object.as_object().cloned().unwrap_or_default();
            merge_objects(&mut out, patch);
            Ok(Value::Object(out))
        }
        // Go decodes `null` without error, but it is not a valid patch.
        Value::Null => Err(Status::bad_request("Invalid JSON Patch")),
        other => Err(undecodable(format!(
            "json: cannot unmarshal {} into Go value of type map[string]interface {{}}",
            go_json_type(other)
        ))),
    }
}

fn merge_objects(object: &mut Map<String, Value>, patch: &Map<String, Value>) {
    for (name, value) in patch {
        match (object.get_mut(name), value) {
            (_, Value::Null) => {
                object.remove(name);
            }
            (Some(Value::Object(found)), Value::Object(value)) => merge_objects(found, value),
            (Some(found @ Value::Object(_)), value) => *found = value.clone(),
            (_, value) => {
                object.insert(name.clone(), without_nulls(value));
            }
        }
    }
}

fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(_, value)| !value.is_null());
            Value::Object(fields.map(|(name, value)| (name.clone(), without_nulls(value))).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(without_nulls).collect()),
        other => other.clone(),
    }
}

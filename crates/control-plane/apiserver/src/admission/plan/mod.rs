//! Admission decisions: rule matching, Pod Security evaluation and quota usage. The API server enforces them.

pub mod matching;
pub mod pod_security;
pub mod quota;

use serde_json::Value;

/// The array at a JSON pointer; empty if it is missing.
fn list<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// The text at a JSON pointer; empty when it is missing.
fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

//! Parses JSON that the API server wrote. A custom resource may be nested more deeply than serde_json accepts.

use serde_json::{Error, Value};

use super::parse::{self, DuplicateObject};

/// The nesting limit of a custom resource, including its managed fields. It bounds the stack that recursive
/// operations on objects use. A deeper object is rejected.
pub const CUSTOM_DEPTH_MAX: usize = 256;
/// The nesting limit of a built-in object, including its managed fields. Components read lists of these with
/// serde_json, which accepts 127 levels. A deeper object is rejected.
pub const BUILT_IN_DEPTH_MAX: usize = 127 - ENVELOPE_DEPTH;
/// The levels that a list, a Table or a review adds around an object.
const ENVELOPE_DEPTH: usize = 8;

/// Parses a stored object, or a document that contains some.
///
/// # Errors
/// If the JSON is invalid.
pub fn stored(json: &[u8]) -> Result<Value, Error> {
    serde_json::from_slice(json).or_else(|error| stored_if_too_deep(json, error))
}

/// Parses `json` again if serde_json failed on it only because of its depth.
///
/// # Errors
/// `error`, if it has another cause.
pub fn stored_if_too_deep(json: &[u8], error: Error) -> Result<Value, Error> {
    match std::str::from_utf8(json) {
        Ok(text) if error.to_string().starts_with("recursion limit exceeded") => {
            let depth_max = CUSTOM_DEPTH_MAX + ENVELOPE_DEPTH;
            parse::document(text, DuplicateObject::Replaced, depth_max).map(|parsed| parsed.value)
        }
        _ => Err(error),
    }
}

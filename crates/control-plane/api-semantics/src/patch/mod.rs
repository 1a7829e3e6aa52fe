//! JSON Patch, JSON merge patch and strategic merge patch. Kubernetes' fourth patch type, server-side apply,
//! is in [`crate::managed`].
//!
//! None of them validates: the result is fitted to the schema, defaulted and checked as any
//! other object.

use coracle_api::Status;
use serde_json::Value;

use crate::decode::{self, Shape, SyntaxError};

mod go;
mod json;
mod merge;
mod strategic;

pub use json::{check_json, json, json_if_tests_pass};
pub use merge::merge;
pub use strategic::strategic;

/// The 400 for a patch that cannot be decoded.
pub fn undecodable(error: impl std::fmt::Display) -> Status {
    Status::bad_request(format!("error decoding patch: {error}"))
}

/// The 422 for a patch that cannot be applied. Like kube-apiserver's, it gives no reason.
fn unprocessable() -> Status {
    let message = "the server rejected our request due to an error in our request";
    Status { details: Some(Box::default()), ..Status::failure(422, "Invalid", message) }
}

/// Parses a JSON or strategic merge patch, whose size the request body limit bounds. Also returns messages
/// for its duplicate fields.
///
/// # Errors
/// The parse error.
pub fn parse(bytes: &[u8]) -> Result<(Value, Vec<String>), SyntaxError> {
    let (patch, has_duplicates) = decode::json_document(bytes)?;
    Ok((patch, if has_duplicates { decode::field_errors(bytes, Shape::Untyped) } else { Vec::new() }))
}

/// Formats a strategic merge patch for errors about its result.
pub fn format_for_error(patch: &Value) -> String {
    go::text(patch)
}

#[cfg(test)]
mod tests;

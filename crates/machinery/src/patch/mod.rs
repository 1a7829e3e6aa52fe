//! Patches: an object and a patch give an object. Three of the four kinds of Kubernetes are
//! here; the fourth, server-side apply, is in [`crate::managed`].
//!
//! None of them validates: the result is fitted to the schema, defaulted and checked as any
//! other object.

use coracle_api::Status;
use serde_json::Value;

use crate::decode::{self, Shape};

mod go;
mod json;
mod merge;
mod strategic;

pub use json::{check_json, json, json_if_tests_pass};
pub use merge::merge;
pub use strategic::strategic;

/// The refusal of a body that is no patch at all.
pub fn undecodable(error: impl std::fmt::Display) -> Status {
    Status::bad_request(format!("error decoding patch: {error}"))
}

/// The refusal of a patch that cannot be done to the object. It does not tell why, since
/// kube-apiserver does not.
fn unprocessable() -> Status {
    let message = "the server rejected our request due to an error in our request";
    Status { details: Some(Box::default()), ..Status::failure(422, "Invalid", message) }
}

/// Parses a merge patch of either kind, which is bounded by the limit of request bodies. Answers what is
/// to be told of it, too: the fields that it has twice.
///
/// # Errors
/// Why it does not parse.
pub fn parse(bytes: &[u8]) -> Result<(Value, Vec<String>), String> {
    let (patch, has_duplicates) = decode::json_document(bytes)?;
    Ok((patch, if has_duplicates { decode::field_errors(bytes, Shape::Untyped) } else { Vec::new() }))
}

/// A strategic merge patch as refusals of what it makes show it.
pub fn format_for_error(patch: &Value) -> String {
    go::text(patch)
}

#[cfg(test)]
mod tests;

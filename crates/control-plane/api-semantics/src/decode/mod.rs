//! Decoding: bytes to an object that fits its schema, as kube-apiserver's decoder does.
//!
//! A value of the wrong type is rejected. Unknown fields are pruned; they and duplicate fields are errors
//! (`Strict`), warnings (`Warn`) or ignored (`Ignore`). `null` means unset, and what Go would omit (empty
//! lists and maps, zero values of non-pointer fields) is dropped, so stored objects have one form. Quantities,
//! times and base64 are canonicalized. For the empty values that are retained, see [`take_empty_fields`].

mod kind;
mod parse;
mod repair;
mod stored;
mod strict;
mod unstructured;

use coracle_api::schema::Schema;
use coracle_api::{Status, meta};
use serde_json::{Map, Value, json};

use crate::fit;
use crate::protobuf;
use parse::{DEPTH_MAX, DuplicateObject};

pub use crate::fit::empty::{EmptyField, restore_empty_fields, take_empty_fields};
pub use crate::fit::{ValueError, normalize_numbers, prune};
pub(crate) use crate::fit::{exact_integer, go_json_type};
pub use crate::view::depth_of;
pub use kind::{HeaderError, check_header, check_patched_type, check_type};
pub use parse::SyntaxError;
pub use stored::{BUILT_IN_DEPTH_MAX, CUSTOM_DEPTH_MAX, stored, stored_if_too_deep};
pub use strict::StrictErrors;
pub(crate) use strict::{Shape, field_errors};

/// How many bytes of a body are quoted in error messages.
const EXCERPT_BYTES: usize = 30;

/// The encoding of a request body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// JSON.
    #[default]
    Json,
    /// YAML.
    Yaml,
    /// Protobuf, in its envelope.
    Protobuf,
}

/// How unknown and duplicate fields are handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// They are dropped.
    Ignore,
    /// They are dropped and reported as warnings.
    #[default]
    Warn,
    /// The request is rejected.
    Strict,
}

impl FieldValidation {
    /// Reads the query parameter `fieldValidation`.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "Warn" => Some(Self::Warn),
            "Ignore" => Some(Self::Ignore),
            "Strict" => Some(Self::Strict),
            _ => None,
        }
    }
}

/// A decoded object.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    /// The object, pruned.
    pub value: Value,
    /// Messages for the response's `Warning` headers.
    pub warnings: Vec<String>,
}

/// Request options cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    /// The body is not valid JSON.
    #[error("couldn't get version/kind; json parse error: {0}")]
    Json(SyntaxError),
    /// The body is not valid YAML.
    #[error(transparent)]
    Yaml(SyntaxError),
    /// The body is not valid protobuf.
    #[error(transparent)]
    Protobuf(#[from] protobuf::DecodeError),
    /// The options do not fit their schema.
    #[error(transparent)]
    Value(#[from] ValueError),
}

/// Decodes an object. The schema's definition names the kind in messages.
pub fn object(
    bytes: &[u8],
    format: Format,
    schema: &Schema,
    validation: FieldValidation,
) -> Result<Decoded, Status> {
    let expected = schema.short_definition();
    let parsed = match format {
        Format::Json => {
            let (duplicates, depth_max) = match schema.from_crd {
                true => (DuplicateObject::Replaced, CUSTOM_DEPTH_MAX),
                false => (DuplicateObject::Merged, DEPTH_MAX),
            };
            parse::json(bytes, duplicates, depth_max)
                .map_err(|error| unrecognized(expected, &error, bytes))?
        }
        Format::Yaml => parse::yaml(bytes).map_err(|error| unrecognized(expected, &error, bytes))?,
        Format::Protobuf => parse::Parsed { value: from_protobuf(bytes, schema)?, has_duplicates: false },
    };
    let mut value = require_object(parsed.value).map_err(|error| unrecognized(expected, &error, bytes))?;
    if !schema.from_crd {
        check_header(&value).map_err(|error| {
            let of = must_be(expected);
            Status::bad_request(format!(
                "the object provided is unrecognized{of}: {error} ({})",
                excerpt(bytes)
            ))
        })?;
    }
    let reject = |value: &Value, error: &str| cannot_handle(value, schema, error);
    let unknown =
        fit::check_and_prune(&mut value, schema).map_err(|error| reject(&value, &error.to_string()))?;
    drop_nulls(&mut value, schema);
    if format == Format::Yaml && schema.from_crd {
        // Kubernetes converts YAML to JSON first, in which `2.0` becomes `2`.
        normalize_numbers(&mut value);
    }
    if validation == FieldValidation::Ignore {
        return Ok(Decoded { value, warnings: Vec::new() });
    }
    let errors = StrictErrors::for_object(bytes, format, schema, parsed.has_duplicates, unknown);
    if validation == FieldValidation::Strict && !errors.is_empty() {
        return Err(reject(&value, &format!("strict decoding error: {errors}")));
    }
    Ok(Decoded { value, warnings: errors.into_warnings() })
}

/// Decodes request options such as `DeleteOptions`. Unknown fields are ignored.
///
/// # Errors
/// The parse or type error, worded as by Go's decoder.
pub fn options(bytes: &[u8], format: Format, schema: &Schema) -> Result<Value, OptionsError> {
    let parsed = match format {
        Format::Json => {
            let parsed = parse::json(bytes, DuplicateObject::Merged, DEPTH_MAX);
            parsed.map_err(OptionsError::Json)?.value
        }
        Format::Yaml => parse::yaml(bytes).map_err(OptionsError::Yaml)?.value,
        Format::Protobuf => {
            let envelope = protobuf::decode_envelope(bytes)?;
            protobuf::decode_object(&envelope, schema)?
        }
    };
    let mut value = require_object(parsed)?;
    fit::check_and_prune(&mut value, schema)?;
    Ok(value)
}

/// Requires a parsed body to be an object; `null` counts as an empty one.
fn require_object(parsed: Value) -> Result<Value, ValueError> {
    match parsed {
        Value::Null => Ok(Value::Object(Map::new())),
        value @ Value::Object(_) => Ok(value),
        other => Err(ValueError::NotObject { found: fit::go_json_type(&other) }),
    }
}

/// Checks and prunes an already parsed object, such as a patch result. Returns warnings about the unknown
/// fields that were removed.
///
/// # Errors
/// The type error, worded as by Go's decoder.
pub fn check_patched(value: &mut Value, schema: &Schema) -> Result<Vec<String>, ValueError> {
    if !value.is_object() {
        return Err(ValueError::NotObject { found: go_json_type(value) });
    }
    fit::check_and_prune(value, schema)
}

/// Like [`check_patched`], for the result of a strategic merge patch or an apply. Go converts these from
/// unstructured values, not from JSON, and is more lenient about numbers.
///
/// # Errors
/// The type error, worded as by Go's unstructured converter.
pub fn check_merged(value: &mut Value, schema: &Schema) -> Result<Vec<String>, ValueError> {
    unstructured::coerce(value, schema)?;
    check_patched(value, schema)
}

/// Like [`check_merged`], for the result of a strategic merge patch on `before`, which matches its schema.
/// Unchanged top-level fields are skipped: for a status patch that is the spec, often the larger part.
///
/// # Errors
/// See [`check_merged`].
pub fn check_merged_changes(
    value: &mut Value,
    before: &Value,
    schema: &Schema,
) -> Result<Vec<String>, ValueError> {
    let Value::Object(members) = value else { return check_merged(value, schema) };
    let is_same = |(name, member): &(String, Value)| !member.is_null() && before.get(name) == Some(member);
    let (same, changed): (Map<String, Value>, Map<String, Value>) =
        std::mem::take(members).into_iter().partition(is_same);
    *members = changed;
    let warnings = check_merged(value, schema)?;
    if let Some(members) = value.as_object_mut() {
        members.extend(same);
    }
    Ok(warnings)
}

/// Removes `null`s from the non-nullable fields of a custom resource, unless a default replaces them. Used
/// for request bodies and patch results, but not for server-side apply.
pub fn drop_nulls(value: &mut Value, schema: &Schema) {
    if schema.from_crd {
        fit::drop_nulls(value, schema);
    }
}

/// Whether an already parsed value matches a schema. Prunes it like a request body.
pub(crate) fn matches_schema(value: &mut Value, schema: &Schema) -> bool {
    fit::check_and_prune(value, schema).is_ok()
}

/// Parses JSON without a schema. Duplicate fields: the last counts.
pub fn json(bytes: &[u8]) -> Result<Value, Status> {
    parse::json(bytes, DuplicateObject::Replaced, DEPTH_MAX)
        .map(|p| p.value)
        .map_err(|error| Status::bad_request(error.to_string()))
}

/// Like [`json`], but also returns whether there are duplicate fields; [`field_errors`] lists them.
pub(crate) fn json_document(bytes: &[u8]) -> Result<(Value, bool), SyntaxError> {
    parse::json(bytes, DuplicateObject::Replaced, DEPTH_MAX)
        .map(|parsed| (parsed.value, parsed.has_duplicates))
}

/// Parses one YAML document without a schema.
pub fn yaml(bytes: &[u8]) -> Result<Value, Status> {
    parse::yaml(bytes).map(|p| p.value).map_err(|error| Status::bad_request(error.to_string()))
}

/// Parses one YAML (or JSON) document without a schema, and also returns its strict decoding errors.
///
/// # Errors
/// The parse error, worded as by Go's YAML library where possible.
pub fn yaml_document(bytes: &[u8]) -> Result<(Value, StrictErrors), SyntaxError> {
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return Ok((Value::Null, StrictErrors::default()));
    }
    let parsed = parse::yaml(bytes)?;
    Ok((parsed.value, StrictErrors::for_yaml(bytes, parsed.has_duplicates)))
}

/// Decodes a protobuf body. Unknown fields are ignored, as in Kubernetes.
fn from_protobuf(bytes: &[u8], schema: &Schema) -> Result<Value, Status> {
    let envelope = protobuf::decode_envelope(bytes).map_err(|error| {
        let of = must_be(schema.short_definition());
        Status::bad_request(format!(
            "the object provided is unrecognized{of}: {error} ({})",
            hex_excerpt(bytes)
        ))
    })?;
    protobuf::decode_object(&envelope, schema).map_err(|error| {
        let types = json!({"apiVersion": envelope.api_version, "kind": envelope.kind});
        cannot_handle(&types, schema, &error.to_string())
    })
}

fn must_be(expected: &str) -> String {
    if expected.is_empty() { String::new() } else { format!(" (must be of type {expected})") }
}

/// The start of a binary body, for messages.
fn hex_excerpt(bytes: &[u8]) -> String {
    if bytes.is_empty() {
        return "<empty>".to_owned();
    }
    let start: String = bytes.iter().take(EXCERPT_BYTES).map(|byte| format!("{byte:02x}")).collect();
    if bytes.len() > EXCERPT_BYTES { format!("{start} ...") } else { start }
}

/// The start of a body, for messages.
fn excerpt(bytes: &[u8]) -> String {
    if bytes.is_empty() {
        return "<empty>".to_owned();
    }
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(EXCERPT_BYTES)]);
    if bytes.len() > EXCERPT_BYTES { format!("{start} ...") } else { start.into_owned() }
}

fn unrecognized(expected: &str, error: &dyn std::fmt::Display, bytes: &[u8]) -> Status {
    let of = must_be(expected);
    Status::bad_request(format!(
        "the object provided is unrecognized{of}: couldn't get version/kind; json parse error: {error} ({})",
        excerpt(bytes)
    ))
}

pub(crate) fn cannot_handle(value: &Value, schema: &Schema, error: &str) -> Status {
    let mut parts = schema.definition.rsplit('.');
    let expected = parts.next().unwrap_or_default();
    let version = parts.next().unwrap_or_default();
    let kind = match meta::kind(value) {
        "" => expected,
        kind => kind,
    };
    let version = match meta::api_version(value).rsplit('/').next() {
        None | Some("") => version,
        Some(version) => version,
    };
    let expected = if expected.is_empty() { kind } else { expected };
    Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {expected}: {error}"))
}

#[cfg(test)]
mod tests;

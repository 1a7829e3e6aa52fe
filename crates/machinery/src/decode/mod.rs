//! Decoding: bytes to an object that fits its schema, as kube-apiserver's decoder does.
//!
//! A value of the wrong type is refused. Unknown fields are removed and, with duplicates,
//! refused (`Strict`), told as warnings (`Warn`) or passed over (`Ignore`). `null` means "not
//! given", and what Go would not write (empty lists and maps, zero values of plain fields) is
//! left out, so that stored objects have one form. Quantities become canonical and times are
//! checked.

mod kind;
mod parse;
mod restore;
mod strict;

use coracle_api::schema::Schema;
use coracle_api::{Status, meta};
use serde_json::{Map, Value, json};

use crate::fit;
use crate::protobuf;
use parse::DuplicateObject;

pub(crate) use crate::fit::{exact_integer, go_name};
pub use crate::fit::{normalize_numbers, prune};
pub use kind::{check_patched_type, check_type};
pub use strict::StrictErrors;
pub(crate) use strict::{Shape, field_errors};

/// Bytes of a body that messages show.
const EXCERPT_BYTES: usize = 30;

/// The form of a request body.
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

/// What becomes of unknown and duplicate fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// They are dropped.
    Ignore,
    /// They are dropped, and told as warnings.
    #[default]
    Warn,
    /// The request is refused.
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
    /// What the client should be told in `Warning` headers.
    pub warnings: Vec<String>,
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
            let duplicates =
                if schema.from_crd { DuplicateObject::Replaced } else { DuplicateObject::Merged };
            parse::json(bytes, duplicates).map_err(|error| unrecognized(expected, &error, bytes))?
        }
        Format::Yaml => parse::yaml(bytes).map_err(|error| unrecognized(expected, &error, bytes))?,
        Format::Protobuf => parse::Parsed { value: from_protobuf(bytes, schema)?, has_duplicates: false },
    };
    let mut value = require_object(parsed.value).map_err(|error| unrecognized(expected, &error, bytes))?;
    let refuse = |value: &Value, error: &str| cannot_handle(value, schema, error);
    let unknown = fit::fit(&mut value, schema).map_err(|error| refuse(&value, &error))?;
    drop_nulls(&mut value, schema);
    if validation == FieldValidation::Ignore {
        return Ok(Decoded { value, warnings: Vec::new() });
    }
    let errors = StrictErrors::for_object(bytes, format, schema, parsed.has_duplicates, unknown);
    if validation == FieldValidation::Strict && !errors.is_empty() {
        return Err(refuse(&value, &format!("strict decoding error: {errors}")));
    }
    Ok(Decoded { value, warnings: errors.into_warnings() })
}

/// Decodes what goes with a request and is no object of the API, such as the options of a deletion.
/// Unknown fields are passed over.
///
/// # Errors
/// What does not parse or fit, in the words of Go's decoder alone.
pub fn options(bytes: &[u8], format: Format, schema: &Schema) -> Result<Value, String> {
    let parsed = match format {
        Format::Json => {
            let parsed = parse::json(bytes, DuplicateObject::Merged);
            parsed.map_err(|error| format!("couldn't get version/kind; json parse error: {error}"))?.value
        }
        Format::Yaml => parse::yaml(bytes)?.value,
        Format::Protobuf => {
            let envelope = protobuf::decode_envelope(bytes).map_err(|error| error.to_string())?;
            protobuf::decode_object(&envelope, schema).map_err(|error| error.to_string())?
        }
    };
    let mut value = require_object(parsed)?;
    fit::fit(&mut value, schema)?;
    Ok(value)
}

/// What a body that is no object stands for, if it stands for one.
fn require_object(parsed: Value) -> Result<Value, String> {
    match parsed {
        Value::Null => Ok(Value::Object(Map::new())),
        value @ Value::Object(_) => Ok(value),
        other => Err(format!("json: cannot unmarshal {} into Go value", fit::go_name(&other))),
    }
}

/// Fits an object that did not come as a body to its schema. Answers what is to be told of it: the
/// unknown fields that were removed.
///
/// # Errors
/// Why it does not fit, in the words of Go's decoder.
pub fn patched(value: &mut Value, schema: &Schema) -> Result<Vec<String>, String> {
    if !value.is_object() {
        return Err(format!("json: cannot unmarshal {} into Go value", go_name(value)));
    }
    fit::fit(value, schema)
}

/// As [`patched`], for what strategic merge patches and applications make. Go has that as values, not
/// as JSON, and takes numbers less seriously in it.
///
/// # Errors
/// Why it does not fit, in the words of Go's converter.
pub fn merged(value: &mut Value, schema: &Schema) -> Result<Vec<String>, String> {
    restore::coerce(value, schema)?;
    patched(value, schema)
}

/// As [`merged`], for what a strategic merge patch has made of `before`, an object that fits its schema. Members with
/// a value that they had are not looked at: where the status is patched that is the spec, often the larger part.
///
/// # Errors
/// As of [`merged`].
pub fn merged_into(value: &mut Value, before: &Value, schema: &Schema) -> Result<Vec<String>, String> {
    let Value::Object(members) = value else { return merged(value, schema) };
    let is_same = |(name, member): &(String, Value)| !member.is_null() && before.get(name) == Some(member);
    let (same, changed): (Map<String, Value>, Map<String, Value>) =
        std::mem::take(members).into_iter().partition(is_same);
    *members = changed;
    let warnings = merged(value, schema)?;
    if let Some(members) = value.as_object_mut() {
        members.extend(same);
    }
    Ok(warnings)
}

/// Removes what is `null` in a custom resource where its schema allows no such value, unless there is a
/// default to take its place: part of reading a body or what a patch has made, but not of an application.
pub fn drop_nulls(value: &mut Value, schema: &Schema) {
    if schema.from_crd {
        fit::drop_nulls(value, schema);
    }
}

/// Whether a value that did not come as a body fits a schema; it is pruned like one.
pub(crate) fn fits(value: &mut Value, schema: &Schema) -> bool {
    fit::fit(value, schema).is_ok()
}

/// Parses JSON without a schema. Duplicate fields: the last counts.
pub fn json(bytes: &[u8]) -> Result<Value, Status> {
    parse::json(bytes, DuplicateObject::Replaced).map(|p| p.value).map_err(Status::bad_request)
}

/// As [`json`]; answers whether there are fields more than once, too: [`field_errors`] tells which.
pub(crate) fn json_document(bytes: &[u8]) -> Result<(Value, bool), String> {
    parse::json(bytes, DuplicateObject::Replaced).map(|parsed| (parsed.value, parsed.has_duplicates))
}

/// Parses one YAML document without a schema.
pub fn yaml(bytes: &[u8]) -> Result<Value, Status> {
    parse::yaml(bytes).map(|p| p.value).map_err(Status::bad_request)
}

/// Parses one YAML document (JSON is YAML) without a schema; answers what strict decoding has against it, too.
///
/// # Errors
/// Why it does not parse, in the words of Go's YAML library where that is possible.
pub fn yaml_document(bytes: &[u8]) -> Result<(Value, StrictErrors), String> {
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return Ok((Value::Null, StrictErrors::default()));
    }
    let parsed = parse::yaml(bytes)?;
    Ok((parsed.value, StrictErrors::for_yaml(bytes, parsed.has_duplicates)))
}

/// The value of a protobuf body. Its unknown fields are passed over, as by Kubernetes.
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

/// The start of a body that is no text, for messages.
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

fn unrecognized(expected: &str, error: &str, bytes: &[u8]) -> Status {
    let of = must_be(expected);
    Status::bad_request(format!(
        "the object provided is unrecognized{of}: couldn't get version/kind; json parse error: {error} ({})",
        excerpt(bytes)
    ))
}

fn cannot_handle(value: &Value, schema: &Schema, error: &str) -> Status {
    let mut parts = schema.definition.rsplit('.');
    let (expected, version) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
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

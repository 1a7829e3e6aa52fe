//! Objects as protobuf (`application/vnd.kubernetes.protobuf`), transcoded from and to JSON values.
//!
//! The table of field numbers is [`coracle_api::protobuf`]. A body is the four bytes `k8s\0` and a
//! `runtime.Unknown`: the object's apiVersion and kind, and its message as bytes. A decoded value is then
//! processed like a JSON body ([`crate::decode`]), which also drops the zero values that Go's encoder writes
//! for non-pointer fields. Custom resources have no protobuf form.
//!
//! Decoding limits the depth and the number of values. Encoding is deterministic: fields by number, map keys
//! sorted.
//!
//! | concern | module |
//! |---|---|
//! | varints, tags, lengths | `wire` |
//! | envelopes, lists and watch events | `envelope` |
//! | message to value | `decode` |
//! | value to message | `encode` |
//! | OpenAPI documents | [`gnostic`] |
//! | types that are text or a number in JSON and a message here | `scalar` |

mod decode;
mod encode;
mod envelope;
pub mod gnostic;
mod scalar;
mod wire;

use coracle_api::protobuf::{self, Message};
use coracle_api::schema::Schema;
use serde_json::{Map, Value};

pub use envelope::{Envelope, ListEncoder, decode_envelope, encode_object, watch_event};

/// The media type of objects as protobuf.
pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

/// Maximum number of values (fields, items, entries) in a body; more is a 400. That many fit in a 3 MiB JSON
/// body, so protobuf cannot produce a larger object than JSON.
const VALUES_MAX: usize = 3 * 1024 * 1024 / 2;
/// How deep the value of a body may nest, as for JSON; beyond it: 400.
const DEPTH_MAX: usize = 128;

/// An error decoding protobuf. Messages that clients see match those of Kubernetes' decoder.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input is empty.
    #[error("empty data")]
    Empty,
    /// There is nothing after the prefix.
    #[error("empty body")]
    EmptyBody,
    /// The prefix is missing.
    #[error("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")]
    NoPrefix,
    /// The bytes end within a field.
    #[error("unexpected EOF")]
    Truncated,
    /// A varint is longer than 64 bits.
    #[error("proto: integer overflow")]
    Overflow,
    /// A length is negative as a signed number.
    #[error("proto: negative length found during unmarshaling")]
    NegativeLength,
    /// A wire type that does not exist.
    #[error("proto: illegal wireType {0}")]
    IllegalWireType(u8),
    /// An invalid field number.
    #[error("proto: {message}: illegal tag {number} (wire type {wire_type})")]
    IllegalTag {
        /// The message.
        message: &'static str,
        /// The number.
        number: i32,
        /// The wire type.
        wire_type: u8,
    },
    /// An end-group tag without a start.
    #[error("proto: {0}: wiretype end group for non-group")]
    EndGroup(&'static str),
    /// A field has the wrong wire type.
    #[error("proto: wrong wireType = {wire_type} for field {field}")]
    WrongWireType {
        /// The wire type.
        wire_type: u8,
        /// The field, as Go names it.
        field: String,
    },
    /// A time outside the range of RFC 3339.
    #[error("time is out of range: {0} seconds")]
    Time(i64),
    /// A raw JSON field holds invalid JSON.
    #[error("json: {0}")]
    Json(String),
    /// The object nests too deeply.
    #[error("nested too deeply, at most {} levels are accepted", DEPTH_MAX)]
    Depth,
    /// The object has too many values.
    #[error("too many values, at most {} are accepted", VALUES_MAX)]
    Values,
    /// The kind has no protobuf form.
    #[error(
        "object *unstructured.Unstructured does not implement the protobuf marshalling interface and cannot be encoded to a protobuf message"
    )]
    NoMessage,
}

/// Why a value cannot be written as protobuf.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The kind has no protobuf form.
    #[error("{kind:?} in version {api_version:?} does not support protobuf encoding")]
    NoMessage {
        /// The value's `apiVersion`.
        api_version: String,
        /// The value's `kind`.
        kind: String,
    },
    /// A value does not match its field's type.
    #[error("failed to encode {message}.{field} as protobuf")]
    Value {
        /// The message.
        message: &'static str,
        /// The field.
        field: &'static str,
    },
}

/// Decodes the object in an envelope. `schema` is the kind served at the request path. Another kind is
/// decoded by its own message; if it has none, only its type is returned, so that the caller can report the
/// mismatch.
///
/// # Errors
/// If the message is malformed, or the served kind has no protobuf form.
pub fn decode_object(envelope: &Envelope<'_>, schema: &Schema) -> Result<Value, DecodeError> {
    let mut map = Map::new();
    let expected = protobuf::message(&schema.definition).ok_or(DecodeError::NoMessage)?;
    if let Some(message) = message_of(envelope, schema, expected) {
        map = decode::message(envelope.raw, message)?;
    }
    for (key, text) in [("apiVersion", &envelope.api_version), ("kind", &envelope.kind)] {
        if !text.is_empty() {
            map.insert(key.to_owned(), Value::String(text.clone()));
        }
    }
    Ok(Value::Object(map))
}

fn message_of(
    envelope: &Envelope<'_>,
    schema: &Schema,
    expected: &'static Message,
) -> Option<&'static Message> {
    let same_kind = envelope.kind.is_empty() || envelope.kind == schema.short_definition();
    // Options carry the version of the resource that they apply to, and old clients send the identical
    // policy/v1beta1 Eviction.
    let is_any_version = expected.name.starts_with("meta.v1.") || expected.name == "policy.v1.Eviction";
    if same_kind && (envelope.api_version.is_empty() || is_any_version) {
        return Some(expected);
    }
    let kind = if envelope.kind.is_empty() { schema.short_definition() } else { &envelope.kind };
    protobuf::for_kind(&envelope.api_version, kind)
}

#[cfg(test)]
mod tests;

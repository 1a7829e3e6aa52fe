//! Protobuf framing: the magic prefix and `runtime.Unknown` envelope, streamed lists, and watch frames.

use coracle_api::meta;
use coracle_api::protobuf::{self, Field, Message, Shape};
use serde_json::Value;

use super::wire::{Reader, Wire, put_bytes, put_nested, put_tag_and_length, varint_len};
use super::{DecodeError, EncodeError, decode, encode};

/// The prefix of every protobuf body.
pub(super) const MAGIC: &[u8] = b"k8s\0";
/// The end of `Unknown`: an empty content encoding and content type. Go writes both.
const TAIL: &[u8] = &[0x1a, 0, 0x22, 0];

/// The content of a `runtime.Unknown`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// The object's `apiVersion`; empty if absent.
    pub api_version: String,
    /// The object's `kind`; empty if absent.
    pub kind: String,
    /// The object's message.
    pub raw: &'a [u8],
}

/// Decodes the envelope of a protobuf body.
///
/// # Errors
/// If the prefix is missing or the rest is not an `Unknown`.
pub fn decode_envelope(bytes: &[u8]) -> Result<Envelope<'_>, DecodeError> {
    if bytes.is_empty() {
        return Err(DecodeError::Empty);
    }
    let body = bytes.strip_prefix(MAGIC).ok_or(DecodeError::NoPrefix)?;
    if body.is_empty() {
        return Err(DecodeError::EmptyBody);
    }
    let mut envelope = Envelope { api_version: String::new(), kind: String::new(), raw: &[] };
    let mut reader = Reader::new(body, "Unknown");
    while let Some((number, wire)) = reader.next()? {
        match (number, wire) {
            (1, Wire::Bytes(bytes)) => type_meta(bytes, &mut envelope)?,
            (2, Wire::Bytes(bytes)) => envelope.raw = bytes,
            (1, _) => return Err(decode::wrong_wire_type("typeMeta", wire)),
            (2, _) => return Err(decode::wrong_wire_type("raw", wire)),
            // Content encoding and content type are unused.
            _ => {}
        }
    }
    Ok(envelope)
}

fn type_meta(bytes: &[u8], envelope: &mut Envelope<'_>) -> Result<(), DecodeError> {
    let mut reader = Reader::new(bytes, "TypeMeta");
    while let Some((number, wire)) = reader.next()? {
        match (number, wire) {
            (1, Wire::Bytes(bytes)) => envelope.api_version = decode::text(bytes),
            (2, Wire::Bytes(bytes)) => envelope.kind = decode::text(bytes),
            (1, _) => return Err(decode::wrong_wire_type("apiVersion", wire)),
            (2, _) => return Err(decode::wrong_wire_type("kind", wire)),
            _ => {}
        }
    }
    Ok(())
}

/// Encodes an object in its envelope, choosing the message by `apiVersion` and `kind`.
///
/// # Errors
/// If the kind has no protobuf form, or a value does not match its field's type.
pub fn encode_object(object: &Value) -> Result<Vec<u8>, EncodeError> {
    let api_version = meta::api_version(object);
    let kind = meta::kind(object);
    let message = protobuf::for_kind(api_version, kind);
    let (Some(message), Value::Object(map)) = (message, object) else {
        return Err(no_message(api_version, kind));
    };
    let mut out = head(api_version, kind);
    put_nested(&mut out, 2, |out| encode::message(out, message, map))?;
    out.extend_from_slice(TAIL);
    Ok(out)
}

fn no_message(api_version: &str, kind: &str) -> EncodeError {
    EncodeError::NoMessage { api_version: api_version.to_owned(), kind: kind.to_owned() }
}

/// Encodes the prefix and the `TypeMeta`.
fn head(api_version: &str, kind: &str) -> Vec<u8> {
    let mut types = Vec::with_capacity(api_version.len() + kind.len() + 4);
    put_bytes(&mut types, 1, api_version.as_bytes());
    put_bytes(&mut types, 2, kind.as_bytes());
    let mut out = Vec::with_capacity(types.len() + 256);
    out.extend_from_slice(MAGIC);
    put_bytes(&mut out, 1, &types);
    out
}

/// Encodes a list item by item, so it need not be held as one value. Encode the items first, then the head,
/// which includes their total length.
#[derive(Debug)]
pub struct ListEncoder<'a> {
    api_version: &'a str,
    kind: &'a str,
    metadata: &'static Field,
    items: &'static Field,
    item: &'static Message,
}

impl<'a> ListEncoder<'a> {
    /// Returns the encoder for a list kind, such as `PodList`.
    ///
    /// # Errors
    /// When there is no such list with a protobuf form.
    pub fn for_kind(api_version: &'a str, kind: &'a str) -> Result<Self, EncodeError> {
        let find = || {
            let message = protobuf::for_kind(api_version, kind)?;
            let metadata = message.fields.iter().find(|field| field.name == "metadata")?;
            let items = message.fields.iter().find(|field| field.name == "items")?;
            let item = items.ty.message().filter(|_| items.shape == Shape::List)?;
            Some(Self { api_version, kind, metadata, items, item })
        };
        find().ok_or_else(|| no_message(api_version, kind))
    }

    /// Appends one item.
    ///
    /// # Errors
    /// If a value does not match its field's type.
    pub fn item(&self, item: &Value, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        let Value::Object(map) = item else { return Err(no_message(self.api_version, self.kind)) };
        put_nested(out, self.items.number, |out| encode::message(out, self.item, map))
    }

    /// Appends one item that [`encode_object`] has already encoded.
    ///
    /// # Errors
    /// If `object` is not an envelope.
    pub fn encoded_item(&self, object: &[u8], out: &mut Vec<u8>) -> Result<(), DecodeError> {
        put_bytes(out, self.items.number, decode_envelope(object)?.raw);
        Ok(())
    }

    /// Encodes the envelope header and list metadata, which precede the items. `items_bytes` is the total
    /// size of the encoded items.
    ///
    /// # Errors
    /// If the list's metadata cannot be encoded.
    pub fn head(&self, metadata: &Value, items_bytes: usize) -> Result<Vec<u8>, EncodeError> {
        let mut first = Vec::new();
        if let (Some(message), Value::Object(map)) = (self.metadata.ty.message(), metadata) {
            put_nested(&mut first, self.metadata.number, |out| encode::message(out, message, map))?;
        }
        let mut out = head(self.api_version, self.kind);
        put_tag_and_length(&mut out, 2, first.len() + items_bytes);
        out.extend_from_slice(&first);
        Ok(out)
    }

    /// Returns the bytes that follow the items.
    pub fn tail(&self) -> &'static [u8] {
        TAIL
    }
}

/// Encodes a watch frame: a four-byte big-endian length, then a `WatchEvent` of type `kind` that holds an
/// enveloped object.
pub fn watch_event(kind: &str, object: &[u8]) -> Vec<u8> {
    let raw = 1 + varint_len(object.len() as u64) + object.len();
    let mut out = Vec::with_capacity(raw + kind.len() + 16);
    out.extend_from_slice(&[0; 4]);
    put_bytes(&mut out, 1, kind.as_bytes());
    put_tag_and_length(&mut out, 2, raw);
    put_bytes(&mut out, 1, object);
    // Objects are bounded far below four gigabytes.
    let length = u32::try_from(out.len() - 4).unwrap_or(u32::MAX);
    out[..4].copy_from_slice(&length.to_be_bytes());
    out
}

//! What is around a message: the prefix and `runtime.Unknown` of objects, lists written item by
//! item, and the frames of watches.

use coracle_api::meta;
use coracle_api::protobuf::{self, Field, Message, Shape};
use serde_json::Value;

use super::wire::{Reader, Wire, put_bytes, put_head, put_nested, varint_len};
use super::{DecodeError, EncodeError, decode, encode};

/// What a body begins with.
pub(super) const MAGIC: &[u8] = b"k8s\0";
/// What `Unknown` ends with: no content encoding, no content type. Go writes both.
const TAIL: &[u8] = &[0x1a, 0, 0x22, 0];

/// The content of a `runtime.Unknown`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// The object's `apiVersion`; empty when not said.
    pub api_version: String,
    /// The object's `kind`; empty when not said.
    pub kind: String,
    /// The object's message.
    pub raw: &'a [u8],
}

/// Opens an envelope.
///
/// # Errors
/// When the prefix is missing or what follows is no `Unknown`.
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
            // Content encoding and type: nobody uses them.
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

/// Puts an object into its envelope, by its `apiVersion` and `kind`.
///
/// # Errors
/// When the kind has no protobuf form, or a value is not what its field holds.
pub fn encode_object(object: &Value) -> Result<Vec<u8>, EncodeError> {
    let (api_version, kind) = (meta::api_version(object), meta::kind(object));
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

/// The prefix and the type.
fn head(api_version: &str, kind: &str) -> Vec<u8> {
    let mut types = Vec::with_capacity(api_version.len() + kind.len() + 4);
    put_bytes(&mut types, 1, api_version.as_bytes());
    put_bytes(&mut types, 2, kind.as_bytes());
    let mut out = Vec::with_capacity(types.len() + 256);
    out.extend_from_slice(MAGIC);
    put_bytes(&mut out, 1, &types);
    out
}

/// A list that is written item by item, so that it need not be held as a value: first the items,
/// then what comes before them, which says how long all of them are.
#[derive(Debug)]
pub struct ListEncoder<'a> {
    api_version: &'a str,
    kind: &'a str,
    metadata: &'static Field,
    items: &'static Field,
    item: &'static Message,
}

impl<'a> ListEncoder<'a> {
    /// The list of a kind, such as `PodList`.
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
    /// When a value is not what its field holds.
    pub fn item(&self, item: &Value, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        let Value::Object(map) = item else { return Err(no_message(self.api_version, self.kind)) };
        put_nested(out, self.items.number, |out| encode::message(out, self.item, map))
    }

    /// What comes before `items_bytes` bytes of items.
    ///
    /// # Errors
    /// When the list's metadata is not what it must be.
    pub fn head(&self, metadata: &Value, items_bytes: usize) -> Result<Vec<u8>, EncodeError> {
        let mut first = Vec::new();
        if let (Some(message), Value::Object(map)) = (self.metadata.ty.message(), metadata) {
            put_nested(&mut first, self.metadata.number, |out| encode::message(out, message, map))?;
        }
        let mut out = head(self.api_version, self.kind);
        put_head(&mut out, 2, first.len() + items_bytes);
        out.extend_from_slice(&first);
        Ok(out)
    }

    /// What comes after the items.
    pub fn tail(&self) -> &'static [u8] {
        TAIL
    }
}

/// A frame of a watch: four bytes of length, the highest first, and a `WatchEvent` of type `kind`
/// that holds an object in its envelope.
pub fn watch_event(kind: &str, object: &[u8]) -> Vec<u8> {
    let raw = 1 + varint_len(object.len() as u64) + object.len();
    let mut out = Vec::with_capacity(raw + kind.len() + 16);
    out.extend_from_slice(&[0; 4]);
    put_bytes(&mut out, 1, kind.as_bytes());
    put_head(&mut out, 2, raw);
    put_bytes(&mut out, 1, object);
    // Objects are bounded far below four gigabytes.
    let length = u32::try_from(out.len() - 4).unwrap_or(u32::MAX);
    out[..4].copy_from_slice(&length.to_be_bytes());
    out
}

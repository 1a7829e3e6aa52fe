//! The storage format of an object.
//!
//! | bytes | content |
//! |---|---|
//! | 0 | format: 1 |
//! | 1–4 | schema version of the kind when it was written, big endian |
//! | 5–8 | id of the key that the rest is encrypted with; 0: not encrypted |
//! | 9–12 | offset in the JSON of the first byte inside `metadata`, big endian |
//! | 13– | JSON, without `metadata.resourceVersion`; encrypted as a whole by [`super::encryption`] |
//!
//! The JSON begins `{"kind":…,"apiVersion":…,"metadata":{`, so that readers can splice in the resourceVersion
//! (the store's revision, unknown at write time) or another apiVersion without parsing.

use bytes::{BufMut, Bytes, BytesMut};
use coracle_api_semantics::decode;
use serde_json::Value;

use crate::storage::Keyring;
use crate::storage::encryption::WriteKey;

/// The only format so far.
const FORMAT_JSON: u8 = 1;
/// Bytes before the JSON.
const HEADER_BYTES: usize = 13;

/// Why a stored value could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// Shorter than a header, or its offset points outside.
    #[error("the stored value is truncated")]
    Truncated,
    /// Written by a later version.
    #[error("stored value has unsupported format version {0}")]
    Format(u8),
    /// The encryption key is unknown, or authentication failed.
    #[error("failed to decrypt stored value: key {0} is not loaded or the value is corrupt")]
    Key(u32),
    /// The KMS provider has not supplied a key yet.
    #[error("no encryption key is available yet")]
    NoKey,
    /// The JSON does not parse.
    #[error("stored value is not a valid JSON object: {0}")]
    Json(String),
    /// The key is not valid UTF-8.
    #[error("invalid storage key: expected UTF-8")]
    StorageKey,
}

/// An object as bytes, without resourceVersion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stored {
    /// Schema version of the kind at writing.
    pub(crate) schema_version: u32,
    /// The offset in `json` just after the opening brace of `metadata`.
    pub(crate) splice_at: usize,
    /// The object.
    pub(crate) json: Bytes,
}

impl Stored {
    /// Serializes an object in canonical order, without its resourceVersion.
    pub(crate) fn from_value(value: &Value, schema_version: u32) -> Self {
        let mut out = Vec::with_capacity(1024);
        let splice_at = write_object(value, &mut out);
        Self { schema_version, splice_at, json: Bytes::from(out) }
    }

    /// Encodes the value to store at `storage_key`, encrypted if there is a write key.
    ///
    /// # Errors
    /// [`EnvelopeError::Key`] if the value is too long to encrypt, or [`EnvelopeError::NoKey`].
    pub(crate) fn encode(&self, keys: Option<&Keyring>, storage_key: &[u8]) -> Result<Bytes, EnvelopeError> {
        let writer = keys.map_or(Ok(None), Keyring::write_key)?;
        let mut header = BytesMut::with_capacity(HEADER_BYTES);
        header.put_u8(FORMAT_JSON);
        header.put_u32(self.schema_version);
        header.put_u32(writer.as_ref().map_or(0, WriteKey::id));
        header.put_u32(u32::try_from(self.splice_at).unwrap_or(u32::MAX));
        let body = match writer {
            None => self.json.clone(),
            Some(writer) => {
                writer.seal(&self.json, &header, storage_key).ok_or(EnvelopeError::Key(writer.id()))?
            }
        };
        // The store retains the value, so it has no spare capacity.
        Ok([&header[..], &body[..]].concat().into())
    }

    /// The ID of the key that a stored value is encrypted with; 0 for none.
    pub(crate) fn key_id(value: &[u8]) -> u32 {
        value.get(5..9).and_then(|id| id.try_into().ok()).map_or(0, u32::from_be_bytes)
    }

    /// Decodes the value stored at `storage_key`, without copying unless it is encrypted.
    ///
    /// # Errors
    /// [`EnvelopeError`] when it was not written by [`Stored::encode`] of this version.
    pub(crate) fn decode(
        value: &Bytes,
        keys: Option<&Keyring>,
        storage_key: &[u8],
    ) -> Result<Self, EnvelopeError> {
        let header = value.get(..HEADER_BYTES).ok_or(EnvelopeError::Truncated)?;
        if header[0] != FORMAT_JSON {
            return Err(EnvelopeError::Format(header[0]));
        }
        let number =
            |at: usize| u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let splice_at = number(9) as usize;
        let json = match number(5) {
            0 => value.slice(HEADER_BYTES..),
            id => {
                let opened = keys.and_then(|keys| keys.open(id, &value[HEADER_BYTES..], header, storage_key));
                opened.ok_or(EnvelopeError::Key(id))?
            }
        };
        if splice_at == 0 || json.get(splice_at - 1) != Some(&b'{') {
            return Err(EnvelopeError::Truncated);
        }
        Ok(Self { schema_version: number(1), splice_at, json })
    }

    /// Parses the JSON.
    ///
    /// # Errors
    /// [`EnvelopeError::Json`].
    pub(crate) fn value(&self) -> Result<Value, EnvelopeError> {
        decode::stored(&self.json).map_err(|e| EnvelopeError::Json(e.to_string()))
    }

    /// Appends the object with its resourceVersion to `out`. Returns the offset in `out` and the length of
    /// the version's digits.
    pub(crate) fn write_with_version(&self, revision: i64, out: &mut Vec<u8>) -> (usize, usize) {
        let (head, tail) = self.json.split_at(self.splice_at);
        out.extend_from_slice(head);
        out.extend_from_slice(b"\"resourceVersion\":\"");
        let digits = revision.to_string();
        let at = out.len();
        out.extend_from_slice(digits.as_bytes());
        out.push(b'"');
        if tail.first() != Some(&b'}') {
            out.push(b',');
        }
        out.extend_from_slice(tail);
        (at, digits.len())
    }

    /// The object with its resourceVersion.
    pub(crate) fn with_version(&self, revision: i64) -> Bytes {
        let mut out = Vec::with_capacity(self.json.len() + 48);
        self.write_with_version(revision, &mut out);
        Bytes::from(out)
    }
}

/// Writes `value` in canonical order without resourceVersion. Returns the offset just after the opening brace
/// of `metadata`.
fn write_object(value: &Value, out: &mut Vec<u8>) -> usize {
    let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or_default();
    write_type_meta(text("apiVersion"), text("kind"), out);
    out.extend_from_slice(b",\"metadata\":{");
    let splice_at = out.len();
    for (key, field) in value.get("metadata").and_then(Value::as_object).into_iter().flatten() {
        match key.as_str() {
            "resourceVersion" => {}
            "managedFields" => {
                write_key(key, out);
                write_managed_fields(field, out);
            }
            _ => write_member(key, field, out),
        }
    }
    out.push(b'}');
    for (key, field) in value.as_object().into_iter().flatten() {
        if !matches!(key.as_str(), "kind" | "apiVersion" | "metadata") {
            write_member(key, field, out);
        }
    }
    out.push(b'}');
    splice_at
}

/// Writes the `kind` and `apiVersion` prefix of a stored object.
pub(crate) fn write_type_meta(api_version: &str, kind: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"kind\":");
    write_json(kind, out);
    out.extend_from_slice(b",\"apiVersion\":");
    write_json(api_version, out);
}

/// Appends `managedFields`. Each `fieldsV1` is already JSON text; see [`coracle_api_semantics::managed::read`].
fn write_managed_fields(managed_fields: &Value, out: &mut Vec<u8>) {
    let Some(entries) = managed_fields.as_array() else { return write_value(managed_fields, out) };
    out.push(b'[');
    for (at, entry) in entries.iter().enumerate() {
        out.extend_from_slice(if at == 0 { b"{" } else { b",{" });
        for (key, value) in entry.as_object().into_iter().flatten() {
            match value {
                Value::String(fields) if key == "fieldsV1" => {
                    write_key(key, out);
                    out.extend_from_slice(fields.as_bytes());
                }
                other => write_member(key, other, out),
            }
        }
        out.push(b'}');
    }
    out.push(b']');
}

fn write_member(key: &str, value: &Value, out: &mut Vec<u8>) {
    write_key(key, out);
    write_value(value, out);
}

fn write_key(key: &str, out: &mut Vec<u8>) {
    // Right after an opening brace it is the first member of its object.
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
    write_text(key, out);
    out.push(b':');
}

/// Appends a value, byte for byte like serde_json. That makes a separate write for every brace, comma and
/// quote, which dominates serialization time.
fn write_value(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Object(members) => {
            out.push(b'{');
            for (key, member) in members {
                write_member(key, member, out);
            }
            out.push(b'}');
        }
        Value::Array(items) => {
            out.push(b'[');
            for (at, item) in items.iter().enumerate() {
                if at > 0 {
                    out.push(b',');
                }
                write_value(item, out);
            }
            out.push(b']');
        }
        Value::String(text) => write_text(text, out),
        scalar => write_json(scalar, out),
    }
}

fn write_text(text: &str, out: &mut Vec<u8>) {
    if !is_plain(text.as_bytes()) {
        return write_json(text, out);
    }
    out.reserve(text.len() + 2);
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

/// Whether a string needs no JSON escaping. Checks eight bytes at a time, since few strings are much longer;
/// the last chunk may overlap the previous one.
fn is_plain(text: &[u8]) -> bool {
    match text.last_chunk::<8>() {
        Some(last) => are_plain(last) && text.as_chunks::<8>().0.iter().all(are_plain),
        None => !text.iter().any(|&byte| byte < b' ' || byte == b'"' || byte == b'\\'),
    }
}

/// Whether there are no control characters, quotes or backslashes among eight bytes.
fn are_plain(bytes: &[u8; 8]) -> bool {
    const EACH: u64 = u64::from_ne_bytes([1; 8]);
    // SWAR: subtracting the limit sets a previously clear high bit only if some byte is below it.
    let has_below = |bytes: u64, limit: u64| bytes.wrapping_sub(EACH * limit) & !bytes & (EACH << 7) != 0;
    let bytes = u64::from_ne_bytes(*bytes);
    let has = |byte: u8| has_below(bytes ^ (EACH * u64::from(byte)), 1);
    !has_below(bytes, u64::from(b' ')) && !has(b'"') && !has(b'\\')
}

/// Appends JSON, or `null`: values and strings cannot fail to serialize into memory.
pub(crate) fn write_json<T: serde::Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    let before = out.len();
    if serde_json::to_writer(&mut *out, value).is_err() {
        out.truncate(before);
        out.extend_from_slice(b"null");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn value_round_trips_and_gains_resource_version() {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "b"},
            "metadata": {"name": "c", "resourceVersion": "9"}});
        let stored = Stored::from_value(&object, 7);
        assert!(stored.json.starts_with(br#"{"kind":"ConfigMap","apiVersion":"v1","metadata":{"name":"c"}"#));
        let back = Stored::decode(&stored.encode(None, b"").unwrap(), None, b"").unwrap();
        assert_eq!(back, stored);
        let read: Value = serde_json::from_slice(&back.with_version(42)).unwrap();
        let mut want = object;
        want["metadata"]["resourceVersion"] = json!("42");
        assert_eq!(read, want);
    }

    #[test]
    fn encoding_matches_serde_json() {
        let texts = [
            "",
            "a/b \u{7f}é\u{1F6F6}",
            "a \"b\" \\",
            "line\nline\ttab\u{1}",
            "a text of many, many bytes \r",
        ];
        let value = json!({"": [], "a": {}, "n\"": [null, true, false, 0, -1, u64::MAX, 1.5, 1e300], "t": texts,
            "o": {"x": {"y": [[{}], [1, {"z": "{"}, 2]]}, "z": null}});
        let mut out = Vec::new();
        write_value(&value, &mut out);
        assert_eq!(String::from_utf8(out).unwrap(), value.to_string());
    }

    #[test]
    fn detects_escapes_at_any_offset() {
        for (length, byte) in (1..20).flat_map(|length| (0..=127_u8).map(move |byte| (length, byte))) {
            for at in 0..length {
                let text: String =
                    (0..length).map(|n| if n == at { char::from(byte) } else { '~' }).collect();
                let mut out = Vec::new();
                write_text(&text, &mut out);
                assert_eq!(String::from_utf8(out).unwrap(), json!(text).to_string());
            }
        }
    }

    #[test]
    fn managed_fields_are_text_internally_and_json_externally() {
        let owned = r#"{"f:data":{"f:\"":{}}}"#;
        let object = |fields: Value| {
            let entries = json!([{"fieldsV1": fields, "manager": "m\""}, {"manager": "n"}]);
            json!({"kind": "X", "apiVersion": "v1", "metadata": {"managedFields": entries}})
        };
        let stored = Stored::from_value(&object(owned.into()), 1);
        assert_eq!(stored.value().unwrap(), object(serde_json::from_str(owned).unwrap()));
    }

    #[test]
    fn empty_metadata_is_still_json() {
        let stored = Stored::from_value(&json!({"kind": "X", "apiVersion": "v1"}), 1);
        let read: Value = serde_json::from_slice(&stored.with_version(3)).unwrap();
        assert_eq!(read, json!({"kind": "X", "apiVersion": "v1", "metadata": {"resourceVersion": "3"}}));
    }

    #[test]
    fn rejects_foreign_values() {
        let good = Stored::from_value(&json!({"metadata": {"name": "c"}}), 1).encode(None, b"").unwrap();
        assert_eq!(Stored::decode(&good.slice(..5), None, b""), Err(EnvelopeError::Truncated));
        let mut newer = good.to_vec();
        newer[0] = 9;
        assert_eq!(Stored::decode(&Bytes::from(newer), None, b""), Err(EnvelopeError::Format(9)));
        let mut sealed = good.to_vec();
        sealed[8] = 3;
        assert_eq!(Stored::decode(&Bytes::from(sealed), None, b""), Err(EnvelopeError::Key(3)));
        let mut wild = good.to_vec();
        wild[9] = 0xff;
        assert_eq!(Stored::decode(&Bytes::from(wild), None, b""), Err(EnvelopeError::Truncated));
    }
}

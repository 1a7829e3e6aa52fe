//! One version of one object, ready to be sent.
//!
//! The bytes are laid out as this version's watch frame, with the object as a slice of it, so GET, LIST and
//! all watchers share one allocation. The protobuf form is encoded when a client first requests it.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use coracle_api_semantics::decode;
use coracle_api_semantics::protobuf;
use serde::Deserialize;
use serde_json::Value;

use crate::storage::cache::event::EventType;
use crate::storage::{SelectionAttributes, Stored};

/// A version of an object. Immutable; shared as `Arc`.
#[derive(Debug)]
pub(crate) struct Object {
    tail: Arc<str>,
    name_at: usize,
    frame_type: EventType,
    frame: Bytes,
    version_at: usize,
    version_len: usize,
    metadata_at: usize,
    protobuf: OnceLock<Option<Bytes>>,
    /// This version's mod revision.
    pub(crate) revision: i64,
    /// Its labels and selectable fields.
    pub(crate) attributes: SelectionAttributes,
}

impl Object {
    /// Builds the frame of `stored` at `revision`, as an event of `event_type`. `tail` is its key without the
    /// kind's prefix.
    pub(crate) fn new(
        tail: Arc<str>,
        event_type: EventType,
        stored: &Stored,
        revision: i64,
        attributes: SelectionAttributes,
    ) -> Self {
        let prefix = event_type.frame_prefix();
        let mut frame = Vec::with_capacity(prefix.len() + stored.json.len() + 48);
        frame.extend_from_slice(prefix);
        let (digits_at, version_len) = stored.write_with_version(revision, &mut frame);
        frame.extend_from_slice(FRAME_SUFFIX);
        Self {
            name_at: tail.rfind('/').map_or(0, |slash| slash + 1),
            tail,
            frame_type: event_type,
            frame: Bytes::from(frame),
            version_at: digits_at - prefix.len(),
            version_len,
            metadata_at: stored.splice_at.saturating_sub(METADATA_OPEN.len()),
            protobuf: OnceLock::new(),
            revision,
            attributes,
        }
    }

    /// `<namespace>/<name>`, or `<name>` for cluster-scoped kinds.
    pub(crate) fn key_suffix(&self) -> &Arc<str> {
        &self.tail
    }

    /// The object's name.
    pub(crate) fn name(&self) -> &str {
        self.tail.get(self.name_at..).unwrap_or_default()
    }

    /// The object's namespace; empty for cluster-scoped kinds.
    pub(crate) fn namespace(&self) -> &str {
        self.tail.get(..self.name_at.saturating_sub(1)).unwrap_or_default()
    }

    /// The object as JSON.
    pub(crate) fn body(&self) -> Bytes {
        self.frame.slice_ref(self.json())
    }

    /// The object as JSON, borrowed.
    pub(crate) fn json(&self) -> &[u8] {
        let begin = self.frame_type.frame_prefix().len();
        let end = self.frame.len() - FRAME_SUFFIX.len();
        self.frame.get(begin..end).unwrap_or_default()
    }

    /// The object in its protobuf envelope; `None` if it has no protobuf encoding.
    pub(crate) fn protobuf(&self) -> Option<&Bytes> {
        self.protobuf.get_or_init(|| encode_protobuf(self.json())).as_ref()
    }

    /// This object's protobuf watch frame; `None` if it has no protobuf encoding.
    pub(crate) fn protobuf_frame(&self, event_type: EventType) -> Option<Bytes> {
        Some(protobuf::watch_event(event_type.as_str(), self.protobuf()?).into())
    }

    /// Bytes that the object occupies, for budgets. This excludes the protobuf form, which is smaller.
    pub(crate) fn size_bytes(&self) -> usize {
        self.frame.len() + self.tail.len() + OBJECT_OVERHEAD_BYTES
    }

    /// The object parsed.
    pub(crate) fn value(&self) -> Option<Value> {
        decode::stored(self.json()).ok()
    }

    /// The object's uid, without the cost of parsing more than its metadata.
    pub(crate) fn uid(&self) -> String {
        #[derive(Deserialize)]
        struct Identity {
            #[serde(default)]
            uid: String,
        }
        // The parser stops where the metadata ends.
        let metadata = self.list_item_json().get(METADATA_OPEN.len() - 1..).unwrap_or_default();
        let mut parser = serde_json::Deserializer::from_slice(metadata);
        Identity::deserialize(&mut parser).map(|identity| identity.uid).unwrap_or_default()
    }

    /// The event type of the prebuilt frame.
    pub(crate) fn frame_type(&self) -> EventType {
        self.frame_type
    }

    /// This object's frame as `event_type`; shared if that is the prebuilt one.
    pub(crate) fn frame(&self, event_type: EventType) -> Bytes {
        if event_type == self.frame_type { self.frame.clone() } else { frame_of(event_type, self.json()) }
    }

    /// This version's JSON with another resourceVersion, for `DELETED` events.
    pub(crate) fn body_with_revision(&self, revision: i64) -> Bytes {
        let digits = revision.to_string();
        let mut out = Vec::with_capacity(self.json().len() + digits.len());
        let (head, rest) = self.json().split_at(self.version_at);
        out.extend_from_slice(head);
        out.extend_from_slice(digits.as_bytes());
        out.extend_from_slice(rest.get(self.version_len..).unwrap_or_default());
        Bytes::from(out)
    }

    /// The JSON from `"metadata"` on. After a `{`, this is a built-in list item, which omits `kind` and
    /// `apiVersion`.
    pub(crate) fn list_item_json(&self) -> &[u8] {
        self.json().get(self.metadata_at..).unwrap_or_default()
    }
}

/// The bytes that open the metadata object.
const METADATA_OPEN: &[u8] = b"\"metadata\":{";
/// The frame terminator.
const FRAME_SUFFIX: &[u8] = b"}\n";
/// Rough size of the structures around an object's bytes, including its attributes and its event.
const OBJECT_OVERHEAD_BYTES: usize = 600;

/// Encodes a protobuf watch frame; `None` if the object has no protobuf encoding.
pub(crate) fn protobuf_frame_of(event_type: EventType, body: &[u8]) -> Option<Bytes> {
    Some(protobuf::watch_event(event_type.as_str(), &encode_protobuf(body)?).into())
}

fn encode_protobuf(body: &[u8]) -> Option<Bytes> {
    let object: Value = decode::stored(body).ok()?;
    match protobuf::encode_object(&object) {
        // Boxing releases spare capacity, which the cache would otherwise retain.
        Ok(sealed) => Some(sealed.into_boxed_slice().into()),
        Err(error) => {
            tracing::error!(%error, "failed to encode object as protobuf");
            None
        }
    }
}

/// Encodes a new JSON watch frame.
pub(crate) fn frame_of(event_type: EventType, body: &[u8]) -> Bytes {
    let prefix = event_type.frame_prefix();
    let mut frame = Vec::with_capacity(prefix.len() + body.len() + FRAME_SUFFIX.len());
    frame.extend_from_slice(prefix);
    frame.extend_from_slice(body);
    frame.extend_from_slice(FRAME_SUFFIX);
    Bytes::from(frame)
}

//! [`Reply`]: the result of a verb, independent of the representation that the client negotiated.

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::status::Status;
use serde_json::{Value, json};

use crate::registry::watcher::Watch;
use crate::resources::ResourceRow;
use crate::storage::Object;

/// A registry response.
pub(crate) struct Reply {
    /// The HTTP status code: 200, 201 or 202.
    pub(crate) code: u16,
    /// What the verb returns.
    pub(crate) payload: Payload,
    /// Texts for `Warning: 299` headers.
    pub(crate) warnings: Vec<String>,
}

/// What a verb returns. Stored objects are not yet converted to the served form, which some representations
/// do not need. They come with the row that the verb used, since the index may have changed since.
pub(crate) enum Payload {
    /// The JSON of an object that was written or deleted.
    Object(Arc<ResourceRow>, Bytes),
    /// An object that was read. Its conversion to the served form is cached.
    Cached(Arc<ResourceRow>, Arc<Object>),
    /// Stored objects.
    List(Arc<ResourceRow>, Vec<Arc<Object>>, ListMeta),
    /// The Scale of an object of the row.
    Scale(Arc<ResourceRow>, Value),
    /// A computed object that is not stored, without `kind` and `apiVersion`.
    Virtual(Arc<ResourceRow>, Value),
    /// Computed objects that are not stored.
    VirtualList(Arc<ResourceRow>, Vec<Value>),
    /// A `Status` in place of an object.
    Status(Value),
    /// An accepted watch. Boxed, since it moves with each frame.
    Watch(Box<Watch>),
}

/// A list's metadata.
#[derive(Debug, Clone, Default)]
pub(crate) struct ListMeta {
    /// The revision that the list was read at.
    pub(crate) revision: i64,
    /// Token of the next page.
    pub(crate) continue_token: Option<String>,
    /// How many objects follow, when that is known.
    pub(crate) remaining: Option<usize>,
}

impl Reply {
    /// A 200 reply.
    pub(super) fn ok(payload: Payload) -> Self {
        Self { code: 200, payload, warnings: Vec::new() }
    }

    /// A reply with the stored JSON of an object of `row`.
    pub(super) fn object(row: &Arc<ResourceRow>, code: u16, json: Bytes) -> Self {
        Self { code, payload: Payload::Object(row.clone(), json), warnings: Vec::new() }
    }

    /// A reply with a `Status`, whose own code may differ from `code`.
    pub(super) fn status(code: u16, status: &Status) -> Self {
        Self { code, payload: Payload::Status(json!(status)), warnings: Vec::new() }
    }

    /// Appends warnings.
    #[must_use]
    pub(super) fn with_warnings(mut self, more: Vec<String>) -> Self {
        self.warnings.extend(more);
        self
    }
}

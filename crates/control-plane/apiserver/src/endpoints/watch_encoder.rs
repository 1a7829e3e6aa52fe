//! Watch frames in the negotiated format: JSON followed by a line feed, or protobuf preceded by its length.
//!
//! Frames of whole objects come from the watch cache, which encodes them once for all clients.

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api_semantics::protobuf;
use serde_json::{Value, json};

use crate::endpoints::render;
use crate::registry::FrameEncoder;
use crate::request::{Encoding, ObjectFormat, Shape};
use crate::resources::ResourceRow;
use crate::storage::{Event, EventType, Object, frame_of};

/// Encodes the events of one client's watch.
pub(super) struct WatchEncoder {
    format: ObjectFormat,
    /// Whether Table column definitions have been sent.
    columns_sent: bool,
}

impl WatchEncoder {
    pub(super) fn new(format: ObjectFormat) -> Self {
        Self { format, columns_sent: false }
    }

    /// Renders a frame for this client only.
    fn render_frame(
        &mut self,
        row: &ResourceRow,
        event_type: EventType,
        body: Bytes,
    ) -> Result<Bytes, Status> {
        let columns = !std::mem::replace(&mut self.columns_sent, true);
        let shape = self.format.shape;
        if self.format.encoding == Encoding::Protobuf {
            let object = render::shaped_value(row, &body, shape, columns)?;
            return event_frame(event_type.as_str(), &object, Encoding::Protobuf);
        }
        render::encode_as(row, body, shape, columns).map(|body| frame_of(event_type, &body))
    }

    /// Encodes a bookmark or `Status` event. This cannot fail, since custom resources are not watched as
    /// protobuf.
    fn control_frame(&self, kind: &str, object: &Value) -> Bytes {
        event_frame(kind, object, self.format.encoding).unwrap_or_default()
    }
}

impl FrameEncoder for WatchEncoder {
    fn needs_served_form(&self) -> bool {
        self.format.shape == Shape::Object
    }

    fn initial(&mut self, row: &ResourceRow, object: &Arc<Object>) -> Result<Bytes, Status> {
        if self.format.shape == Shape::Object {
            let served = row.served(object)?;
            if self.format.encoding != Encoding::Protobuf {
                return Ok(served.frame(EventType::Added));
            }
            if let Some(frame) = served.protobuf_frame(EventType::Added) {
                return Ok(frame);
            }
        }
        self.render_frame(row, EventType::Added, object.body())
    }

    fn change(&mut self, row: &ResourceRow, event: &Event, event_type: EventType) -> Result<Bytes, Status> {
        if self.format.shape == Shape::Object
            && let Some(frame) = row.watch_frame(event, event_type, self.format.encoding)?
        {
            return Ok(frame);
        }
        self.render_frame(row, event_type, event.body(event_type))
    }

    fn bookmark(&mut self, row: &ResourceRow, object: Value) -> Result<Bytes, Status> {
        let columns = !std::mem::replace(&mut self.columns_sent, true);
        let object = render::bookmark(row, object, self.format.shape, columns)?;
        Ok(self.control_frame("BOOKMARK", &object))
    }

    fn error(&self, status: &Status) -> Bytes {
        self.control_frame("ERROR", &serde_json::to_value(status).unwrap_or_default())
    }
}

/// The frame of a watch event of type `kind`.
///
/// # Errors
/// 500 for an object that has no protobuf form, when that was negotiated.
fn event_frame(kind: &str, object: &Value, encoding: Encoding) -> Result<Bytes, Status> {
    if encoding == Encoding::Protobuf {
        let sealed = protobuf::encode_object(object).map_err(Status::internal)?;
        return Ok(protobuf::watch_event(kind, &sealed).into());
    }
    let mut frame = serde_json::to_vec(&json!({"type": kind, "object": object})).map_err(Status::internal)?;
    frame.push(b'\n');
    Ok(frame.into())
}

//! The frames of loopback watches: whole objects as JSON, since nothing is negotiated.

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::status::Status;
use serde_json::{Value, json};

use crate::registry::FrameEncoder;
use crate::request::Encoding;
use crate::resources::ResourceRow;
use crate::storage::{Event, EventType, Object};

/// Passes on the watch cache's JSON frames.
pub(super) struct JsonEncoder;

impl FrameEncoder for JsonEncoder {
    fn needs_served_form(&self) -> bool {
        true
    }

    fn initial(&mut self, row: &ResourceRow, object: &Arc<Object>) -> Result<Bytes, Status> {
        Ok(row.served(object)?.frame(EventType::Added))
    }

    fn change(&mut self, row: &ResourceRow, event: &Event, event_type: EventType) -> Result<Bytes, Status> {
        let frame = row.watch_frame(event, event_type, Encoding::Json)?;
        frame.ok_or_else(|| Status::internal("watch event has no object"))
    }

    fn bookmark(&mut self, _: &ResourceRow, object: Value) -> Result<Bytes, Status> {
        Ok(control_frame("BOOKMARK", &object))
    }

    fn error(&self, status: &Status) -> Bytes {
        control_frame("ERROR", &json!(status))
    }
}

fn control_frame(kind: &str, object: &Value) -> Bytes {
    format!("{}\n", json!({"type": kind, "object": object})).into()
}

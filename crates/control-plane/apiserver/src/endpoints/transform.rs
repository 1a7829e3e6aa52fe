//! Chooses the renderer for a registry reply, like `transformResponseObject` in `k8s.io/apiserver`.

use coracle_api::status::Status;

use crate::endpoints::render;
use crate::endpoints::rendered::{ChunkedDocument, Rendered};
use crate::endpoints::watch_encoder::WatchEncoder;
use crate::registry::{Payload, Reply};
use crate::request::{Encoding, ObjectFormat, Shape};

/// Renders a reply in the negotiated shape. Watches, lists, and cached objects are in protobuf if that
/// was negotiated; everything else is JSON.
///
/// # Errors
/// When an object cannot be parsed or converted to the served form.
pub(crate) fn transform_reply(reply: Reply, format: ObjectFormat) -> Result<Rendered, Status> {
    let Reply { code, payload, warnings } = reply;
    let shape = format.shape;
    let body: ChunkedDocument = match payload {
        Payload::Object(row, json) => render::object(&row, json, shape)?.into(),
        Payload::Cached(row, object) => {
            if (format.encoding, shape) == (Encoding::Protobuf, Shape::Object)
                && let Some(encoded) = row.served(&object)?.protobuf()
            {
                let body = encoded.clone().into();
                return Ok(Rendered::Object { code, encoding: Encoding::Protobuf, body, warnings });
            }
            render::cached_object(&row, &object, shape)?.into()
        }
        Payload::List(row, objects, meta) if format.encoding == Encoding::Protobuf => {
            let body = render::protobuf_list(&row, &objects, &meta, shape)?;
            return Ok(Rendered::Object { code, encoding: Encoding::Protobuf, body, warnings });
        }
        Payload::List(row, objects, meta) => render::json_list(&row, &objects, &meta, shape)?,
        Payload::Scale(row, scale) => render::scale(&row, &scale, shape)?.into(),
        Payload::Virtual(row, object) => render::virtual_object(&row, object, shape)?.into(),
        Payload::VirtualList(row, objects) => render::virtual_list(&row, &objects, shape)?.into(),
        Payload::Status(status) => render::value(&status)?.into(),
        Payload::Watch(watch) => {
            return Ok(Rendered::Watch { frames: watch.into_frames(WatchEncoder::new(format)), warnings });
        }
    };
    Ok(Rendered::Object { code, encoding: Encoding::Json, body, warnings })
}

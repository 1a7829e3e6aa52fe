//! Deals with the responses and bodies that a guest did not finish.

use wasmtime::component::ResourceTable;
use wasmtime_wasi_http::p2::body::{HostOutgoingBody, StreamContext};
use wasmtime_wasi_http::p2::types::HostResponseOutparam;

/// Aborts all outgoing bodies in a guest's table. wasmtime would treat them as complete once dropped.
/// HTTP/1.1 closes the connection without the last chunk, and HTTP/2 resets the stream.
pub(crate) fn abort_bodies(handles: &mut ResourceTable) {
    for handle in handles.iter_mut() {
        if let Some(body) = handle.downcast_mut::<HostOutgoingBody>() {
            let (empty, _) = HostOutgoingBody::new(StreamContext::Response, None, 1, 1);
            std::mem::replace(body, empty).abort();
        }
    }
}

/// Takes the means to respond from a guest that has neither used nor dropped it.
pub(crate) fn take_unused_outparam(handles: &mut ResourceTable) -> Option<HostResponseOutparam> {
    let outparam = handles.iter_mut().find_map(|handle| handle.downcast_mut())?;
    Some(std::mem::replace(outparam, HostResponseOutparam { send: Box::new(drop) }))
}

/// Whether a reader is waiting for the guest to finish a body.
pub(crate) fn has_open_body(handles: &mut ResourceTable) -> bool {
    handles.iter_mut().any(|handle| handle.is::<HostOutgoingBody>())
}

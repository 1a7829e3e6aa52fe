//! Deals with the responses and bodies that a guest did not finish.

use wasmtime::component::ResourceTable;
use wasmtime_wasi_http::p2::body::{HostOutgoingBody, StreamContext};
use wasmtime_wasi_http::p2::types::HostResponseOutparam;

/// Completes all outgoing bodies in a guest's table. wasmtime would abort them once dropped: HTTP/1.1 then closes the
/// connection without the last chunk, and HTTP/2 resets the stream.
pub(crate) fn finish_bodies(handles: &mut ResourceTable) {
    for (_, handle) in handles.iter_mut() {
        if let Some(body) = handle.into_entry_mut().downcast_mut::<HostOutgoingBody>() {
            let (empty, _) = HostOutgoingBody::new(StreamContext::Response, None, 1, 1);
            // A body that does not match its `Content-Length` is aborted, which its reader sees.
            let _ = std::mem::replace(body, empty).finish(None);
        }
    }
}

/// Takes the means to respond from a guest that has neither used nor dropped it.
pub(crate) fn take_unused_outparam(handles: &mut ResourceTable) -> Option<HostResponseOutparam> {
    let outparam = handles.iter_mut().find_map(|(_, handle)| handle.into_entry_mut().downcast_mut())?;
    Some(std::mem::replace(outparam, HostResponseOutparam { send: Box::new(drop) }))
}

/// Whether a reader is waiting for the guest to finish a body.
pub(crate) fn has_open_body(handles: &mut ResourceTable) -> bool {
    handles.iter_mut().any(|(_, handle)| handle.entry().is::<HostOutgoingBody>())
}

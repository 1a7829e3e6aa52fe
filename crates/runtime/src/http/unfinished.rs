//! Aborts bodies that a guest started but never finished, so that readers do not take them for complete.
//! HTTP/1.1 closes the connection without the last chunk; HTTP/2 resets the stream.

use wasmtime::component::ResourceTable;
use wasmtime_wasi_http::p2::body::{HostOutgoingBody, StreamContext};

/// Aborts all outgoing bodies in a guest's table. wasmtime would treat them as complete once dropped.
pub(crate) fn abort_bodies(handles: &mut ResourceTable) {
    for handle in handles.iter_mut() {
        if let Some(body) = handle.downcast_mut::<HostOutgoingBody>() {
            let (empty, _) = HostOutgoingBody::new(StreamContext::Response, None, 1, 1);
            std::mem::replace(body, empty).abort();
        }
    }
}

//! Bodies that their guest has begun to send and never finished. Whoever reads one must not take a part for the
//! whole: over HTTP/1.1 the connection ends without a last chunk, over HTTP/2 the stream is reset.

use wasmtime::component::ResourceTable;
use wasmtime_wasi_http::p2::body::{HostOutgoingBody, StreamContext};

/// Breaks off all bodies among a guest's handles. wasmtime takes a body for whole whose guest is gone.
pub(crate) fn abort_bodies(handles: &mut ResourceTable) {
    for handle in handles.iter_mut() {
        if let Some(body) = handle.downcast_mut::<HostOutgoingBody>() {
            let (empty, _) = HostOutgoingBody::new(StreamContext::Response, None, 1, 1);
            std::mem::replace(body, empty).abort();
        }
    }
}

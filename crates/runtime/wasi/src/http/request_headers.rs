//! Lets a guest drop an incoming request before its headers.
//!
//! `wasi:http` 0.2 specifies a trap for that, but the order is up to the garbage collector in many languages. The
//! headers are a copy, so they do not need the request.

use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi_http::p2::bindings::http::types::{Fields, HostIncomingRequest, IncomingRequest};
use wasmtime_wasi_http::{WasiHttpCtxView, WasiHttpView};

use super::bounds::INTERFACE;

/// Replaces `incoming-request.headers` in a linker that already has `wasi:http`.
pub(crate) fn detach_request_headers<T: WasiHttpView + 'static>(
    linker: &mut Linker<T>,
) -> wasmtime::Result<()> {
    linker.allow_shadowing(true).instance(INTERFACE)?.func_wrap(
        "[method]incoming-request.headers",
        |mut store: StoreContextMut<'_, T>, (request,): (Resource<IncomingRequest>,)| {
            Ok((detached_headers(&mut store.data_mut().http(), request)?,))
        },
    )?;
    linker.allow_shadowing(false);
    Ok(())
}

/// Returns a request's headers as a resource that is not its child.
pub(super) fn detached_headers(
    view: &mut WasiHttpCtxView<'_>,
    request: Resource<IncomingRequest>,
) -> wasmtime::Result<Resource<Fields>> {
    let child = HostIncomingRequest::headers(view, request)?;
    let headers = view.table.delete(child)?;
    Ok(view.table.push(headers)?)
}

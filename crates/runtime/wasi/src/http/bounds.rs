//! Replaces the `wasi:http` functions that store text of any length, which `footprint` would measure too late.

use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi_http::WasiHttpView;
use wasmtime_wasi_http::p2::bindings::http::types::{HostOutgoingRequest, Method, OutgoingRequest};
use wasmtime_wasi_http::p3::bindings::http::types as p3;

/// The interface in the version that wasmtime defines.
pub(super) const INTERFACE: &str = "wasi:http/types@0.2.12";
/// Maximum length of a method or an authority, in bytes. A longer one is rejected as invalid.
const TEXT_BYTES_MAX: usize = 1024;

/// Replaces the functions in a linker that already has `wasi:http`.
pub(crate) fn bound_stored_data<T: WasiHttpView + 'static>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    let mut types = linker.allow_shadowing(true).instance(INTERFACE)?;
    types.func_wrap(
        "[method]outgoing-request.set-method",
        |mut store: StoreContextMut<'_, T>, (request, method): (Resource<OutgoingRequest>, Method)| {
            let is_too_long = matches!(&method, Method::Other(name) if name.len() > TEXT_BYTES_MAX);
            Ok((if is_too_long { Err(()) } else { store.data_mut().http().set_method(request, method)? },))
        },
    )?;
    types.func_wrap(
        "[method]outgoing-request.set-authority",
        |mut store: StoreContextMut<'_, T>, (request, text): (Resource<OutgoingRequest>, Option<String>)| {
            let is_too_long = text.as_ref().is_some_and(|text| text.len() > TEXT_BYTES_MAX);
            Ok((if is_too_long { Err(()) } else { store.data_mut().http().set_authority(request, text)? },))
        },
    )?;
    linker.allow_shadowing(false);
    Ok(())
}

/// Does the same for version 0.3.
pub(crate) fn bound_stored_data_p3<T: WasiHttpView + 'static>(
    linker: &mut Linker<T>,
) -> wasmtime::Result<()> {
    let mut types = linker.allow_shadowing(true).instance("wasi:http/types@0.3.0")?;
    types.func_wrap(
        "[method]request.set-method",
        |mut store: StoreContextMut<'_, T>, (request, method): (Resource<p3::Request>, p3::Method)| {
            let is_too_long = matches!(&method, p3::Method::Other(name) if name.len() > TEXT_BYTES_MAX);
            let http = &mut store.data_mut().http();
            Ok((if is_too_long { Err(()) } else { p3::HostRequest::set_method(http, request, method)? },))
        },
    )?;
    types.func_wrap(
        "[method]request.set-authority",
        |mut store: StoreContextMut<'_, T>, (request, text): (Resource<p3::Request>, Option<String>)| {
            let is_too_long = text.as_ref().is_some_and(|text| text.len() > TEXT_BYTES_MAX);
            let http = &mut store.data_mut().http();
            Ok((if is_too_long { Err(()) } else { p3::HostRequest::set_authority(http, request, text)? },))
        },
    )?;
    linker.allow_shadowing(false);
    Ok(())
}

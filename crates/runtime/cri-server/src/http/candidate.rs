//! The part of WASI `0.2.0-rc-2023-10-18` that a handler needs to read a request and to respond. Spin's file server
//! uses it.
//!
//! Resources are those of WASI 0.2, and so are their limits and charges. Items are defined only for a component that
//! imports them, and by hand, because generated bindings would also compile everything else.

use wasmtime::component::{ComponentType, Lift, LinkerInstance, Resource, ResourceType};
use wasmtime::{Result, StoreContextMut, format_err};
use wasmtime_wasi::p2::StreamResult;
use wasmtime_wasi::p2::bindings::io::error::HostError;
use wasmtime_wasi::p2::bindings::io::poll::{self, HostPollable, Pollable};
use wasmtime_wasi::p2::bindings::io::streams::{
    self, HostInputStream, HostOutputStream, InputStream, OutputStream, StreamError,
};
use wasmtime_wasi_http::p2::bindings::http::types::{
    ErrorCode, Fields, FutureTrailers, HostFields, HostFutureTrailers, HostIncomingBody, HostIncomingRequest,
    HostOutgoingBody, HostOutgoingResponse, HostResponseOutparam, IncomingBody, IncomingRequest,
    OutgoingBody, OutgoingResponse, ResponseOutparam,
};
use wasmtime_wasi_http::{WasiHttpCtxView as View, WasiHttpView};

/// The suffix of the interfaces' names.
pub(crate) const VERSION: &str = "@0.2.0-rc-2023-10-18";

#[derive(ComponentType, Lift)]
#[component(variant)]
enum HttpError {
    #[component(name = "invalid-url")]
    InvalidUrl(String),
    #[component(name = "timeout-error")]
    Timeout(String),
    #[component(name = "protocol-error")]
    Protocol(String),
    #[component(name = "unexpected-error")]
    Unexpected(String),
}

/// Defines a resource, in its own interface or in one that uses it. Returns `None` if it is not implemented.
pub(crate) fn define_resource<T: WasiHttpView + 'static>(
    linker: &mut LinkerInstance<'_, T>,
    name: &str,
) -> Option<Result<()>> {
    macro_rules! resource {
        ($ty:ty, |$view:ident, $this:ident| $drop:expr) => {
            linker.resource_async(name, ResourceType::host::<$ty>(), |mut store, index| {
                Box::new(async move {
                    let ($view, $this) = (&mut store.data_mut().http(), Resource::<$ty>::new_own(index));
                    $drop
                })
            })
        };
    }
    Some(match name {
        "error" => resource!(streams::Error, |view, it| HostError::drop(view.table, it)),
        "pollable" => resource!(Pollable, |view, it| HostPollable::drop(view.table, it)),
        "input-stream" => resource!(InputStream, |view, it| HostInputStream::drop(view.table, it).await),
        "output-stream" => resource!(OutputStream, |view, it| HostOutputStream::drop(view.table, it).await),
        "fields" | "headers" | "trailers" => resource!(Fields, |view, it| HostFields::drop(view, it)),
        "incoming-request" => resource!(IncomingRequest, |view, it| HostIncomingRequest::drop(view, it)),
        "incoming-body" => resource!(IncomingBody, |view, it| HostIncomingBody::drop(view, it)),
        "future-trailers" => resource!(FutureTrailers, |view, it| HostFutureTrailers::drop(view, it)),
        "outgoing-response" => resource!(OutgoingResponse, |view, it| HostOutgoingResponse::drop(view, it)),
        "outgoing-body" => resource!(OutgoingBody, |view, it| HostOutgoingBody::drop(view, it)),
        "response-outparam" => resource!(ResponseOutparam, |view, it| HostResponseOutparam::drop(view, it)),
        _ => return None,
    })
}

/// Defines a function. Names are unique across interfaces. Returns `None` if it is not implemented.
pub(crate) fn define_function<T: WasiHttpView + 'static>(
    linker: &mut LinkerInstance<'_, T>,
    name: &str,
) -> Option<Result<()>> {
    // Each body is the tuple of the function's results.
    macro_rules! functions {
        ($view:ident; $($name:literal ($($argument:ident),*) => $results:expr,)*) => {
            match name {
                $($name => Some(linker.func_wrap_async(name, |mut store: StoreContextMut<'_, T>, ($($argument,)*)| {
                    Box::new(async move {
                        let $view = &mut store.data_mut().http();
                        let results = $results;
                        Ok(results)
                    })
                })),)*
                _ => None,
            }
        };
    }
    functions! { view;
        "poll-list"(list) => (poll::Host::poll(view.table, list).await?,),
        "poll-one"(it) => view.table.block(it).await?,
        "[method]error.to-debug-string"(it) => (format!("{:#}", view.table.get::<streams::Error>(&it)?),),
        "[method]input-stream.read"(it, length) => stream(view.table.read(it, length), view)?,
        "[method]input-stream.blocking-read"(it, length) => stream(view.table.blocking_read(it, length).await, view)?,
        "[method]input-stream.subscribe"(it) => (HostInputStream::subscribe(view.table, it)?,),
        "[method]output-stream.check-write"(it) => stream(view.table.check_write(it), view)?,
        "[method]output-stream.write"(it, bytes) => stream(view.table.write(it, bytes), view)?,
        "[method]output-stream.flush"(it) => stream(view.table.flush(it), view)?,
        "[method]output-stream.blocking-flush"(it) => stream(view.table.blocking_flush(it).await, view)?,
        "[method]output-stream.blocking-write-and-flush"(it, bytes) =>
            stream(view.table.blocking_write_and_flush(it, bytes).await, view)?,
        "[method]output-stream.subscribe"(it) => (HostOutputStream::subscribe(view.table, it)?,),
        "[constructor]fields"(entries) => (new_fields(view, entries)?,),
        "[method]fields.get"(it, name) => (HostFields::get(view, it, name)?,),
        "[method]fields.entries"(it) => (view.entries(it)?,),
        "[method]incoming-request.method"(it) => (view.method(it)?,),
        "[method]incoming-request.path-with-query"(it) => (view.path_with_query(it)?,),
        "[method]incoming-request.scheme"(it) => (view.scheme(it)?,),
        "[method]incoming-request.authority"(it) => (view.authority(it)?,),
        "[method]incoming-request.headers"(it) => (HostIncomingRequest::headers(view, it)?,),
        "[method]incoming-request.consume"(it) => (view.consume(it)?,),
        "[method]incoming-body.stream"(it) => (view.stream(it)?,),
        "[static]incoming-body.finish"(it) => (HostIncomingBody::finish(view, it)?,),
        "[constructor]outgoing-response"(status, headers) => (new_response(view, status, headers)?,),
        "[method]outgoing-response.write"(it) => (view.body(it)?,),
        "[method]outgoing-body.write"(it) => (HostOutgoingBody::write(view, it)?,),
        "[static]outgoing-body.finish"(it, trailers) => HostOutgoingBody::finish(view, it, trailers)?,
        "[static]response-outparam.set"(it, response) => respond(view, it, response)?,
    }
}

/// Omits the headers that WASI 0.2 forbids, since older interfaces cannot report that.
pub(crate) fn new_fields(
    view: &mut View<'_>,
    mut entries: Vec<(String, Vec<u8>)>,
) -> Result<Resource<Fields>> {
    entries.retain(|(name, _)| !name.parse().is_ok_and(|name| view.hooks.is_forbidden_header(&name)));
    view.from_list(entries).map_err(|error| format_err!("invalid headers: {error}"))
}

fn new_response(
    view: &mut View<'_>,
    status: u16,
    headers: Resource<Fields>,
) -> Result<Resource<OutgoingResponse>> {
    // The headers are only borrowed.
    let headers = HostFields::clone(view, headers)?;
    let response = HostOutgoingResponse::new(view, headers)?;
    view.table.get_mut(&response)?.status = status.try_into()?;
    Ok(response)
}

fn respond(
    view: &mut View<'_>,
    out: Resource<ResponseOutparam>,
    response: Result<Resource<OutgoingResponse>, HttpError>,
) -> Result<()> {
    use HttpError::{InvalidUrl, Protocol, Timeout, Unexpected};

    let response =
        response.map_err(|(InvalidUrl(text) | Timeout(text) | Protocol(text) | Unexpected(text))| {
            ErrorCode::InternalError(Some(text))
        });
    HostResponseOutparam::set(view, out, response)
}

/// Separates the stream errors that the guest receives from traps.
fn stream<T>(result: StreamResult<T>, view: &mut View<'_>) -> Result<(Result<T, StreamError>,)> {
    match result {
        Ok(value) => Ok((Ok(value),)),
        Err(error) => Ok((Err(streams::Host::convert_stream_error(view.table, error)?),)),
    }
}

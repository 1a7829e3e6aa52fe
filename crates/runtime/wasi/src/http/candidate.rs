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

use super::request_headers::detached_headers;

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
                    let $view = &mut store.data_mut().http();
                    let $this = Resource::<$ty>::new_own(index);
                    $drop
                })
            })
        };
    }
    Some(match name {
        "error" => resource!(streams::Error, |view, error| HostError::drop(view.table, error)),
        "pollable" => resource!(Pollable, |view, pollable| HostPollable::drop(view.table, pollable)),
        "input-stream" => {
            resource!(InputStream, |view, input| HostInputStream::drop(view.table, input).await)
        }
        "output-stream" => {
            resource!(OutputStream, |view, output| HostOutputStream::drop(view.table, output).await)
        }
        "fields" | "headers" | "trailers" => resource!(Fields, |view, fields| HostFields::drop(view, fields)),
        "incoming-request" => {
            resource!(IncomingRequest, |view, request| HostIncomingRequest::drop(view, request))
        }
        "incoming-body" => resource!(IncomingBody, |view, body| HostIncomingBody::drop(view, body)),
        "future-trailers" => {
            resource!(FutureTrailers, |view, trailers| HostFutureTrailers::drop(view, trailers))
        }
        "outgoing-response" => {
            resource!(OutgoingResponse, |view, response| HostOutgoingResponse::drop(view, response))
        }
        "outgoing-body" => resource!(OutgoingBody, |view, body| HostOutgoingBody::drop(view, body)),
        "response-outparam" => {
            resource!(ResponseOutparam, |view, outparam| HostResponseOutparam::drop(view, outparam))
        }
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
        "poll-one"(pollable) => view.table.block(pollable).await?,
        "[method]error.to-debug-string"(error) => (format!("{:#}", view.table.get::<streams::Error>(&error)?),),
        "[method]input-stream.read"(input, length) => stream(view.table.read(input, length), view)?,
        "[method]input-stream.blocking-read"(input, length) => stream(view.table.blocking_read(input, length).await, view)?,
        "[method]input-stream.subscribe"(input) => (HostInputStream::subscribe(view.table, input)?,),
        "[method]output-stream.check-write"(output) => stream(view.table.check_write(output), view)?,
        "[method]output-stream.write"(output, bytes) => stream(view.table.write(output, bytes), view)?,
        "[method]output-stream.flush"(output) => stream(view.table.flush(output), view)?,
        "[method]output-stream.blocking-flush"(output) => stream(view.table.blocking_flush(output).await, view)?,
        "[method]output-stream.blocking-write-and-flush"(output, bytes) =>
            stream(view.table.blocking_write_and_flush(output, bytes).await, view)?,
        "[method]output-stream.subscribe"(output) => (HostOutputStream::subscribe(view.table, output)?,),
        "[constructor]fields"(entries) => (new_fields(view, entries)?,),
        "[method]fields.get"(fields, name) => (HostFields::get(view, fields, name)?,),
        "[method]fields.entries"(fields) => (view.entries(fields)?,),
        "[method]incoming-request.method"(request) => (view.method(request)?,),
        "[method]incoming-request.path-with-query"(request) => (view.path_with_query(request)?,),
        "[method]incoming-request.scheme"(request) => (view.scheme(request)?,),
        "[method]incoming-request.authority"(request) => (view.authority(request)?,),
        "[method]incoming-request.headers"(request) => (detached_headers(view, request)?,),
        "[method]incoming-request.consume"(request) => (view.consume(request)?,),
        "[method]incoming-body.stream"(body) => (view.stream(body)?,),
        "[static]incoming-body.finish"(body) => (HostIncomingBody::finish(view, body)?,),
        "[constructor]outgoing-response"(status, headers) => (new_response(view, status, headers)?,),
        "[method]outgoing-response.write"(response) => (view.body(response)?,),
        "[method]outgoing-body.write"(body) => (HostOutgoingBody::write(view, body)?,),
        "[static]outgoing-body.finish"(body, trailers) => HostOutgoingBody::finish(view, body, trailers)?,
        "[static]response-outparam.set"(outparam, response) => respond(view, outparam, response)?,
    }
}

/// Omits the headers that WASI 0.2 forbids, since older interfaces cannot report that.
pub(crate) fn new_fields(
    view: &mut View<'_>,
    mut entries: Vec<(String, Vec<u8>)>,
) -> Result<Resource<Fields>> {
    let is_forbidden = view.hooks.forbidden_header_filter();
    entries.retain(|(name, _)| !name.parse().is_ok_and(|name| is_forbidden(&name)));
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

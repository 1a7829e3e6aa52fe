//! HTTP requests that guests send, and the HTTP interfaces that precede WASI 0.2.

mod bounds;
pub(crate) mod candidate;
mod connector;
mod outgoing;
mod request_headers;
mod spin;
pub(crate) mod spin1;
mod trust;
mod unfinished;

pub(crate) use bounds::{bound_stored_data, bound_stored_data_p3};
pub(crate) use outgoing::{HttpClient, OutgoingHttp};
pub(crate) use request_headers::detach_request_headers;
pub(crate) use spin::{LocalService, SpinEgress};
pub use trust::NODE_CERTIFICATES;
pub(crate) use trust::TrustStore;
pub(crate) use unfinished::{finish_bodies, has_open_body, take_unused_outparam};

/// Records a response in `span`, which then lasts until the body is dropped.
pub(crate) fn traced(
    response: http::Response<wasmtime_wasi_http::WasiBody>,
    span: Option<coracle_telemetry::Span>,
) -> http::Response<wasmtime_wasi_http::WasiBody> {
    use http_body_util::BodyExt as _;

    let Some(mut span) = span.filter(coracle_telemetry::Span::is_recording) else { return response };
    span.set_http_status(response.status().as_u16(), "");
    let record_failure = move |error| {
        span.set_error("aborted", "the response body was interrupted");
        error
    };
    response.map(|body| body.map_err(record_failure).boxed_unsync())
}

/// Keeps `held` alive until the body is dropped.
pub(crate) fn holding<B: hyper::body::Body, T>(
    body: B,
    held: T,
) -> http_body_util::combinators::MapErr<B, impl FnMut(B::Error) -> B::Error> {
    http_body_util::BodyExt::map_err(body, move |error| {
        let _ = &held;
        error
    })
}

//! HTTP requests that guests send.

mod bounds;
mod connector;
mod error_codes;
mod outgoing;
mod spin;
mod trust;
mod unfinished;

pub(crate) use bounds::{bound_stored_data, bound_stored_data_p3};
pub(crate) use outgoing::{HttpClient, OutgoingHttp};
pub(crate) use spin::{LocalService, SpinEgress};
pub(crate) use trust::TrustStore;
pub(crate) use unfinished::abort_bodies;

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

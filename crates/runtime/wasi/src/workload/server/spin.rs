//! Routes a request within a Spin application, and adds the headers that Spin's SDKs read.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use coracle_spin::Target;
use coracle_spin::outbound::chained_component;
use coracle_spin::routes::{HEALTH_PATH, INFO_PATH, PARAMETER_HEADER_PREFIX, WELL_KNOWN_PREFIX};
use http::uri::{Authority, Scheme};
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, header};
use wasmtime_wasi_http::WasiBody;

use super::bodies;
use crate::spin::SpinApp;

pub(super) enum Routed {
    /// The index of the component that handles the request.
    Component(usize),
    Response(Response<WasiBody>),
}

/// `chained` is the component that a request for `<component>.spin.internal` names.
pub(super) fn route(
    app: &SpinApp,
    request: &mut Request<WasiBody>,
    scheme: &Scheme,
    client: SocketAddr,
    chained: Option<&str>,
) -> Routed {
    let host = || Authority::try_from(request.headers().get(header::HOST)?.as_bytes()).ok();
    let authority = request.uri().authority().cloned().or_else(host);
    // Components trust this host name to mean a request from within the application.
    let Some(authority) =
        authority.filter(|authority| chained.is_some() || chained_component(authority.host()).is_none())
    else {
        return Routed::Response(respond(StatusCode::BAD_REQUEST, "invalid Host header\n"));
    };
    let router = &app.app.router;
    let path = request.uri().path();
    let found = match chained {
        Some(component) => router.chain(component, path),
        None if path.starts_with(WELL_KNOWN_PREFIX) => return Routed::Response(well_known(app, path)),
        None => router.route(path),
    };
    let Some(found) = found else { return Routed::Response(respond(StatusCode::NOT_FOUND, "")) };
    let index = match found.target {
        Target::Component(id) => app.app.components.iter().position(|component| component.id == *id),
        Target::Static(fixed) => {
            let mut response = respond(fixed.status, Bytes::from_owner(Arc::clone(&fixed.body)));
            response.headers_mut().clone_from(&fixed.headers);
            return Routed::Response(response);
        }
    };
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    let added = found.headers(scheme.as_str(), authority.as_str(), target, client);
    match (index, set_headers(request.headers_mut(), added)) {
        (Some(index), Some(())) => Routed::Component(index),
        (None, _) => Routed::Response(respond(StatusCode::NOT_FOUND, "")),
        (_, None) => Routed::Response(respond(StatusCode::BAD_REQUEST, "invalid request\n")),
    }
}

/// Replaces Spin's headers, so that a client cannot forge them.
fn set_headers(headers: &mut http::HeaderMap, added: Vec<(String, String)>) -> Option<()> {
    let forged: Vec<_> =
        headers.keys().filter(|name| name.as_str().starts_with(PARAMETER_HEADER_PREFIX)).cloned().collect();
    for name in forged {
        headers.remove(name);
    }
    for (name, value) in added {
        headers.try_insert(HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?).ok()?;
    }
    Some(())
}

fn well_known(app: &SpinApp, path: &str) -> Response<WasiBody> {
    match path {
        HEALTH_PATH => respond(StatusCode::OK, "OK"),
        INFO_PATH => {
            let mut response = respond(StatusCode::OK, app.info.clone());
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            response
        }
        _ => respond(StatusCode::NOT_FOUND, ""),
    }
}

fn respond(status: StatusCode, body: impl Into<Bytes>) -> Response<WasiBody> {
    let mut response = Response::new(bodies::shared(body.into()));
    *response.status_mut() = status;
    response
}

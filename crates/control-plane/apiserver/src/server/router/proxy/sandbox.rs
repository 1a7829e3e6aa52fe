//! Isolates responses of pods, nodes and extension servers from this server's origin. The console shares that
//! origin, so a script there could read the signed-in user's token.

use axum::body::Body;
use coracle_api::status::Status;
use http::Response;
use http::header::{ALT_SVC, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, STRICT_TRANSPORT_SECURITY};
use http::request::Parts;

/// Without `allow-same-origin`, so the page runs in an opaque origin.
const POLICY: &str = "sandbox allow-scripts allow-forms allow-popups allow-modals allow-downloads";
/// Headers that act on the whole origin or host.
const ORIGIN_WIDE: [HeaderName; 5] = [
    ALT_SVC,
    STRICT_TRANSPORT_SECURITY,
    HeaderName::from_static("clear-site-data"),
    HeaderName::from_static("service-worker-allowed"),
    HeaderName::from_static("nel"),
];

/// Rejects same-origin requests for scripts, styles and workers, since this origin's CSP trusts `'self'`. A
/// sandboxed page's requests are cross-site (Fetch Metadata).
pub(super) fn reject_same_origin_code(parts: &Parts) -> Result<(), Status> {
    let header = |name| parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let destination = header("sec-fetch-dest");
    let is_code = matches!(destination, "script" | "style") || destination.ends_with("worker");
    if is_code && header("sec-fetch-site") == "same-origin" {
        return Err(Status::failure(
            403,
            "Forbidden",
            "API server pages may not load scripts, styles or workers through the proxy",
        ));
    }
    Ok(())
}

/// Adds the sandbox CSP and strips origin-wide headers. The backend's own CSP stays; browsers enforce both.
pub(super) fn apply_sandbox_headers(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    for name in ORIGIN_WIDE {
        headers.remove(name);
    }
    headers.append(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response
}

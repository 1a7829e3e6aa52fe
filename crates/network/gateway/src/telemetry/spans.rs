//! Adds the route and the outcome of a request to its span.

use coracle_telemetry::Span;
use http::Method;

use super::RequestOutcome;

/// Ends the span.
pub(super) fn finish(mut span: Span, method: &Method, outcome: &RequestOutcome<'_>) {
    if !span.is_recording() {
        return;
    }
    if let Some(source) = outcome.source {
        span.set_http_target(method, &format!("{}/{}", source.namespace, source.name));
        span.set_text("k8s.namespace.name", &source.namespace);
        span.set_text("coracle.route.kind", source.kind);
        span.set_text("coracle.route.name", &source.name);
    }
    if !outcome.service.is_empty() {
        span.set_text("k8s.service.name", outcome.service);
    }
    if let Some((host, _)) = outcome.endpoint {
        span.set_text("coracle.endpoint.address", host);
    }
    span.set_http_status(outcome.status, outcome.error.unwrap_or_default());
    // The response started successfully and was then aborted.
    if let Some(error) = outcome.error.filter(|_| outcome.status < 400) {
        span.set_error("aborted", error);
    }
}

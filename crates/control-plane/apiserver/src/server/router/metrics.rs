//! Labels and records requests, and serves `/metrics`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_metrics::{
    CONTENT_TYPE, Component, Exposition, Gauge, GaugeGuard, Histogram, Registration, Source,
};
use futures::future::BoxFuture;
use http::header::{self, CONTENT_LENGTH};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body_util::BodyExt as _;
use jiff::Timestamp;

use super::{HandlerChain, Router, is_long_running};
use crate::endpoints::{negotiate, respond};
use crate::metrics::{FilterMetrics, Observed, RequestLabels, SeriesCache};
use crate::request::{Peer, RequestInfo, Verb};
use crate::resources::ResourceRow;

/// The non-resource paths that get their own series, which include the paths below them.
const LABELED_PATHS: [&str; 8] =
    ["/api", "/apis", "/healthz", "/livez", "/metrics", "/openapi", "/readyz", "/version"];

/// The series that every request uses, looked up once.
pub(super) struct FilterSeries {
    metrics: FilterMetrics,
    reads_in_flight: Gauge,
    writes_in_flight: Gauge,
    allowed: Histogram,
    not_allowed: Histogram,
    certificate_lifetime: Histogram,
    /// Those of requests that are not labeled with a resource.
    other_requests: SeriesCache,
}

impl FilterSeries {
    pub(super) fn new() -> Self {
        let metrics = FilterMetrics::default();
        Self {
            reads_in_flight: metrics.in_flight.with(["readOnly"]),
            writes_in_flight: metrics.in_flight.with(["mutating"]),
            allowed: metrics.authorization.with(["allowed"]),
            not_allowed: metrics.authorization.with(["no-opinion"]),
            certificate_lifetime: metrics.certificate_lifetime.with([]),
            other_requests: SeriesCache::default(),
            metrics,
        }
    }

    /// Counts a request as in flight until the guard is dropped.
    pub(super) fn track_in_flight(&self, verb: Verb) -> GaugeGuard {
        let gauge = if verb.is_write() { &self.writes_in_flight } else { &self.reads_in_flight };
        gauge.clone().track()
    }

    /// Records the authorization decision about the current request.
    pub(super) fn observe_authorization(&self, is_allowed: bool, elapsed: Duration) {
        if is_allowed {
            Observed::mark_authorized();
            self.allowed.observe(elapsed);
        } else {
            self.not_allowed.observe(elapsed);
        }
    }

    /// Records the remaining lifetime of a request's client certificate, if it has one.
    pub(super) fn observe_certificate(&self, peer: &Peer) {
        if peer.certificate.is_some() {
            self.certificate_lifetime.observe(peer.not_after_s.saturating_sub(Timestamp::now().as_second()));
        }
    }
}

impl Router {
    /// Adds this server's metrics to the configured registry.
    pub(crate) fn register_metrics(&self) -> Registration {
        self.0.config.metrics.register(Component::ApiServer, ServerSource(Arc::downgrade(&self.0)))
    }

    /// Counts a connection whose TLS handshake failed.
    pub(crate) fn count_handshake_error(&self) {
        self.0.metrics.metrics.handshake_errors.with([]).inc();
    }
}

/// Holds the server weakly, because the server holds the registry.
struct ServerSource(Weak<HandlerChain>);

impl Source for ServerSource {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(chain) = self.0.upgrade() else { return };
            exposition.add(&chain.metrics.metrics);
            exposition.add(chain.flow.metrics());
            exposition.add(chain.aggregation.metrics());
            chain.registry.collect_metrics(exposition).await;
        })
    }
}

impl HandlerChain {
    /// Handles `GET /metrics`.
    ///
    /// # Errors
    /// 400 for an unknown component.
    pub(super) async fn serve_metrics(
        &self,
        parts: &Parts,
        info: &RequestInfo,
    ) -> Result<Response<Body>, Status> {
        let text = self.config.metrics.scrape(parts.uri.query()).await;
        let text = Bytes::from(text.map_err(|error| Status::bad_request(error.to_string()))?);
        let compress = negotiate::compression(&parts.headers, info);
        Ok(respond::from_chunks(StatusCode::OK, CONTENT_TYPE, text.len(), vec![text], compress))
    }

    /// Records a request for the resource `row`, if any, whose response is about to be sent.
    pub(super) fn record_request(
        &self,
        parts: &Parts,
        info: &RequestInfo,
        row: Option<&ResourceRow>,
        elapsed: Duration,
        response: Response<Body>,
    ) -> Response<Body> {
        let code = response.status();
        let observed = Observed::current();
        // Otherwise anonymous clients could create series for every resource, and mark deprecated APIs as used.
        let is_denied =
            !observed.is_authorized && code.is_client_error() && code != StatusCode::TOO_MANY_REQUESTS;
        let row = row.filter(|_| !is_denied);
        let cache = row.map_or(&self.metrics.other_requests, |row| &row.series);
        let labels = labels(parts, info, row);
        self.registry.request_metrics().with_series(cache, &labels, code, |series| {
            series.count.inc();
            if let Some(duration) = &series.duration {
                duration.observe(elapsed);
            }
            if let Some(duration) = &series.sli_duration {
                duration.observe(elapsed.saturating_sub(observed.waited));
            }
            match &series.response_size {
                Some(sizes) => observe_size(sizes, response),
                None => response,
            }
        })
    }

    /// Counts a request that was rejected due to overload, or that timed out.
    pub(super) fn count_termination(&self, parts: &Parts, info: &RequestInfo, status: &Status) {
        let index = self.registry.resources();
        let row = index.find(&info.group, &info.version, &info.plural).map(Arc::as_ref);
        self.registry.request_metrics().count_termination(&labels(parts, info, row), status.http_code());
    }

    /// Counts a watch or stream as open until the guard is dropped.
    pub(super) fn track_long_running(&self, parts: &Parts, info: &RequestInfo) -> GaugeGuard {
        let index = self.registry.resources();
        let row = index.find(&info.group, &info.version, &info.plural).map(Arc::as_ref);
        self.registry.request_metrics().long_running(&labels(parts, info, row)).track()
    }
}

fn labels<'a>(parts: &Parts, info: &RequestInfo, row: Option<&'a ResourceRow>) -> RequestLabels<'a> {
    let verb = verb(parts, info);
    let Some(ResourceRow { resource, .. }) = row else {
        let is_below = |prefix: &&str| {
            info.path.strip_prefix(*prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let path = LABELED_PATHS.into_iter().find(is_below).filter(|_| !info.is_resource);
        return RequestLabels { verb, subresource: path.unwrap_or_default(), ..RequestLabels::default() };
    };
    let subresource = info.subresource.as_deref().and_then(|name| resource.subresource(name));
    RequestLabels {
        verb,
        dry_run: match info.query.get("dryRun") {
            None => "",
            Some(_) if info.query.all("dryRun").all(|value| value == "All") => "All",
            Some(_) => "invalid",
        },
        scope: match &info.namespace {
            _ if info.name.is_some() || info.verb == Verb::Create => "resource",
            Some(_) => "namespace",
            None => "cluster",
        },
        group: &resource.group,
        version: &resource.version,
        resource: &resource.plural,
        subresource: subresource.map_or("", |subresource| &subresource.name),
        is_deprecated: !resource.deprecation.is_empty(),
    }
}

/// The HTTP method, refined as in kube-apiserver's metrics.
fn verb(parts: &Parts, info: &RequestInfo) -> &'static str {
    let is_apply = || {
        let media_type = parts.headers.get(header::CONTENT_TYPE);
        media_type.is_some_and(|media_type| media_type.as_bytes().starts_with(b"application/apply-patch"))
    };
    match info.method {
        _ if info.verb == Verb::Watch => "WATCH",
        _ if is_long_running(info) => "CONNECT",
        _ if info.verb == Verb::List => "LIST",
        Method::GET | Method::HEAD => "GET",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::PATCH if is_apply() => "APPLY",
        Method::PATCH => "PATCH",
        Method::DELETE => "DELETE",
        _ => "other",
    }
}

/// Records the size of a response: now if it is known, else when its body is dropped.
fn observe_size(sizes: &Histogram, response: Response<Body>) -> Response<Body> {
    let declared = || response.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse::<u64>().ok();
    if let Some(bytes) = response.body().size_hint().exact().or_else(declared) {
        sizes.observe(bytes);
        return response;
    }
    let mut size = StreamedSize { sizes: sizes.clone(), bytes: 0 };
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            size.add(frame.data_ref().map_or(0, Bytes::len));
            frame
        }))
    })
}

/// Observes the bytes of a body on drop.
struct StreamedSize {
    sizes: Histogram,
    bytes: usize,
}

impl StreamedSize {
    fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }
}

impl Drop for StreamedSize {
    fn drop(&mut self) {
        self.sizes.observe(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;
    use crate::resources::ResourceIndex;

    #[test]
    fn labels_match_kube_apiserver_and_omit_client_input() {
        let index = ResourceIndex::builtin();
        let rows = [
            ("GET /api/v1/pods", "LIST|cluster|pods||"),
            ("GET /api/v1/namespaces/n/pods?watch=1", "WATCH|namespace|pods||"),
            ("HEAD /api/v1/namespaces/n", "GET|resource|namespaces||"),
            ("POST /api/v1/namespaces/n/pods?dryRun=All", "POST|resource|pods||All"),
            ("PUT /api/v1/namespaces/n/pods/p/status?dryRun=x", "PUT|resource|pods|status|invalid"),
            ("PATCH /api/v1/nodes/a", "APPLY|resource|nodes||"),
            ("DELETE /api/v1/namespaces/n/pods", "DELETE|namespace|pods||"),
            ("GET /api/v1/namespaces/n/pods/p/log", "CONNECT|resource|pods|log|"),
            ("BREW /api/v1/nodes/a/x", "other|resource|nodes||"),
            ("GET /apis/x/v1/namespaces/n/things?dryRun=All", "LIST||||"),
            ("GET /readyz/etcd", "GET|||/readyz|"),
            ("GET /apis/x/v1", "GET|||/apis|"),
            ("GET /readyzx", "GET||||"),
        ];
        for (line, expected) in rows {
            let (method, uri) = line.split_once(' ').unwrap();
            let request = Request::builder().method(method).uri(uri);
            let request = request.header(header::CONTENT_TYPE, "application/apply-patch+yaml");
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let info = RequestInfo::parse(&parts.method, parts.uri.path(), parts.uri.query());
            let row = index.find(&info.group, &info.version, &info.plural).map(Arc::as_ref);
            let found = labels(&parts, &info, row);
            let found = [found.verb, found.scope, found.resource, found.subresource, found.dry_run];
            assert_eq!(found.join("|"), expected, "{line}");
        }
    }

    #[tokio::test]
    async fn streamed_responses_are_measured_as_they_are_sent() {
        let metrics = FilterMetrics::default();
        let sizes = metrics.certificate_lifetime.with([]);
        let chunks = futures::stream::iter(["ab", "cde"].map(Ok::<_, axum::Error>));
        let response = observe_size(&sizes, Response::new(Body::from_stream(chunks)));
        response.into_body().collect().await.unwrap();
        let text = Exposition::of(&metrics).encode();
        assert!(text.contains("_sum 5") && text.contains("_count 1\n"), "{text}");
    }
}

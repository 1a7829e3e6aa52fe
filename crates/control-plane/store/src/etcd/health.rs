//! HTTP/1.1 on the client port: `GET /health`, which probes and envtest poll, and `GET /metrics`.

use bytes::Bytes;
use coracle_http_server::{Body, Limits, RequestBody};
use coracle_metrics::Registry;
use coracle_util::fair::Socket;
use http::{HeaderValue, Request, Response, StatusCode, header::CONTENT_TYPE};
use http_body_util::Full;
use tokio_util::sync::CancellationToken;

use super::node::EtcdMember;

/// Serves one request and closes the connection.
pub(super) async fn serve(stream: Socket, member: EtcdMember) {
    let handler = coracle_http_server::handler(move |request: Request<RequestBody>| {
        let member = member.clone();
        let uri = request.uri().clone();
        async move {
            let response = match uri.path() {
                "/metrics" => metrics_response(&member, uri.query()).await,
                path => health_response(path, member.store.leader().is_some()),
            };
            response.map(Body::new)
        }
    });
    let limits = Limits { keep_alive: false, ..Limits::HEALTH };
    coracle_http_server::serve(Box::new(stream), handler, limits, None, &CancellationToken::new()).await;
}

async fn metrics_response(member: &EtcdMember, query: Option<&str>) -> Response<Full<Bytes>> {
    let registry = Registry::default();
    let _registration = member.store.register_metrics(&registry);
    match registry.scrape(query).await {
        Ok(text) => response(StatusCode::OK, coracle_metrics::CONTENT_TYPE, text.into()),
        Err(error) => response(StatusCode::BAD_REQUEST, "text/plain", error.to_string().into()),
    }
}

fn health_response(path: &str, has_leader: bool) -> Response<Full<Bytes>> {
    let (status, body) = match (path, has_leader) {
        ("/health", true) => (StatusCode::OK, r#"{"health":"true","reason":""}"#),
        ("/health", false) => {
            (StatusCode::SERVICE_UNAVAILABLE, r#"{"health":"false","reason":"RAFT NO LEADER"}"#)
        }
        _ => (StatusCode::NOT_FOUND, r#"{"error":"only /health and /metrics are served over HTTP/1.1"}"#),
    };
    response(status, "application/json", body.into())
}

fn response(status: StatusCode, media_type: &'static str, body: Bytes) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

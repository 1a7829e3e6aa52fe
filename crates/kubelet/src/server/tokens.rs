//! Bearer tokens on the node API, which the API server checks with a TokenReview and a SubjectAccessReview.
//!
//! Tokens reach only endpoints that read. In Kubernetes, `get` on `nodes/proxy` also runs commands in any container.
//! Nothing is cached, so revocation is immediate.

use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Parts;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

/// Maximum concurrent reviews, which bounds the load that unauthenticated clients put on the API server. Further
/// requests wait; the connection limits bound their number.
const REVIEWS_MAX: usize = 2;
/// Requests that are not reviewed within this time get a 503.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// The status and body of a response.
type Rejection = (StatusCode, String);

/// Reviews the tokens that one node receives.
pub(super) struct Reviewer {
    client: kube::Client,
    node_name: String,
    permits: Semaphore,
}

impl Reviewer {
    pub(super) fn new(client: kube::Client, node_name: String) -> Self {
        Self { client, node_name, permits: Semaphore::new(REVIEWS_MAX) }
    }

    /// Succeeds if the request has a valid token whose user may make it.
    pub(super) async fn authorize(&self, request: &Parts) -> Result<(), Rejection> {
        let header = request.headers.get(AUTHORIZATION).and_then(|it| it.to_str().ok()?.split_once(' '));
        let (_, token) = header.filter(|it| it.0.eq_ignore_ascii_case("bearer")).ok_or_else(unauthorized)?;
        let check = self.check(token.trim(), subresources(&request.method, request.uri.path()));
        tokio::time::timeout(REVIEW_TIMEOUT, check).await.map_err(unavailable)?
    }

    async fn check(&self, token: &str, subresources: &[&str]) -> Result<(), Rejection> {
        let _permit = self.permits.acquire().await.map_err(unavailable)?;
        let status = self.review("authentication", "TokenReview", json!({ "token": token })).await?;
        if status["authenticated"].as_bool() != Some(true) {
            return Err(unauthorized());
        }
        let user = &status["user"];
        for subresource in subresources {
            let spec = json!({
                "user": user["username"], "uid": user["uid"], "groups": user["groups"], "extra": user["extra"],
                "resourceAttributes": {
                    "verb": "get", "version": "v1", "resource": "nodes", "subresource": subresource,
                    "name": self.node_name,
                },
            });
            if self.review("authorization", "SubjectAccessReview", spec).await?["allowed"].as_bool()
                == Some(true)
            {
                return Ok(());
            }
        }
        let name = user["username"].as_str().unwrap_or_default();
        let text = match subresources.first() {
            Some(first) => {
                format!("Forbidden (user={name}, verb=get, resource=nodes, subresource={first})\n")
            }
            None => format!("Forbidden (user={name}): this endpoint requires a client certificate\n"),
        };
        Err((StatusCode::FORBIDDEN, text))
    }

    /// Creates a review and returns its status.
    async fn review(&self, group: &str, kind: &str, spec: Value) -> Result<Value, Rejection> {
        let body = json!({ "apiVersion": format!("{group}.k8s.io/v1"), "kind": kind, "spec": spec });
        let request = http::Request::post(format!("/apis/{group}.k8s.io/v1/{}s", kind.to_lowercase()))
            .header(CONTENT_TYPE, "application/json")
            .body(body.to_string().into_bytes())
            .map_err(unavailable)?;
        let review: Value = self.client.request(request).await.map_err(unavailable)?;
        Ok(review["status"].clone())
    }
}

/// The subresources of the Node, any of which grants access to an endpoint.
fn subresources(method: &Method, path: &str) -> &'static [&'static str] {
    match path.split('/').nth(1).unwrap_or_default() {
        _ if !matches!(*method, Method::GET | Method::HEAD) => &[],
        "metrics" => &["metrics"],
        "stats" => &["stats"],
        "logs" => &["log"],
        "pods" => &["pods", "proxy"],
        "healthz" => &["healthz", "proxy"],
        "configz" => &["configz", "proxy"],
        "containerLogs" => &["proxy"],
        _ => &[],
    }
}

fn unauthorized() -> Rejection {
    (StatusCode::UNAUTHORIZED, "Unauthorized\n".to_owned())
}

fn unavailable(error: impl std::fmt::Display) -> Rejection {
    tracing::debug!(%error, "failed to review a bearer token");
    (StatusCode::SERVICE_UNAVAILABLE, "failed to review the bearer token with the API server\n".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_reach_only_endpoints_that_read() {
        assert_eq!(subresources(&Method::GET, "/metrics/cadvisor"), ["metrics"]);
        assert!(subresources(&Method::POST, "/metrics").is_empty());
        for path in ["/exec/a/b/c", "/connect/a/1", "/volumes/metrics", "//metrics", "/stores"] {
            assert!(subresources(&Method::GET, path).is_empty(), "{path}");
        }
    }
}

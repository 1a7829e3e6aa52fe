//! Bearer tokens on the node API, which the API server checks with a TokenReview and a SubjectAccessReview.
//!
//! Tokens reach only endpoints that read. In Kubernetes, `get` on `nodes/proxy` also runs commands in any container.
//! Every request is reviewed, so revocation is immediate. Tokens that were authorized before wait in their user's queue,
//! and all others share one queue, so a flood of invalid tokens does not delay established clients.

use std::time::Duration;

use coracle_util::fair::Turns;
use coracle_util::lru::{self, LruCache};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Parts;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

/// Maximum concurrent reviews. Further requests wait; the connection limits bound their number.
const REVIEWS_MAX: usize = 6;
/// The same for one queue, which bounds the load that unauthenticated clients put on the API server.
const REVIEWS_PER_QUEUE_MAX: usize = 2;
/// Maximum number of remembered tokens. The least recently used one returns to the shared queue.
const KNOWN_TOKENS_MAX: usize = 256;
/// Requests that are not reviewed within this time get a 503.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// The status and body of a response.
type Rejection = (StatusCode, String);

/// Reviews the tokens that one node receives.
pub(super) struct Reviewer {
    client: kube::Client,
    node_name: String,
    turns: Turns,
    /// The user names of tokens whose last request was authorized, by SHA-256 digest. An entry grants no access.
    known: Mutex<LruCache<[u8; 32], String>>,
}

impl Reviewer {
    pub(super) fn new(client: kube::Client, node_name: String) -> Self {
        let turns = Turns::new(REVIEWS_MAX, REVIEWS_PER_QUEUE_MAX);
        Self { client, node_name, turns, known: Mutex::new(lru::new(KNOWN_TOKENS_MAX)) }
    }

    /// Succeeds if the request has a valid token whose user may make it.
    pub(super) async fn authorize(&self, request: &Parts) -> Result<(), Rejection> {
        let header =
            request.headers.get(AUTHORIZATION).and_then(|header| header.to_str().ok()?.split_once(' '));
        let (_, token) =
            header.filter(|parts| parts.0.eq_ignore_ascii_case("bearer")).ok_or_else(unauthorized)?;
        let check = self.check(token.trim(), subresources(&request.method, request.uri.path()));
        tokio::time::timeout(REVIEW_TIMEOUT, check).await.map_err(unavailable)?
    }

    async fn check(&self, token: &str, subresources: &[&str]) -> Result<(), Rejection> {
        let digest: [u8; 32] = Sha256::digest(token.as_bytes()).into();
        let queue = self.known.lock().get(&digest).cloned().unwrap_or_default();
        let _turn = self.turns.wait(&queue).await;
        let status = self.review("authentication", "TokenReview", json!({ "token": token })).await?;
        if status["authenticated"].as_bool() != Some(true) {
            self.known.lock().remove(&digest);
            return Err(unauthorized());
        }
        let user = &status["user"];
        let name = user["username"].as_str().unwrap_or_default();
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
                self.known.lock().insert(digest, name.to_owned());
                return Ok(());
            }
        }
        self.known.lock().remove(&digest);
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
    use axum::{Json, Router};

    use super::*;

    /// Allows only `metrics`. Reviews of the token `bad` never complete.
    async fn respond(Json(review): Json<Value>) -> Json<Value> {
        if review["spec"]["token"] == "bad" {
            std::future::pending::<()>().await;
        }
        let allowed = review["spec"]["resourceAttributes"]["subresource"] == "metrics";
        Json(json!({"status": {"authenticated": true, "allowed": allowed, "user": {"username": "scraper"}}}))
    }

    // Threat model: Kubelet token reviews
    #[tokio::test(start_paused = true)]
    async fn invalid_tokens_do_not_delay_a_known_token() {
        let api: Router = Router::new().fallback(respond);
        let reviewer = Reviewer::new(kube::Client::new(api, "default"), "n1".to_owned());
        reviewer.check("good", &["metrics"]).await.unwrap();
        let mut flood = Vec::new();
        for _ in 0..REVIEWS_MAX * 2 {
            flood.push(Box::pin(reviewer.check("bad", &["metrics"])));
        }
        for request in &mut flood {
            assert!(futures::poll!(request).is_pending());
        }
        tokio::time::timeout(REVIEW_TIMEOUT, reviewer.check("good", &["metrics"])).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn forbidden_token_returns_to_the_shared_queue() {
        let api: Router = Router::new().fallback(respond);
        let reviewer = Reviewer::new(kube::Client::new(api, "default"), "n1".to_owned());
        reviewer.check("good", &["metrics"]).await.unwrap();
        assert_eq!(reviewer.known.lock().len(), 1);
        assert_eq!(reviewer.check("good", &["stats"]).await.unwrap_err().0, StatusCode::FORBIDDEN);
        assert!(reviewer.known.lock().is_empty());
    }

    // Threat model: Kubelet tokens
    #[test]
    fn tokens_reach_only_endpoints_that_read() {
        assert_eq!(subresources(&Method::GET, "/metrics/cadvisor"), ["metrics"]);
        assert!(subresources(&Method::POST, "/metrics").is_empty());
        assert!(subresources(&Method::POST, "/coracle.runs.v1.Runs/Start").is_empty());
        for path in ["/exec/a/b/c", "/connect/a/1", "/volumes/metrics", "//metrics", "/stores", "/traffic"] {
            assert!(subresources(&Method::GET, path).is_empty(), "{path}");
        }
    }
}

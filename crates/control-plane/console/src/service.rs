//! The console service: configuration and request routing.

use std::sync::Arc;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_store::Kv;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, header};
use serde::Deserialize;
use serde_json::json;

use crate::api::ApiServer;
use crate::files::Files;
use crate::history::{History, Prometheus};
use crate::modules;
use crate::oidc::{Oidc, RelyingParty};
use crate::pages::{self, TicketedRequest};
use crate::rollouts;
use crate::sessions::Sessions;
use crate::vault::Vault;
use crate::wire::{self, HandlerResult, read_json, valid_name};

/// Configuration of the console.
pub struct Config {
    /// The built front end.
    pub files: Files,
    /// Where codes, sessions and tickets are kept.
    pub kv: Arc<dyn Kv>,
    /// The issuer that users may sign in with.
    pub oidc: Option<Oidc>,
    /// The source of history beyond the last hour.
    pub prometheus: Option<Prometheus>,
}

/// The console of one server.
pub struct Service {
    files: Files,
    sessions: Sessions,
    oidc: Option<RelyingParty>,
    history: Arc<History>,
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}

impl Service {
    /// Creates the service without spawning tasks or accessing the disk or the store.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            files: config.files,
            sessions: Sessions::new(Vault(config.kv)),
            oidc: config.oidc.map(RelyingParty::new),
            history: Arc::new(History::new(config.prometheus)),
        }
    }

    /// Whether the console handles this request. That includes browser navigations to `/`.
    #[must_use]
    pub fn serves(parts: &Parts) -> bool {
        let path = parts.uri.path();
        path == "/ui"
            || path.starts_with("/ui/")
            || (path == "/" && wire::header(parts, "sec-fetch-mode") == Some("navigate"))
            || TicketedRequest::parse(parts).is_some()
    }

    /// Creates the one-time code for the URL printed at startup. Only this server accepts it.
    #[must_use]
    pub fn issue_startup_code(&self, user: UserInfo) -> String {
        self.sessions.issue_startup_code(user)
    }

    /// Authenticates a console session token; `None` for other kinds of token.
    #[must_use]
    pub fn authenticate<'a>(&'a self, token: &'a str) -> Option<BoxFuture<'a, Result<UserInfo, Status>>> {
        self.sessions.authenticate(token).map(|user| user.boxed())
    }

    /// Handles a request for which [`Service::serves`] is true.
    pub fn handle(&self, api: Arc<dyn ApiServer>, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        Box::pin(self.handle_inner(api, request))
    }

    async fn handle_inner(&self, api: Arc<dyn ApiServer>, request: Request<Body>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        if TicketedRequest::parse(&parts).is_some() {
            let result = pages::serve(&*api, &self.sessions.vault, Request::from_parts(parts, body)).await;
            return result.unwrap_or_else(|status| wire::failure(&status));
        }
        let result = self.route(api, parts, body).await;
        let mut response = result.unwrap_or_else(|status| wire::failure(&status));
        wire::set_header(&mut response, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        response
    }

    async fn route(&self, api: Arc<dyn ApiServer>, parts: Parts, body: Body) -> HandlerResult {
        let Some(path) = parts.uri.path().strip_prefix("/ui/") else {
            let mut response = wire::empty(StatusCode::FOUND);
            wire::set_header(&mut response, header::LOCATION, "/ui/");
            return Ok(response);
        };
        let Some(endpoint) = path.strip_prefix("api/") else {
            return match parts.method {
                Method::GET | Method::HEAD => self.files.serve(&parts, path).await,
                _ => Err(Status::method_unknown()),
            };
        };
        // CSRF protection: browsers attach client certificates regardless of the requesting site.
        if matches!(wire::header(&parts, "sec-fetch-site"), Some("cross-site" | "same-site")) {
            return Err(Status::failure(
                403,
                "Forbidden",
                "cross-origin requests to the console are not allowed",
            ));
        }
        let oidc = || self.oidc.as_ref().ok_or_else(Status::no_such_path);
        let result = match (parts.method.as_str(), endpoint) {
            ("GET", "config") => json!({
                "version": env!("CARGO_PKG_VERSION"),
                "oidc": self.oidc.is_some(),
                "prometheus": self.history.has_prometheus(),
            }),
            ("POST", "session") => {
                json!({"token": self.sessions.redeem(&read_json::<Redemption>(body).await?.code).await?})
            }
            ("POST", "oidc/authorize") => {
                json!({"url": oidc()?.authorization_url(&parts, &read_json(body).await?).await?})
            }
            ("POST", "oidc/token") => {
                json!({"token": oidc()?.exchange_code(&parts, &read_json(body).await?).await?})
            }
            _ => return self.route_authenticated(api, &parts, endpoint, body).await,
        };
        Ok(wire::json(&result))
    }

    async fn route_authenticated(
        &self,
        api: Arc<dyn ApiServer>,
        parts: &Parts,
        endpoint: &str,
        body: Body,
    ) -> HandlerResult {
        let caller = api.authenticate(parts).await?;
        let result = match (parts.method.as_str(), &endpoint.split('/').collect::<Vec<_>>()[..]) {
            ("POST", ["codes"]) => {
                let (code, expires) = self.sessions.issue_code(&caller).await?;
                json!({"code": code, "expires": expires})
            }
            ("DELETE", ["session"]) => {
                return self.sessions.revoke(&caller).await.map(|()| wire::empty(StatusCode::NO_CONTENT));
            }
            ("GET", ["history"]) => return self.history.serve(api, &caller.user, parts).await,
            ("POST", ["pages"]) => {
                pages::issue_ticket(&*api, &self.sessions.vault, &caller, parts, &read_json(body).await?)
                    .await?
            }
            ("GET", ["namespaces", namespace, "pods", pod, "modules"]) => {
                modules::pod_modules(&*api, caller.user, valid_name(namespace)?, valid_name(pod)?).await?
            }
            ("GET", ["namespaces", namespace, "daemonsets", name, "rollout"]) => {
                rollouts::daemon_set_rollout(&*api, caller.user, valid_name(namespace)?, valid_name(name)?)
                    .await?
            }
            _ => return Err(Status::no_such_path()),
        };
        Ok(wire::json(&result))
    }
}

#[derive(Deserialize)]
struct Redemption {
    code: String,
}

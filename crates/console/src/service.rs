//! The component: what it is configured with, and which request goes where.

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
use crate::modules::{self, Uploads};
use crate::oidc::{Oidc, RelyingParty};
use crate::pages::{self, TicketedRequest};
use crate::sessions::Sessions;
use crate::vault::Vault;
use crate::wire::{self, Answer, name, read_json};

/// What a console is configured with.
pub struct Config {
    /// The built front end.
    pub files: Files,
    /// Where codes, sessions and tickets are kept.
    pub kv: Arc<dyn Kv>,
    /// The issuer that users may sign in with.
    pub oidc: Option<Oidc>,
    /// Who knows more than the last hour.
    pub prometheus: Option<Prometheus>,
}

/// The console of one master.
pub struct Service {
    files: Files,
    sessions: Sessions,
    oidc: Option<RelyingParty>,
    uploads: Uploads,
    history: Arc<History>,
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}

impl Service {
    /// Starts nothing, and touches neither disk nor store.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            files: config.files,
            sessions: Sessions::new(Vault(config.kv)),
            oidc: config.oidc.map(RelyingParty::new),
            uploads: Uploads::new(),
            history: Arc::new(History::new(config.prometheus)),
        }
    }

    /// Whether a request is the console's. So is that of a browser for the server's root.
    #[must_use]
    pub fn serves(parts: &Parts) -> bool {
        let path = parts.uri.path();
        path == "/ui"
            || path.starts_with("/ui/")
            || (path == "/" && wire::header(parts, "sec-fetch-mode") == Some("navigate"))
            || TicketedRequest::of(parts).is_some()
    }

    /// A one-time code for `user` that this master alone takes, for the address that is printed at its start.
    #[must_use]
    pub fn first_code(&self, user: UserInfo) -> String {
        self.sessions.first_code(user)
    }

    /// The user of a token that the console has made; `None` for tokens of other kinds.
    #[must_use]
    pub fn user_of<'a>(&'a self, token: &'a str) -> Option<BoxFuture<'a, Result<UserInfo, Status>>> {
        self.sessions.user_of(token).map(|user| user.boxed())
    }

    /// Answers a request that it [`Service::serves`].
    pub fn answer(&self, api: Arc<dyn ApiServer>, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        // Compiled here, not in the crate that awaits it.
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            if TicketedRequest::of(&parts).is_some() {
                let answer =
                    pages::answer(&*api, &self.sessions.vault, Request::from_parts(parts, body)).await;
                return answer.unwrap_or_else(|status| wire::failure(&status));
            }
            let answer = self.route(api, parts, body).await;
            let mut response = answer.unwrap_or_else(|status| wire::failure(&status));
            wire::set(&mut response, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
            response
        })
    }

    async fn route(&self, api: Arc<dyn ApiServer>, parts: Parts, body: Body) -> Answer {
        let Some(path) = parts.uri.path().strip_prefix("/ui/") else {
            let mut response = wire::empty(StatusCode::FOUND);
            wire::set(&mut response, header::LOCATION, "/ui/");
            return Ok(response);
        };
        let Some(endpoint) = path.strip_prefix("api/") else {
            return match parts.method {
                Method::GET | Method::HEAD => self.files.answer(&parts, path).await,
                _ => Err(Status::method_unknown()),
            };
        };
        // Browsers add a client certificate by themselves, whichever site makes the request.
        if matches!(wire::header(&parts, "sec-fetch-site"), Some("cross-site" | "same-site")) {
            return Err(Status::failure(403, "Forbidden", "pages of other sites may not use the console"));
        }
        let oidc = || self.oidc.as_ref().ok_or_else(Status::no_such_path);
        let answer = match (parts.method.as_str(), endpoint) {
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
            ("POST", "oidc/token") => json!({"token": oidc()?.token(&parts, &read_json(body).await?).await?}),
            _ => return self.authenticated(api, &parts, endpoint, body).await,
        };
        Ok(wire::json(&answer))
    }

    async fn authenticated(
        &self,
        api: Arc<dyn ApiServer>,
        parts: &Parts,
        endpoint: &str,
        body: Body,
    ) -> Answer {
        let caller = api.identify(parts).await?;
        let answer = match (parts.method.as_str(), &endpoint.split('/').collect::<Vec<_>>()[..]) {
            ("POST", ["codes"]) => {
                let (code, expires) = self.sessions.code(&caller).await?;
                json!({"code": code, "expires": expires})
            }
            ("DELETE", ["session"]) => {
                return self.sessions.end(&caller).await.map(|()| wire::empty(StatusCode::NO_CONTENT));
            }
            ("GET", ["history"]) => return self.history.answer(api, &caller.user, parts).await,
            ("POST", ["pages"]) => {
                pages::open(&*api, &self.sessions.vault, &caller, parts, &read_json(body).await?).await?
            }
            ("PUT", ["namespaces", namespace, "modules", module]) => {
                let is_dry_run = wire::parameter(parts, "dryRun").is_some();
                self.uploads
                    .put(&*api, caller.user, (name(namespace)?, name(module)?), body, is_dry_run)
                    .await?
            }
            ("GET", ["namespaces", namespace, "pods", pod, "modules"]) => {
                modules::of_pod(&*api, caller.user, name(namespace)?, name(pod)?).await?
            }
            _ => return Err(Status::no_such_path()),
        };
        Ok(wire::json(&answer))
    }
}

#[derive(Deserialize)]
struct Redemption {
    code: String,
}

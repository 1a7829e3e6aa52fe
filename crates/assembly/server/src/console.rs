//! The web console, served by the API server: the same port, the same credentials, the same roles.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::config::{
    AuthenticationConfiguration, AuthenticationMethod, Backend, Frontend, TokenAuthenticator,
};
use coracle_console::{ApiServer, Caller, Config, Credential, Files, Oidc, Prometheus, Service};
use coracle_store::Kv;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response};
use tokio_util::sync::CancellationToken;

/// Default OIDC scopes, which claim mappings usually need.
const SCOPES: [&str; 3] = ["profile", "email", "groups"];

/// Settings of the web console.
#[derive(Debug, Clone, Default)]
pub struct ConsoleConfig {
    /// Whether the console is turned off.
    pub is_disabled: bool,
    /// A directory to serve instead of the embedded files.
    pub dir: Option<PathBuf>,
    /// The audience whose issuer users sign in with; `None` selects the first.
    pub oidc_client_id: Option<String>,
    /// The file with the OIDC client secret.
    pub oidc_client_secret_file: Option<PathBuf>,
    /// OIDC scopes to request in addition to `openid`; empty uses the defaults.
    pub oidc_scopes: Vec<String>,
    /// A Prometheus server to query for metrics history.
    pub prometheus_url: Option<String>,
    /// The CA bundle for Prometheus; `None` uses the system's.
    pub prometheus_ca_file: Option<PathBuf>,
    /// The file with a bearer token for Prometheus.
    pub prometheus_token_file: Option<PathBuf>,
}

/// The console of a server.
#[derive(Debug)]
pub(crate) struct Console(Service);

impl Console {
    /// Adds the console to an API server's configuration. Returns `None` with `--no-console`.
    pub(crate) fn install(
        config: &ConsoleConfig,
        api: &mut coracle_apiserver::Config,
        kv: Arc<dyn Kv>,
    ) -> Result<Option<Arc<Self>>> {
        if config.is_disabled {
            return Ok(None);
        }
        let prometheus = config.prometheus_url.clone().map(|url| {
            let ca_pem = read(config.prometheus_ca_file.as_deref())?.unwrap_or_default();
            anyhow::Ok(Prometheus { url, ca_pem, token: read(config.prometheus_token_file.as_deref())? })
        });
        let console = Arc::new(Self(Service::new(Config {
            files: config.dir.clone().map_or(Files::Embedded(coracle_console::EMBEDDED), Files::Dir),
            kv,
            oidc: oidc(config, api.authentication.configuration.as_ref())?,
            prometheus: prometheus.transpose()?,
        })));
        api.frontend = Some(console.clone());
        api.authentication.sessions = Some(console.clone());
        Ok(Some(console))
    }

    /// Creates a one-time sign-in code for the administrator.
    pub(crate) fn issue_startup_code(&self, admin: UserInfo) -> String {
        self.0.issue_startup_code(admin)
    }
}

/// Returns a server's console URL: HTTP on loopback, HTTPS otherwise.
pub(crate) fn url(server: SocketAddr) -> String {
    format!("{}://{server}/ui/", if server.ip().is_loopback() { "http" } else { "https" })
}

/// Finds the issuer in the `AuthenticationConfiguration` whose audiences include the console's client ID.
fn oidc(config: &ConsoleConfig, configuration: Option<&AuthenticationConfiguration>) -> Result<Option<Oidc>> {
    let issuers = configuration.into_iter().flat_map(AuthenticationConfiguration::issuer_configs);
    let mut clients = issuers.flat_map(|issuer| issuer.audiences.iter().map(move |id| (issuer, id.as_str())));
    let requested = config.oidc_client_id.as_deref();
    let Some((issuer, client_id)) =
        clients.find(|(_, id)| requested.is_none_or(|requested| requested == *id))
    else {
        ensure!(
            requested.is_none(),
            "invalid --console-oidc-client-id: expected an audience listed in --authentication-config"
        );
        return Ok(None);
    };
    let scopes = &config.oidc_scopes;
    Ok(Some(Oidc {
        issuer: issuer.url.clone(),
        discovery_url: issuer.discovery_url(),
        ca_pem: issuer.certificate_authority.clone(),
        client_id: client_id.to_owned(),
        client_secret: read(config.oidc_client_secret_file.as_deref())?,
        scopes: if scopes.is_empty() { SCOPES.map(str::to_owned).to_vec() } else { scopes.clone() },
    }))
}

fn read(file: Option<&Path>) -> Result<Option<String>> {
    let read = |file: &Path| {
        coracle_util::text::read(file).with_context(|| format!("failed to read {}", file.display()))
    };
    Ok(file.map(read).transpose()?.map(|text| text.trim().to_owned()))
}

impl Frontend for Console {
    fn serves(&self, parts: &Parts) -> bool {
        Service::serves(parts)
    }

    fn handle(&self, backend: Arc<dyn Backend>, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        self.0.handle(Arc::new(Api(backend)), request)
    }
}

impl TokenAuthenticator for Console {
    fn user_of<'a>(&'a self, token: &'a str) -> Option<BoxFuture<'a, Result<UserInfo, Status>>> {
        self.0.authenticate(token)
    }
}

struct Api(Arc<dyn Backend>);

impl ApiServer for Api {
    fn authenticate<'a>(&'a self, parts: &'a Parts) -> BoxFuture<'a, Result<Caller, Status>> {
        Box::pin(async move {
            let (user, method) = self.0.identify(parts).await?;
            let credential = match method {
                AuthenticationMethod::Token(token) => Credential::Token(token),
                AuthenticationMethod::Certificate(not_after_s) => Credential::Certificate { not_after_s },
                AuthenticationMethod::Impersonation => Credential::Impersonation,
            };
            Ok(Caller { user, credential })
        })
    }

    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        method: Method,
        path: &'a str,
    ) -> BoxFuture<'a, Result<(), Status>> {
        async move { self.0.authorize(user, &method, path).await }.boxed()
    }

    fn call(&self, user: UserInfo, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        self.0.call(user, request)
    }

    fn proxy(&self, user: UserInfo, prefix: String, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        self.0.proxy(user, prefix, request)
    }

    fn stopping(&self) -> CancellationToken {
        self.0.shutdown_token()
    }
}

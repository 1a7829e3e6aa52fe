//! Builds a `kube::Client`, either over an in-process router or over the network.
//!
//! In-process, a request is a function call: no sockets, no TLS, no identity header. The caller's identity is
//! a typed request extension, which the API server trusts because network requests cannot set it.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use axum::body::Body as ServerBody;
use coracle_api::user::UserInfo;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, header::USER_AGENT};
use kube::client::{Body, ConfigExt as _};
use kube::config::{AuthInfo, KubeConfigOptions, Kubeconfig};
use rustls::pki_types::ServerName;
use tower::{BoxError, ServiceBuilder};

use crate::api_servers::ApiServers;
use crate::failover::Failover;
use crate::metrics::{ClientMetrics, IN_PROCESS_HOST};

/// The namespace that a client uses when a call names none.
const DEFAULT_NAMESPACE: &str = "default";

/// An API server in this process, as a function of the request.
type Handler = Arc<dyn Fn(Request<ServerBody>) -> ResponseFuture + Send + Sync>;
type ResponseFuture = BoxFuture<'static, Result<Response<ServerBody>, Infallible>>;

/// A failure to build a remote client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kubeconfig is missing, unreadable or has a dangling reference.
    #[error("failed to load kubeconfig {path}")]
    Kubeconfig {
        /// The file.
        path: String,
        /// The underlying error.
        #[source]
        source: kube::config::KubeconfigError,
    },
    /// The server's URL is invalid.
    #[error("invalid API server URL {url:?}: expected https://HOST:PORT")]
    Url {
        /// The invalid URL.
        url: String,
    },
    /// The TLS or HTTP stack rejected the configuration.
    #[error("failed to create a client for {server}")]
    Client {
        /// The server's address.
        server: String,
        /// The underlying error.
        #[source]
        source: Box<kube::Error>,
    },
}

/// A client's user agent, and the metrics that record its requests. A plain user agent converts to options
/// without metrics.
#[derive(Debug, Clone)]
pub struct ClientOptions {
    user_agent: HeaderValue,
    metrics: Option<ClientMetrics>,
}

impl ClientOptions {
    /// The options of a client that has the [`user_agent`] of `component` and records requests in `metrics`.
    #[must_use]
    pub fn instrumented(component: &str, metrics: &ClientMetrics) -> Self {
        Self { metrics: Some(metrics.clone()), ..Self::from(&user_agent(component)) }
    }
}

impl<T: AsRef<str> + ?Sized> From<&T> for ClientOptions {
    /// Falls back to `coracle` if the user agent is not a valid header value.
    fn from(user_agent: &T) -> Self {
        let user_agent = HeaderValue::from_str(user_agent.as_ref());
        Self { user_agent: user_agent.unwrap_or_else(|_| HeaderValue::from_static("coracle")), metrics: None }
    }
}

/// A client that calls `handler` directly, as `user`.
///
/// Must be called inside a tokio runtime. Upgrading requests (exec, attach, port-forward) do not
/// work through it: a bare router has no connection to upgrade.
pub fn in_process(handler: Handler, user: UserInfo, options: impl Into<ClientOptions>) -> kube::Client {
    connect_in_process(handler, user, options.into())
}

fn connect_in_process(handler: Handler, user: UserInfo, options: ClientOptions) -> kube::Client {
    let service = tower::service_fn(move |request: Request<Body>| {
        let handler = handler.clone();
        let user = user.clone();
        let ClientOptions { user_agent, metrics } = options.clone();
        async move {
            let (mut parts, body) = request.into_parts();
            let body = body.collect_bytes().await.map_err(BoxError::from)?;
            parts.extensions.insert(user);
            parts.headers.insert(USER_AGENT, user_agent);
            let method = parts.method.clone();
            let started = Instant::now();
            let result = handler(Request::from_parts(parts, ServerBody::from(body))).await;
            if let Some(metrics) = metrics {
                metrics.record(&method, IN_PROCESS_HOST, started, &result);
            }
            result.map_err(BoxError::from)
        }
    });
    kube::Client::new(service, DEFAULT_NAMESPACE)
}

/// Reads a kubeconfig file, or merges a list of them as kubectl does with `KUBECONFIG`: those that are missing are skipped, and
/// the first that sets a value wins.
///
/// # Errors
/// If a file cannot be read, or none exists.
pub fn read_kubeconfig(list: &Path) -> Result<Kubeconfig, Error> {
    let mut files: Vec<_> = std::env::split_paths(list).filter(|file| file.exists()).collect();
    if files.is_empty() || list.exists() {
        files = vec![list.to_owned()];
    }
    files.iter().try_fold(Kubeconfig::default(), |merged, file| {
        let unusable = |source| Error::Kubeconfig { path: file.display().to_string(), source };
        let mut next = Kubeconfig::read_from(file).map_err(unusable)?;
        next.current_context.take_if(|name| name.is_empty());
        merged.merge(next).map_err(unusable)
    })
}

/// Resolves a context. As in client-go, `HTTPS_PROXY` does not apply to a server on loopback.
///
/// # Errors
/// When the context is missing or its credentials cannot be loaded.
pub fn load_config(
    kubeconfig: Kubeconfig,
    options: &KubeConfigOptions,
) -> BoxFuture<'_, Result<kube::Config, kube::config::KubeconfigError>> {
    Box::pin(load_config_inner(kubeconfig, options))
}

async fn load_config_inner(
    kubeconfig: Kubeconfig,
    options: &KubeConfigOptions,
) -> Result<kube::Config, kube::config::KubeconfigError> {
    let clusters = kubeconfig.clusters.iter().filter_map(|named| named.cluster.as_ref());
    let configured: Vec<http::Uri> =
        clusters.filter_map(|cluster| cluster.proxy_url.as_ref()?.parse().ok()).collect();
    let mut config = kube::Config::from_custom_kubeconfig(kubeconfig, options).await?;
    let host = config.cluster_url.host().unwrap_or_default().trim_matches(['[', ']']);
    if host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback()) {
        config.proxy_url = config.proxy_url.take().filter(|url| configured.contains(url));
    }
    Ok(config)
}

/// A client of the server that the current context names; see [`read_kubeconfig`].
///
/// Must be called inside a tokio runtime. Upgrading requests do not work through it: it speaks HTTP/2 where the
/// server does.
///
/// # Errors
/// When the file cannot be read or its credentials cannot be used. The server is not contacted.
pub fn remote(
    kubeconfig: &Path,
    options: impl Into<ClientOptions>,
) -> BoxFuture<'_, Result<kube::Client, Error>> {
    connect_with_kubeconfig(kubeconfig, options.into())
}

fn connect_with_kubeconfig(
    kubeconfig: &Path,
    options: ClientOptions,
) -> BoxFuture<'_, Result<kube::Client, Error>> {
    Box::pin(async move {
        let unusable = |source| Error::Kubeconfig { path: kubeconfig.display().to_string(), source };
        let read = read_kubeconfig(kubeconfig)?;
        let config = load_config(read, &KubeConfigOptions::default()).await;
        remote_with_config(config.map_err(unusable)?, options)
    })
}

/// Like [`remote`], for a context that [`load_config`] has resolved.
///
/// # Errors
/// When the credentials cannot be used. The server is not contacted.
pub fn remote_with_config(config: kube::Config, options: ClientOptions) -> Result<kube::Client, Error> {
    let server = config.cluster_url.to_string();
    let client_error =
        |source: kube::Error| Error::Client { server: server.clone(), source: Box::new(source) };
    if config.proxy_url.is_some() {
        return through_proxy(config, options.metrics).map_err(client_error);
    }
    let name = config.tls_server_name.clone().map(ServerName::try_from).transpose();
    let name = name.map_err(|_| Error::Url { url: config.tls_server_name.clone().unwrap_or_default() })?;
    let tls = config.rustls_client_config().map_err(client_error)?;
    let servers = ApiServers::single(&config.cluster_url)?;
    let failover = Failover::new(servers, tls, name);
    build_client(config, failover, options).map_err(client_error)
}

/// Uses kube's own stack, which knows which proxy types it was built with and reports unsupported ones.
fn through_proxy(config: kube::Config, metrics: Option<ClientMetrics>) -> Result<kube::Client, kube::Error> {
    let host = config.cluster_url.authority().map(ToString::to_string).unwrap_or_default();
    let client = kube::Client::try_from(config)?;
    let Some(metrics) = metrics else { return Ok(client) };
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();
        let metrics = metrics.clone();
        let host = host.clone();
        async move {
            let method = request.method().clone();
            let started = Instant::now();
            let result = client.send(request).await;
            metrics.record(&method, &host, started, &result);
            result
        }
    });
    Ok(kube::Client::new(service, namespace))
}

/// A client for `servers` with this TLS config, whose certificate may rotate while in use. `token`, if given,
/// is sent as a bearer token. Clients that share `servers` fail over together.
///
/// Must be called inside a tokio runtime.
///
/// # Errors
/// If the token is not a valid header value. No server is contacted.
pub fn remote_with_tls(
    servers: &ApiServers,
    tls: rustls::ClientConfig,
    token: Option<String>,
    options: impl Into<ClientOptions>,
) -> Result<kube::Client, Error> {
    let auth = AuthInfo { token: token.map(Into::into), ..AuthInfo::default() };
    authenticated(servers, tls, auth, options.into())
}

/// Like [`remote_with_tls`], but impersonates `user`, which the certificate's subject must be authorized to do.
///
/// # Errors
/// As [`remote_with_tls`].
pub fn remote_impersonating(
    servers: &ApiServers,
    tls: rustls::ClientConfig,
    user: &str,
    options: impl Into<ClientOptions>,
) -> Result<kube::Client, Error> {
    let auth = AuthInfo { impersonate: Some(user.to_owned()), ..AuthInfo::default() };
    authenticated(servers, tls, auth, options.into())
}

fn authenticated(
    servers: &ApiServers,
    tls: rustls::ClientConfig,
    auth: AuthInfo,
    options: ClientOptions,
) -> Result<kube::Client, Error> {
    let url = servers.urls().remove(0);
    let mut config = kube::Config::new(url.parse().map_err(|_| Error::Url { url: url.clone() })?);
    config.auth_info = auth;
    let client_error = |source| Error::Client { server: url, source: Box::new(source) };
    build_client(config, Failover::new(servers.clone(), tls, None), options).map_err(client_error)
}

fn build_client(
    mut config: kube::Config,
    failover: Failover,
    options: ClientOptions,
) -> Result<kube::Client, kube::Error> {
    config.headers.push((USER_AGENT, options.user_agent));
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(failover.with_metrics(options.metrics));
    Ok(kube::Client::new(service, config.default_namespace))
}

/// Returns a component's user agent; the part before the slash becomes its field manager. Standard components
/// use the upstream names, which tools rely on to recognize field owners.
#[must_use]
pub fn user_agent(component: &str) -> String {
    let program = match component {
        "kubelet" => "kubelet".to_owned(),
        "controller-manager" | "proxy" | "scheduler" => format!("kube-{component}"),
        own => format!("coracle-{own}"),
    };
    format!("{program}/{}", coracle_api::VERSION)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_list_of_kubeconfigs_is_merged() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = "current-context: b\nclusters: [{name: c, cluster: {server: 'https://a.test'}}]";
        for (name, text) in [
            ("empty", ""),
            ("unset", "current-context: ''"),
            ("context", "current-context: a"),
            ("with:colon", cluster),
            ("cluster", cluster),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let read = |names: &[&str]| {
            let list: Vec<_> = names.iter().map(|name| dir.path().join(name).display().to_string()).collect();
            let config = super::read_kubeconfig(list.join(":").as_ref()).ok()?;
            Some((config.current_context?, config.clusters.len()))
        };
        assert_eq!(read(&["missing", "empty", "unset", "context", "cluster"]), Some(("a".to_owned(), 1)));
        assert_eq!(read(&["with:colon"]), Some(("b".to_owned(), 1)));
        assert!(super::read_kubeconfig(&dir.path().join("missing")).is_err());
    }
}

//! Builds a `kube::Client`, either over an in-process router or over the network.
//!
//! In-process, a request is a function call: no sockets, no TLS, no identity header. The caller's identity is
//! a typed request extension, which the API server trusts because network requests cannot set it.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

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

/// A client that calls `handler` directly, as `user`.
///
/// Must be called inside a tokio runtime. Upgrading requests (exec, attach, port-forward) do not
/// work through it: a bare router has no connection to upgrade.
pub fn in_process(handler: Handler, user: UserInfo, user_agent: &str) -> kube::Client {
    let agent = agent_value(user_agent);
    let service = tower::service_fn(move |request: Request<Body>| {
        let (handler, user, agent) = (handler.clone(), user.clone(), agent.clone());
        async move {
            let (mut parts, body) = request.into_parts();
            let body = body.collect_bytes().await.map_err(BoxError::from)?;
            parts.extensions.insert(user);
            parts.headers.insert(USER_AGENT, agent);
            let request = Request::from_parts(parts, ServerBody::from(body));
            handler(request).await.map_err(BoxError::from)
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
        Kubeconfig::read_from(file).and_then(|next| merged.merge(next)).map_err(unusable)
    })
}

/// Resolves a context. As in client-go, `HTTPS_PROXY` does not apply to a server on loopback.
///
/// # Errors
/// When the context is missing or its credentials cannot be loaded.
pub async fn load_config(
    kubeconfig: Kubeconfig,
    options: &KubeConfigOptions,
) -> Result<kube::Config, kube::config::KubeconfigError> {
    let clusters = kubeconfig.clusters.iter().filter_map(|named| named.cluster.as_ref());
    let configured: Vec<http::Uri> = clusters.filter_map(|it| it.proxy_url.as_ref()?.parse().ok()).collect();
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
pub async fn remote(kubeconfig: &Path, user_agent: &str) -> Result<kube::Client, Error> {
    let unusable = |source| Error::Kubeconfig { path: kubeconfig.display().to_string(), source };
    let read = read_kubeconfig(kubeconfig)?;
    let config = load_config(read, &KubeConfigOptions::default()).await;
    let config = config.map_err(unusable)?;
    let server = config.cluster_url.to_string();
    let client_error =
        |source: kube::Error| Error::Client { server: server.clone(), source: Box::new(source) };
    if config.proxy_url.is_some() {
        // kube's own stack knows which proxy types it was built with, and reports unsupported ones.
        return kube::Client::try_from(config).map_err(client_error);
    }
    let name = config.tls_server_name.clone().map(ServerName::try_from).transpose();
    let name = name.map_err(|_| Error::Url { url: config.tls_server_name.clone().unwrap_or_default() })?;
    let tls = config.rustls_client_config().map_err(client_error)?;
    let servers = ApiServers::single(&config.cluster_url)?;
    let failover = Failover::new(servers, tls, name);
    build_client(config, failover, user_agent).map_err(client_error)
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
    user_agent: &str,
) -> Result<kube::Client, Error> {
    let auth = AuthInfo { token: token.map(Into::into), ..AuthInfo::default() };
    authenticated(servers, tls, auth, user_agent)
}

/// Like [`remote_with_tls`], but impersonates `user`, which the certificate's subject must be authorized to do.
///
/// # Errors
/// As [`remote_with_tls`].
pub fn remote_impersonating(
    servers: &ApiServers,
    tls: rustls::ClientConfig,
    user: &str,
    user_agent: &str,
) -> Result<kube::Client, Error> {
    let auth = AuthInfo { impersonate: Some(user.to_owned()), ..AuthInfo::default() };
    authenticated(servers, tls, auth, user_agent)
}

fn authenticated(
    servers: &ApiServers,
    tls: rustls::ClientConfig,
    auth: AuthInfo,
    user_agent: &str,
) -> Result<kube::Client, Error> {
    let url = servers.urls().remove(0);
    let mut config = kube::Config::new(url.parse().map_err(|_| Error::Url { url: url.clone() })?);
    config.auth_info = auth;
    let client_error = |source| Error::Client { server: url, source: Box::new(source) };
    build_client(config, Failover::new(servers.clone(), tls, None), user_agent).map_err(client_error)
}

fn build_client(
    mut config: kube::Config,
    failover: Failover,
    user_agent: &str,
) -> Result<kube::Client, kube::Error> {
    config.headers.push((USER_AGENT, agent_value(user_agent)));
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(failover);
    Ok(kube::Client::new(service, config.default_namespace))
}

/// Falls back to `coracle` if the user agent is not a valid header value.
fn agent_value(user_agent: &str) -> HeaderValue {
    HeaderValue::from_str(user_agent).unwrap_or_else(|_| HeaderValue::from_static("coracle"))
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
        for (name, text) in
            [("empty", ""), ("context", "current-context: a"), ("with:colon", cluster), ("cluster", cluster)]
        {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let read = |names: &[&str]| {
            let list: Vec<_> = names.iter().map(|name| dir.path().join(name).display().to_string()).collect();
            let config = super::read_kubeconfig(list.join(":").as_ref()).ok()?;
            Some((config.current_context?, config.clusters.len()))
        };
        assert_eq!(read(&["missing", "empty", "context", "cluster"]), Some(("a".to_owned(), 1)));
        assert_eq!(read(&["with:colon"]), Some(("b".to_owned(), 1)));
        assert!(super::read_kubeconfig(&dir.path().join("missing")).is_err());
    }
}

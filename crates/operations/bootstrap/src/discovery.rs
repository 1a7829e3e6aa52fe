//! Discovers the cluster CA from a server and verifies it against a fingerprint, such as that in a join token.
//! Also discovers what a token grants.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_api::user::UserInfo;
use coracle_client::{ApiServers, remote_with_tls, user_agent};
use coracle_objects::node_grant::NodeGrant;
use coracle_pki::{TrustBundle, tls};
use futures::future::{BoxFuture, FutureExt as _, select_ok};
use http::uri::Uri;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::token::JoinToken;

/// Timeout for fetching the CA from one server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The source of a fingerprint, in errors.
const TOKEN_PIN: &str = "the join token";

/// Queries the servers at `urls` for what a node would become by joining with `token`.
///
/// # Errors
/// If no server responds, or the token is rejected.
pub fn discover_grant<'a>(urls: &'a [String], token: &'a JoinToken) -> BoxFuture<'a, Result<NodeGrant>> {
    Box::pin(async move {
        let servers = ApiServers::new(urls)?;
        let (_, ca_pem) = discover_ca(&servers, token).await?;
        let tls = TrustBundle::new(&ca_pem)?.client(None)?;
        let client = remote_with_tls(&servers, tls, Some(token.bearer()), &user_agent("join"))?;

        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
        let request = http::Request::post("/apis/authentication.k8s.io/v1/selfsubjectreviews")
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(review.to_string().into_bytes())?;
        let review = tokio::time::timeout(REQUEST_TIMEOUT, client.request::<Value>(request)).await??;
        let user: UserInfo = serde_json::from_value(review["status"]["userInfo"].clone())?;
        Ok(NodeGrant::from_extra(&user.extra))
    })
}

/// Returns the URL and CA of the first server that responds.
pub(crate) async fn discover_ca(servers: &ApiServers, token: &JoinToken) -> Result<(String, String)> {
    let attempts: Vec<_> = servers.urls().into_iter().map(|url| discover_at(url, token).boxed()).collect();
    ensure!(!attempts.is_empty(), "no server URL specified");
    Ok(select_ok(attempts).await?.0)
}

async fn discover_at(url: String, token: &JoinToken) -> Result<(String, String)> {
    let presented = tokio::time::timeout(REQUEST_TIMEOUT, fetch_ca(&url, token)).await;
    let presented = presented.unwrap_or_else(|_| bail!("timed out after {}s", REQUEST_TIMEOUT.as_secs()));
    let ca_pem = presented.with_context(|| format!("failed to join through {url}"))?;
    Ok((url, ca_pem))
}

/// Returns the CA that the server presents, if it matches the token's fingerprint.
async fn fetch_ca(url: &str, token: &JoinToken) -> Result<String> {
    let server: Uri = url.parse()?;
    let host = server.host().unwrap_or_default();
    let port = server.port_u16().with_context(|| format!("invalid server URL {url}: missing port"))?;
    pinned_ca(host, port, token.ca_fingerprint, TOKEN_PIN).await
}

/// Returns the CA that a server presents, if it has this fingerprint. Errors name the fingerprint's `source`.
///
/// # Errors
/// If the server is unreachable or belongs to another cluster.
pub fn pinned_ca<'a>(
    host: &'a str,
    port: u16,
    fingerprint: [u8; 32],
    source: &'a str,
) -> BoxFuture<'a, Result<String>> {
    Box::pin(async move {
        let stream = connect_pinned(host, port, fingerprint, source).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        tls::find_pinned_ca(chain, fingerprint).with_context(|| {
            format!("the server's certificate chain does not contain the CA pinned by {source}")
        })
    })
}

/// Opens a TLS connection to a server, verified against the CA that the token pins.
///
/// # Errors
/// If the server is unreachable or belongs to another cluster.
pub fn connect<'a>(
    host: &'a str,
    port: u16,
    token: &'a JoinToken,
) -> BoxFuture<'a, Result<TlsStream<TcpStream>>> {
    Box::pin(connect_pinned(host, port, token.ca_fingerprint, TOKEN_PIN))
}

async fn connect_pinned(
    host: &str,
    port: u16,
    fingerprint: [u8; 32],
    source: &str,
) -> Result<TlsStream<TcpStream>> {
    let url = format!("https://{host}:{port}").parse().context("invalid server address")?;
    let stream = coracle_dialer::connect(url, coracle_dialer::DEAD_PEER_TIMEOUT)
        .await
        .context("failed to connect to the server")?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let connector = TlsConnector::from(Arc::new(tls::pinned_client(fingerprint)?));
    let name = ServerName::try_from(host.to_owned()).context("invalid server host name")?;
    let connected = connector.connect(name, stream).await;
    connected.with_context(|| format!("failed to verify the server against the CA pinned by {source}"))
}

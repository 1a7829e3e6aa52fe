//! A plain HTTPS client that opens one connection per request.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api_semantics::decode;
use coracle_pki::{Credential, tls};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, WARNING};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kube::config::Kubeconfig;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::{Map, Value};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Response timeout.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The server's address, and TLS settings with and without the administrator's certificate.
pub(super) struct Server {
    address: String,
    administrator: Arc<ClientConfig>,
    anonymous: Arc<ClientConfig>,
}

/// A fully read response.
pub(super) struct ApiResponse {
    pub(super) code: u16,
    /// The parsed JSON, or the raw text if it is not JSON.
    pub(super) body: Value,
    pub(super) warnings: usize,
}

impl Server {
    /// Reads a kubeconfig with inline certificates.
    pub(super) fn from_kubeconfig(kubeconfig: &Path) -> Result<Self> {
        let config = Kubeconfig::read_from(kubeconfig)?;
        let cluster = config.clusters.into_iter().next().and_then(|one| one.cluster).context("no cluster")?;
        let user = config.auth_infos.into_iter().next().and_then(|one| one.auth_info).context("no user")?;
        let pem = |data: Option<String>| -> Result<String> {
            Ok(String::from_utf8(STANDARD.decode(data.context("a certificate or key is missing")?)?)?)
        };
        let user = serde_json::to_value(&user)?;
        let own = |key: &str| pem(user[key].as_str().map(str::to_owned));
        let credential =
            Credential { cert_pem: own("client-certificate-data")?, key_pem: own("client-key-data")? };
        let authority = pem(cluster.certificate_authority_data)?;
        let url = cluster.server.context("the kubeconfig names no server")?;
        Ok(Self {
            address: url.trim_start_matches("https://").to_owned(),
            administrator: Arc::new(tls::client(Some(&credential), &authority)?),
            anonymous: Arc::new(tls::client(None, &authority)?),
        })
    }

    /// Sends a request and returns once the response head arrives. With an `Authorization` header the client
    /// certificate is omitted, since it would take precedence; an empty header means anonymous.
    pub(super) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &Map<String, Value>,
        body: Option<String>,
    ) -> Result<Response<Incoming>> {
        let has = |name: &http::HeaderName| headers.keys().any(|key| key.eq_ignore_ascii_case(name.as_str()));
        let config = if has(&AUTHORIZATION) { &self.anonymous } else { &self.administrator };
        let stream = TcpStream::connect(&self.address).await?;
        let stream =
            TlsConnector::from(config.clone()).connect(ServerName::try_from("127.0.0.1")?, stream).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let mut request = Request::builder().method(method).uri(path).header(HOST, &self.address);
        if !has(&ACCEPT) {
            request = request.header(ACCEPT, "application/json");
        }
        if body.is_some() && !has(&CONTENT_TYPE) {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        for (name, value) in headers {
            let value = value.as_str().unwrap_or_default();
            if !value.is_empty() {
                request = request.header(name, value);
            }
        }
        let response = sender.send_request(request.body(body.unwrap_or_default())?);
        Ok(tokio::time::timeout(TIMEOUT, response).await.context("timed out waiting for a response")??)
    }

    /// Sends a request and reads the whole response.
    pub(super) async fn call(
        &self,
        method: &str,
        path: &str,
        headers: &Map<String, Value>,
        body: Option<String>,
    ) -> Result<ApiResponse> {
        let response = self.send(method, path, headers, body).await?;
        let code = response.status().as_u16();
        let warnings = response.headers().get_all(WARNING).iter().count();
        let body = tokio::time::timeout(TIMEOUT, response.into_body().collect()).await??.to_bytes();
        let text = || Value::String(String::from_utf8_lossy(&body).into_owned());
        Ok(ApiResponse { code, body: decode::stored(&body).unwrap_or_else(|_| text()), warnings })
    }
}

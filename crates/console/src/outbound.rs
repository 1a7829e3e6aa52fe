//! Calls to servers that an administrator has configured: an issuer, a Prometheus. Redirects are not followed.

use std::error::Error;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_pki::tls;
use http::{Request, StatusCode, header};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use tokio::sync::{OnceCell, Semaphore};

use crate::wire;

/// Timeout for a call; 502 on expiry.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum response size; larger ones yield 502.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// Maximum number of concurrent calls. Waiting counts toward the timeout.
const CALLS_MAX: usize = 16;

/// A lazily initialized HTTP client.
#[derive(Debug)]
pub(crate) struct Outbound {
    /// The server's name, for error messages.
    name: &'static str,
    /// Its CAs; empty to use the system's.
    ca_pem: String,
    permits: Semaphore,
    /// The same type as in `coracle volume`, so that it is compiled once.
    client: OnceCell<Client<HttpsConnector<HttpConnector>, Body>>,
}

impl Outbound {
    pub(crate) fn new(name: &'static str, ca_pem: String) -> Self {
        Self { name, ca_pem, permits: Semaphore::new(CALLS_MAX), client: OnceCell::new() }
    }

    /// Sends a request, with `form` as its body unless empty. Returns the status and the parsed JSON.
    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        mut request: http::request::Builder,
        form: String,
    ) -> Result<(StatusCode, T), Status> {
        if !form.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let request = request.header(header::ACCEPT, "application/json").body(Body::from(form));
        let request = request.map_err(|error| self.bad_gateway(error))?;
        let result = tokio::time::timeout(CALL_TIMEOUT, self.exchange(request)).await;
        let (status, body) = result.map_err(|error| self.bad_gateway(error))??;
        let value = serde_json::from_slice(&body);
        Ok((status, value.map_err(|error| self.bad_gateway(format_args!("it answers {status}: {error}")))?))
    }

    /// Builds a 502 that names the upstream server.
    pub(crate) fn bad_gateway(&self, reason: impl std::fmt::Display) -> Status {
        Status::failure(502, "BadGateway", format!("{}: {reason}", self.name))
    }

    async fn exchange(&self, request: Request<Body>) -> Result<(StatusCode, Bytes), Status> {
        let _permit = self.permits.acquire().await;
        let client = self.client.get_or_try_init(async || {
            let mut tls = match self.ca_pem.as_str() {
                // An empty system trust store is not an error, since plain HTTP does not need one.
                "" => {
                    ClientConfig::builder().with_root_certificates(tls::system_roots()).with_no_client_auth()
                }
                ca_pem => tls::third_party_client(None, ca_pem).map_err(|error| self.bad_gateway(error))?,
            };
            tls.alpn_protocols.clear();
            let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
            Ok::<_, Status>(Client::builder(TokioExecutor::new()).build(connector.build()))
        });
        let response = client.await?.request(request).await.map_err(|error| {
            let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
            self.bad_gateway(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
        })?;
        let status = response.status();
        let body = wire::read_body(Body::new(response.into_body()), RESPONSE_BYTES_MAX).await;
        Ok((status, body.map_err(|status| self.bad_gateway(status.message))?))
    }
}

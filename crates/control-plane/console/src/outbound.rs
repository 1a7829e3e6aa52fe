//! Calls to servers that an administrator has configured: an issuer, a Prometheus. Redirects are not followed.

use std::time::Duration;

use coracle_api::status::Status;
use coracle_dialer::http_client::{Client, full, timeout};
use coracle_pki::tls;
use http::{StatusCode, header};
use serde::de::DeserializeOwned;
use tokio::sync::{OnceCell, Semaphore};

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
    client: OnceCell<Client>,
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
        let request = request.header(header::ACCEPT, "application/json").body(full(form));
        let request = request.map_err(|error| self.bad_gateway(error))?;
        let client = self.client.get_or_try_init(async || self.build_client()).await?;
        let exchange = timeout(CALL_TIMEOUT, async {
            let _permit = self.permits.acquire().await;
            client.fetch(request, RESPONSE_BYTES_MAX).await
        });
        let response = exchange.await.map_err(|error| self.bad_gateway(error))?;
        let status = response.status();
        let value = serde_json::from_slice(response.body());
        Ok((
            status,
            value.map_err(|error| {
                self.bad_gateway(format_args!("the server responded with status {status}: {error}"))
            })?,
        ))
    }

    /// Builds a 502 that names the upstream server.
    pub(crate) fn bad_gateway(&self, reason: impl std::fmt::Display) -> Status {
        Status::failure(502, "BadGateway", format!("{}: {reason}", self.name))
    }

    fn build_client(&self) -> Result<Client, Status> {
        let tls = match self.ca_pem.as_str() {
            "" => tls::system_client(),
            ca_pem => tls::third_party_client(None, ca_pem),
        };
        tls.map(Client::direct).map_err(|error| self.bad_gateway(error))
    }
}

//! HTTP requests with small answers, bounded in time and size.

use std::time::Duration;

use bytes::Bytes;
use http::header::{HeaderValue, RETRY_AFTER, USER_AGENT};
use http::{Request, Response, request};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use serde::Deserialize;

use crate::Error;

/// For one request with its answer. A DNS webhook takes longest, since it waits for name servers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Of an answer; a chain of certificates has a few thousand. Beyond it the request fails.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Of a server's explanation, which goes into events; the rest is cut off.
const DETAIL_CHARS_MAX: usize = 500;

/// Sends requests, with or without TLS. Cheap to clone.
#[derive(Clone)]
pub struct Transport(Client<HttpsConnector<HttpConnector>, Full<Bytes>>);

/// A problem document (RFC 7807).
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Problem {
    r#type: String,
    detail: String,
}

impl Transport {
    /// Trusts the machine's authorities, and those in `ca_pem`.
    ///
    /// # Errors
    /// When there are none at all.
    pub fn new(ca_pem: &str) -> Result<Self, Error> {
        let mut tls = coracle_pki::tls::public_client_and(None, ca_pem)?;
        tls.alpn_protocols.clear();
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().build();
        Ok(Self(Client::builder(TokioExecutor::new()).build(connector)))
    }

    /// The answer, whatever its status is.
    ///
    /// # Errors
    /// When none comes.
    pub async fn send(&self, request: request::Builder, body: Vec<u8>) -> Result<Response<Bytes>, Error> {
        let url = request.uri_ref().map(ToString::to_string).unwrap_or_default();
        let request = request.header(USER_AGENT, concat!("coracle-acme/", env!("CARGO_PKG_VERSION")));
        let exchange = async {
            let request: Request<Full<Bytes>> = request.body(body.into())?;
            let (head, body) = self.0.request(request).await?.into_parts();
            Ok(Response::from_parts(head, Limited::new(body, BODY_BYTES_MAX).collect().await?.to_bytes()))
        };
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        answer
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|source| Error::Unreachable { url, source })
    }
}

impl Problem {
    pub(crate) fn into_error(self, retry_after: Option<Duration>) -> Error {
        let kind =
            self.r#type.rsplit(':').next().unwrap_or_default().chars().take(DETAIL_CHARS_MAX).collect();
        Error::Refused { kind, detail: self.detail.chars().take(DETAIL_CHARS_MAX).collect(), retry_after }
    }
}

/// The answer, if its status is one of success.
pub(crate) fn successful(response: Response<Bytes>) -> Result<Response<Bytes>, Error> {
    if response.status().is_success() {
        return Ok(response);
    }
    let mut problem = serde_json::from_slice(response.body()).unwrap_or_else(|_| Problem {
        detail: String::from_utf8_lossy(response.body()).into_owned(),
        ..Problem::default()
    });
    if problem.r#type.is_empty() {
        problem.r#type = response.status().to_string();
    }
    Err(problem.into_error(retry_after(&response)))
}

/// `Retry-After`, which has seconds or a date.
pub(crate) fn retry_after(response: &Response<Bytes>) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER).map(HeaderValue::to_str)?.ok()?;
    text.parse().ok().map(Duration::from_secs).or_else(|| {
        let date = DateTimeParser::new().parse_timestamp(text).ok()?;
        date.duration_since(Timestamp::now()).try_into().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_says_when_to_come_back() {
        let problem = r#"{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many"}"#;
        for (header, body, message, least_s) in [
            ("120", problem, "rateLimited: too many", Some(120)),
            ("Fri, 01 Jan 2100 00:00:00 GMT", problem, "rateLimited: too many", Some(1_000_000)),
            ("soon", "busy", "429 Too Many Requests: busy", None),
        ] {
            let response =
                Response::builder().status(429).header(RETRY_AFTER, header).body(body.into()).unwrap();
            let error = successful(response).unwrap_err();
            assert_eq!(error.to_string(), message);
            let Error::Refused { retry_after, .. } = error else { panic!("{error}") };
            assert_eq!(retry_after.map(|it| it.as_secs().min(1_000_000)), least_s);
        }
    }
}

//! An HTTP client for small responses, with a timeout and a size limit.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use coracle_dialer::http_client::{Client, full, timeout};
use http::header::{HeaderValue, RETRY_AFTER, USER_AGENT};
use http::{Request, Response, StatusCode, request};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;

use crate::Error;

/// Covers a request and its response. DNS webhooks are slowest, since they wait for name servers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// A larger response body fails the request. A certificate chain is a few kilobytes.
const BODY_BYTES_MAX: usize = 1 << 20;
/// A longer `Retry-After` is clamped to this.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// Sends requests, with or without TLS. Cheap to clone.
#[derive(Clone)]
pub struct Transport(Client);

impl Transport {
    /// Trusts the system's root certificates and those in `ca_pem`.
    ///
    /// # Errors
    /// If there are no root certificates at all.
    pub fn new(ca_pem: &str) -> Result<Self, Error> {
        Ok(Self(Client::direct(coracle_pki::tls::public_client_with_ca(None, ca_pem)?)))
    }

    /// Sends a request and returns the response, whatever its status.
    ///
    /// # Errors
    /// If the request fails or times out, or the body is too large.
    pub async fn send(&self, request: request::Builder, body: Vec<u8>) -> Result<Response<Bytes>, Error> {
        let url = request.uri_ref().map(ToString::to_string).unwrap_or_default();
        let request = request.header(USER_AGENT, concat!("coracle-acme/", env!("CARGO_PKG_VERSION")));
        let exchange = async {
            let request = request.body(full(body))?;
            Ok(timeout(REQUEST_TIMEOUT, self.0.fetch(request, BODY_BYTES_MAX)).await?)
        };
        exchange.await.map_err(|source| Error::Unreachable { url, source })
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            head.headers.remove(USER_AGENT);
            let mut request = Request::builder().method(head.method).uri(head.uri);
            request.headers_mut().into_iter().for_each(|headers| headers.clone_from(&head.headers));
            let response = transport.send(request, body.to_bytes().into()).await.and_then(sanitize_response);
            Ok(response.map_err(|error| instant_acme::Error::Other(error.into()))?.map(Full::new).into())
        })
    }
}

/// Adapts a response for `instant-acme`, which drops `Retry-After` from errors and panics if it overflows the
/// clock. A 400 passes through: it may be a stale nonce, which the library retries.
fn sanitize_response(mut response: Response<Bytes>) -> Result<Response<Bytes>, Error> {
    if let Some(delay) = retry_after(&response) {
        response.headers_mut().insert(RETRY_AFTER, delay.as_secs().into());
    } else {
        response.headers_mut().remove(RETRY_AFTER);
    }
    if response.status() == StatusCode::BAD_REQUEST { Ok(response) } else { error_for_status(response) }
}

/// Turns a non-2xx response into an error.
pub(crate) fn error_for_status(response: Response<Bytes>) -> Result<Response<Bytes>, Error> {
    if response.status().is_success() {
        return Ok(response);
    }
    let mut problem = serde_json::from_slice(response.body()).unwrap_or_else(|_| Problem {
        r#type: None,
        detail: Some(String::from_utf8_lossy(response.body()).into_owned()),
        status: None,
        subproblems: Vec::new(),
    });
    problem.r#type.get_or_insert_with(|| response.status().to_string());
    Err(Error::from_problem(&problem, retry_after(&response)))
}

/// Parses `Retry-After`, given as seconds or a date.
fn retry_after(response: &Response<Bytes>) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER).map(HeaderValue::to_str)?.ok()?;
    let delay = text.trim().parse().ok().map(Duration::from_secs).or_else(|| {
        let date = DateTimeParser::new().parse_timestamp(text).ok()?;
        date.duration_since(Timestamp::now()).try_into().ok()
    });
    delay.map(|delay| delay.min(RETRY_AFTER_MAX))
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
            ("18446744073709551615", problem, "rateLimited: too many", Some(1_000_000)),
            ("soon", "busy", "429 Too Many Requests: busy", None),
        ] {
            let response =
                Response::builder().status(429).header(RETRY_AFTER, header).body(body.into()).unwrap();
            let error = sanitize_response(response).unwrap_err();
            let error = Error::from(instant_acme::Error::Other(error.into()));
            assert_eq!(error.to_string(), message);
            let Error::Refused { retry_after, .. } = error else { panic!("{error}") };
            assert_eq!(retry_after.map(|delay| delay.as_secs().min(1_000_000)), least_s);
        }
    }
}

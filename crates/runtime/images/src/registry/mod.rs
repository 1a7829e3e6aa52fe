//! A client of registries: the OCI distribution API 1.1, as far as pulling and pushing need it.
//!
//! A [`Session`] is one repository on one server. It answers authentication challenges, bounds response sizes
//! and verifies manifests; streamed blobs are verified by the caller.
//!
//! We do not use `oci-client` 0.18: it cannot present a client certificate (which nodes need for the
//! cluster's registry), reads manifests without a size limit, and panics on machines without CAs.

pub(crate) mod auth;
pub(crate) mod hosts;
pub(crate) mod http;
mod referral;
mod send;

use std::collections::HashMap;
use std::time::Duration;

use ::http::header::{ACCEPT, CONTENT_TYPE, LOCATION};
use ::http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use bytes::Bytes;
use coracle_dialer::http_client::Incoming;
use http_body_util::{BodyExt, Limited};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use crate::Digest;
use crate::oci::{DOCUMENT_BYTES_MAX, media};
use auth::Credentials;
use hosts::{Endpoint, host_of};
use http::{HttpClient, Payload, resolve_location};

/// Maximum size of an error body, token response or small blob.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Timeout for reading a manifest or other buffered response body.
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// A registry request failed.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// The connection failed or was interrupted.
    #[error("failed to reach {host}: {reason}")]
    Unreachable {
        /// The server.
        host: String,
        /// The underlying error.
        reason: String,
    },
    /// Credentials are missing or insufficient.
    #[error("{host} denied access to {repository}: {reason}")]
    Unauthorized {
        /// The server.
        host: String,
        /// The requested repository.
        repository: String,
        /// The server's error message.
        reason: String,
    },
    /// The server returned 404.
    #[error("{what} not found at {host}")]
    NotFound {
        /// The server.
        host: String,
        /// The requested object.
        what: String,
    },
    /// The server returned another unexpected status.
    #[error("{host} returned {code}: {reason}")]
    Refused {
        /// The server.
        host: String,
        /// The status code.
        code: u16,
        /// The server's error message.
        reason: String,
    },
    /// The response is invalid.
    #[error("invalid response from {host}: {problem}")]
    Invalid {
        /// The server.
        host: String,
        /// The reason the response is invalid.
        problem: String,
    },
}

impl RegistryError {
    /// Whether a retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Refused { code, .. } => *code >= 500 || *code == 429,
            _ => false,
        }
    }
}

/// One repository at one server.
pub(crate) struct Session {
    endpoint: Endpoint,
    http: HttpClient,
    credentials: Credentials,
    repository: String,
    /// `pull`, or `pull,push`.
    actions: &'static str,
    /// The only host that gets `credentials` and the endpoint's headers.
    own_host: String,
    /// The `Authorization` header of each host: a configured token, or the response to that host's challenge.
    authorizations: Mutex<HashMap<String, HeaderValue>>,
}

impl Session {
    pub(crate) fn new(
        endpoint: Endpoint,
        http: HttpClient,
        credentials: Credentials,
        repository: &str,
        pushes: bool,
    ) -> Self {
        let bearer = (!credentials.registry_token.is_empty())
            .then(|| auth::authorization_header("Bearer", &credentials.registry_token))
            .flatten();
        // With an invalid URL, every request fails before it is sent.
        let own_host = endpoint.base.parse::<Uri>().map(|base| host_of(&base)).unwrap_or_default();
        let authorizations = bearer.into_iter().map(|bearer| (own_host.clone(), bearer)).collect();
        Self {
            endpoint,
            http,
            credentials,
            repository: repository.to_owned(),
            actions: if pushes { "pull,push" } else { "pull" },
            own_host,
            authorizations: Mutex::new(authorizations),
        }
    }

    /// Whether it may see content that anonymous clients cannot.
    pub(crate) fn has_credentials(&self) -> bool {
        self.credentials != Credentials::default()
    }

    /// The server's host and port, for messages.
    pub(crate) fn host(&self) -> String {
        let rest = self.endpoint.base.split_once("://").map_or(self.endpoint.base.as_str(), |(_, rest)| rest);
        rest.split('/').next().unwrap_or(rest).to_owned()
    }

    /// Fetches the manifest for a tag or digest, and verifies its digest.
    pub(crate) async fn manifest(&self, reference: &str) -> Result<(Bytes, Digest), RegistryError> {
        let response = self.request_manifest(Method::GET, reference).await?;
        let reported = content_digest(&response);
        let body = self.read_body(response, DOCUMENT_BYTES_MAX).await?;
        let digest = Digest::of(&body);
        let expected = reference.parse::<Digest>().ok().or(reported);
        if expected.is_some_and(|expected| expected != digest) {
            return Err(self.invalid(format!("digest mismatch for manifest {reference}: got {digest}")));
        }
        Ok((body, digest))
    }

    /// Resolves a tag with a HEAD request; `None` if the server reports no digest.
    pub(crate) async fn manifest_digest(&self, reference: &str) -> Result<Option<Digest>, RegistryError> {
        Ok(content_digest(&self.request_manifest(Method::HEAD, reference).await?))
    }

    async fn request_manifest(
        &self,
        method: Method,
        reference: &str,
    ) -> Result<Response<Incoming>, RegistryError> {
        let uri = self.uri(&format!("manifests/{reference}"))?;
        let mut headers = HeaderMap::new();
        for media_type in media::MANIFESTS {
            headers.append(ACCEPT, HeaderValue::from_static(media_type));
        }
        let response = self.send(&method, &uri, headers, &Payload::Empty).await?;
        self.expect_status(response, &[StatusCode::OK], &format!("{}:{reference}", self.repository)).await
    }

    /// Requests a blob. A server that ignores a range in `headers` returns 200 and the whole blob.
    pub(crate) async fn blob(
        &self,
        digest: &Digest,
        headers: HeaderMap,
    ) -> Result<Response<Incoming>, RegistryError> {
        let uri = self.uri(&format!("blobs/{digest}"))?;
        let response = self.send(&Method::GET, &uri, headers, &Payload::Empty).await?;
        let accepted = [StatusCode::OK, StatusCode::PARTIAL_CONTENT];
        self.expect_status(response, &accepted, &format!("blob {digest} of {}", self.repository)).await
    }

    /// Fetches a small blob into memory and verifies its digest.
    pub(crate) async fn small_blob(&self, digest: &Digest) -> Result<Bytes, RegistryError> {
        let response = self.blob(digest, HeaderMap::new()).await?;
        let body = self.read_body(response, RESPONSE_BYTES_MAX).await?;
        let found = Digest::of(&body);
        if found == *digest {
            Ok(body)
        } else {
            Err(self.invalid(format!("digest mismatch: expected {digest}, got {found}")))
        }
    }

    /// Whether the server has a blob.
    pub(crate) async fn has_blob(&self, digest: &Digest) -> Result<bool, RegistryError> {
        let uri = self.uri(&format!("blobs/{digest}"))?;
        let response = self.send(&Method::HEAD, &uri, HeaderMap::new(), &Payload::Empty).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        self.expect_status(response, &[StatusCode::OK], "blob").await.map(|_| true)
    }

    /// Sends a blob.
    pub(crate) async fn upload(&self, digest: &Digest, payload: &Payload) -> Result<(), RegistryError> {
        let begin = self.uri("blobs/uploads/")?;
        let (begin, response) =
            self.send_and_locate(&Method::POST, &begin, HeaderMap::new(), &Payload::Empty).await?;
        let response = self.expect_status(response, &[StatusCode::ACCEPTED], &self.repository).await?;
        let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
        let location = location.ok_or_else(|| self.invalid("missing Location header for blob upload"))?;
        let separator = if location.contains('?') { '&' } else { '?' };
        let digest = utf8_percent_encode(&digest.to_string(), NON_ALPHANUMERIC).to_string();
        let uri = resolve_location(&begin, &format!("{location}{separator}digest={digest}"));
        let uri = uri.map_err(|problem| self.invalid(problem))?;
        if !referral::is_allowed(self.endpoint.source, &begin, &uri) {
            return Err(self.invalid(format!("upload location at {} must use HTTPS", host_of(&uri))));
        }

        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        let response = self.send(&Method::PUT, &uri, headers, payload).await?;
        self.expect_status(response, &[StatusCode::CREATED], &self.repository).await.map(drop)
    }

    /// Puts a manifest under a tag or its digest.
    pub(crate) async fn put_manifest(
        &self,
        reference: &str,
        media_type: &str,
        body: Bytes,
    ) -> Result<(), RegistryError> {
        let uri = self.uri(&format!("manifests/{reference}"))?;
        let mut headers = HeaderMap::new();
        let media_type =
            HeaderValue::try_from(media_type).map_err(|error| self.invalid(error.to_string()))?;
        headers.insert(CONTENT_TYPE, media_type);
        let response = self.send(&Method::PUT, &uri, headers, &Payload::Bytes(body)).await?;
        self.expect_status(response, &[StatusCode::CREATED, StatusCode::OK], &self.repository).await.map(drop)
    }

    fn uri(&self, rest: &str) -> Result<Uri, RegistryError> {
        let Self { endpoint: Endpoint { base, mirror_of, .. }, repository, .. } = self;
        let namespace = mirror_of.as_ref().map(|registry| format!("?ns={registry}")).unwrap_or_default();
        let uri = format!("{base}/{repository}/{rest}{namespace}");
        uri.parse().map_err(|error| self.invalid(format!("invalid URL {uri:?}: {error}")))
    }

    /// Returns the response if its status is in `codes`, else converts it to an error.
    async fn expect_status(
        &self,
        response: Response<Incoming>,
        codes: &[StatusCode],
        what: &str,
    ) -> Result<Response<Incoming>, RegistryError> {
        let code = response.status();
        if codes.contains(&code) {
            return Ok(response);
        }
        let host = self.host();
        match code {
            StatusCode::NOT_FOUND => Err(RegistryError::NotFound { host, what: what.to_owned() }),
            _ => {
                let reason = self.error_message(response).await;
                Err(RegistryError::Refused { host, code: code.as_u16(), reason })
            }
        }
    }

    /// The error for a request that `host`, or its token server, has denied.
    async fn unauthorized(&self, host: &str, response: Response<Incoming>) -> RegistryError {
        let message = self.error_message(response).await;
        let reason = if self.credentials.is_empty() {
            format!("{message} (no credentials provided)")
        } else if host == self.own_host {
            format!("{message} (credentials were provided)")
        } else {
            format!("{message} (credentials for {} are not sent to other hosts)", self.own_host)
        };
        RegistryError::Unauthorized { host: host.to_owned(), repository: self.repository.clone(), reason }
    }

    /// Extracts the message from an error response.
    async fn error_message(&self, response: Response<Incoming>) -> String {
        #[derive(Deserialize)]
        struct Errors {
            errors: Vec<ErrorDetail>,
        }
        #[derive(Deserialize)]
        struct ErrorDetail {
            #[serde(default)]
            code: String,
            #[serde(default)]
            message: String,
        }
        let reason = response.status().canonical_reason().unwrap_or("unknown error").to_owned();
        let Ok(body) = self.read_body(response, RESPONSE_BYTES_MAX).await else { return reason };
        match serde_json::from_slice::<Errors>(&body) {
            Ok(Errors { errors }) if !errors.is_empty() => {
                let each = errors.iter().take(3).map(|error| match error.message.as_str() {
                    "" => error.code.clone(),
                    message => message.chars().take(300).collect(),
                });
                each.collect::<Vec<_>>().join("; ")
            }
            _ => reason,
        }
    }

    async fn read_body(&self, response: Response<Incoming>, max: usize) -> Result<Bytes, RegistryError> {
        let reading = Limited::new(response.into_body(), max).collect();
        match tokio::time::timeout(DOCUMENT_TIMEOUT, reading).await {
            Ok(Ok(body)) => Ok(body.to_bytes()),
            Ok(Err(error)) if error.is::<http_body_util::LengthLimitError>() => {
                Err(self.invalid(format!("response body is longer than {max} bytes")))
            }
            Ok(Err(error)) => {
                Err(RegistryError::Unreachable { host: self.host(), reason: error.to_string() })
            }
            Err(_) => {
                let reason = format!("timed out after {}s reading the response", DOCUMENT_TIMEOUT.as_secs());
                Err(RegistryError::Unreachable { host: self.host(), reason })
            }
        }
    }

    fn invalid(&self, problem: impl Into<String>) -> RegistryError {
        RegistryError::Invalid { host: self.host(), problem: problem.into() }
    }
}

/// The response's `Docker-Content-Digest` header.
fn content_digest(response: &Response<Incoming>) -> Option<Digest> {
    response.headers().get("docker-content-digest")?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests;

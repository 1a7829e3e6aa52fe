//! The HTTP client for registries: per-endpoint TLS, proxies from the environment (`HTTPS_PROXY`, `NO_PROXY`
//! and variants, for `https` only), and redirects.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use coracle_dialer::Dialer;
use coracle_dialer::http_client::{Body, Client, Incoming, full};
use coracle_pki::Credential;
use coracle_pki::tls::{self, Identity};
use http::header::{HOST, LOCATION};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio_util::io::ReaderStream;

use super::hosts::{TlsSettings, UrlSource};
use super::referral;

/// Timeout for the response headers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Redirects that are followed for one request.
pub(super) const REDIRECTS_MAX: usize = 5;

/// Returns the headers for one URL of a request, or the reason why the request must not go there.
pub(crate) type HeadersFor<'a> = dyn Fn(&Uri) -> Result<HeaderMap, String> + Sync + 'a;

/// A request body that can be sent more than once.
#[derive(Clone, Debug)]
pub(crate) enum Payload {
    Empty,
    Bytes(Bytes),
    /// A file and its length.
    File(std::path::PathBuf, u64),
}

impl Payload {
    async fn body(&self) -> io::Result<(Body, u64)> {
        Ok(match self {
            Self::Empty => (full(Bytes::new()), 0),
            Self::Bytes(bytes) => (full(bytes.clone()), bytes.len() as u64),
            Self::File(path, length) => {
                use futures::TryStreamExt as _;
                let file = tokio::fs::File::open(path).await?;
                let frames = ReaderStream::with_capacity(file, 256 << 10).map_ok(Frame::data);
                (Body::new(StreamBody::new(frames)), *length)
            }
        })
    }
}

/// An HTTP client with one TLS configuration. Clones share connections.
#[derive(Clone)]
pub(crate) struct HttpClient(Client);

impl HttpClient {
    /// # Errors
    /// If the configured certificates are unusable, or required system CAs are missing.
    pub(crate) fn new(settings: &TlsSettings) -> Result<Self, String> {
        let identity = match &settings.client {
            Some((certificate, key)) => {
                let credential = Credential { cert_pem: certificate.clone(), key_pem: key.clone() };
                Some(Identity::new(&credential).map_err(|error| error.to_string())?)
            }
            None => None,
        };
        let identity = identity.as_ref();
        let config = match (settings.skip_verify, settings.ca_pem.is_empty()) {
            (true, _) => tls::insecure_client(identity),
            (false, false) => tls::third_party_client(identity, &settings.ca_pem),
            (false, true) if identity.is_none() => tls::system_client(),
            (false, true) => tls::public_client(identity),
        };
        config.map(Self::with_tls).map_err(|error| error.to_string())
    }

    /// Creates a client with the given TLS configuration.
    pub(crate) fn with_tls(config: rustls::ClientConfig) -> Self {
        Self::with_dialer(Dialer::default(), config)
    }

    /// Creates a client with the given dialer and TLS configuration.
    pub(crate) fn with_dialer(dialer: Dialer, config: rustls::ClientConfig) -> Self {
        Self(Client::new(dialer, config))
    }

    /// Sends a request and follows redirects. Returns the last URL and its response. No header carries over to the
    /// target of a redirect, so the caller decides which hosts get credentials.
    ///
    /// # Errors
    /// If the connection fails or times out, or a redirect is unacceptable.
    pub(crate) async fn send(
        &self,
        source: UrlSource,
        method: &Method,
        uri: &Uri,
        headers_for: &HeadersFor<'_>,
        payload: &Payload,
    ) -> Result<(Uri, Response<Incoming>), String> {
        let mut uri = uri.clone();
        for _ in 0..=REDIRECTS_MAX {
            let headers = headers_for(&uri)?;
            let response = self.send_once(method, &uri, &headers, payload).await?;
            let location = response.headers().get(LOCATION).filter(|_| response.status().is_redirection());
            let Some(location) = location.and_then(|location| location.to_str().ok()) else {
                return Ok((uri, response));
            };
            let next = resolve_location(&uri, location)?;
            if !referral::is_allowed(source, &uri, &next) {
                return Err(format!("insecure redirect from {uri} to {next}"));
            }
            uri = next;
        }
        Err(format!("too many redirects at {uri}"))
    }

    async fn send_once(
        &self,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        payload: &Payload,
    ) -> Result<Response<Incoming>, String> {
        let (body, length) = payload.body().await.map_err(|error| error.to_string())?;
        let mut request = Request::builder().method(method).uri(uri);
        if let Some(all) = request.headers_mut() {
            all.extend(headers.clone());
            if let Some(host) = uri.authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok()) {
                all.insert(HOST, host);
            }
            if length > 0 || matches!(*method, Method::POST | Method::PUT | Method::PATCH) {
                all.insert(http::header::CONTENT_LENGTH, HeaderValue::from(length));
            }
        }
        let request = request.body(body).map_err(|error| error.to_string())?;
        // Extend the timeout for uploads, by a second per 64 KiB.
        let timeout = RESPONSE_TIMEOUT + Duration::from_secs(length >> 16);
        coracle_dialer::http_client::timeout(timeout, self.0.send(request))
            .await
            .map_err(|error| error.to_string())
    }
}

/// Resolves a `Location` header: an absolute URL, or a path on the same server.
pub(crate) fn resolve_location(base: &Uri, location: &str) -> Result<Uri, String> {
    let text = if location.starts_with('/') && !location.starts_with("//") {
        let scheme = base.scheme_str().unwrap_or("https");
        format!("{scheme}://{}{location}", base.authority().map_or("", |host| host.as_str()))
    } else {
        location.to_owned()
    };
    let uri: Uri = text.parse().map_err(|error| format!("invalid Location header {location:?}: {error}"))?;
    match uri.scheme_str() {
        Some("http" | "https") if uri.host().is_some() => Ok(uri),
        _ => Err(format!("invalid Location header {location:?}: expected an http:// or https:// URL")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_absolute_and_relative_locations() {
        let base: Uri = "https://a.io:5000/v2/x".parse().unwrap();
        let go = |location: &str| resolve_location(&base, location).map(|uri| uri.to_string());
        assert_eq!(go("/y?z=1").unwrap(), "https://a.io:5000/y?z=1");
        assert_eq!(go("http://b.io/y").unwrap(), "http://b.io/y");
        for bad in ["//b.io/y", "y", "file:///etc/passwd", "https://", ""] {
            assert!(go(bad).is_err(), "{bad}");
        }
    }
}

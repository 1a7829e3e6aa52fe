//! The HTTP proxies that the environment names, and tunnels through them.
//!
//! Invariant: no error and no `Debug` output contains a proxy's credentials, or text that the proxy has sent.

use std::io;
use std::sync::{Arc, LazyLock};

use http::uri::Scheme;
use http::{HeaderValue, StatusCode, Uri};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::bare_host;

/// Maximum size of the response to `CONNECT`. A larger one is an error.
const RESPONSE_BYTES_MAX: usize = 8 << 10;
const RESPONSE_HEADERS_MAX: usize = 100;

static FROM_ENV: LazyLock<Proxies> = LazyLock::new(|| Proxies::of(Matcher::from_env()));

/// Selects the proxy for a destination. The default has no proxies.
#[derive(Debug, Clone)]
pub struct Proxies {
    matcher: Arc<Matcher>,
    is_configured: bool,
}

impl Default for Proxies {
    fn default() -> Self {
        Self::new("", "")
    }
}

impl Proxies {
    /// Reads `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`, or their lowercase forms.
    #[must_use]
    pub fn from_env() -> Self {
        FROM_ENV.clone()
    }

    /// Uses the proxy at `url` for every host that `no_proxy` does not list.
    #[must_use]
    pub fn new(url: &str, no_proxy: &str) -> Self {
        Self::of(Matcher::builder().all(url).no(no_proxy).build_lossy())
    }

    fn of(matcher: Matcher) -> Self {
        // The matcher does not reveal its settings, so this queries a name that `NO_PROXY` has no reason to list.
        let has_proxy = |url| matcher.intercept(&Uri::from_static(url)).is_some();
        let is_configured = has_proxy("http://any-host/") || has_proxy("https://any-host/");
        Self { matcher: Arc::new(matcher), is_configured }
    }

    /// Whether any destination has a proxy.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.is_configured
    }

    /// The proxy for plain HTTP requests to `host`, or else for other connections to it. IPv6 addresses have brackets.
    #[must_use]
    pub fn select(&self, host: &str, is_plain_http: bool) -> Option<Proxy> {
        let scheme = if is_plain_http { Scheme::HTTP } else { Scheme::HTTPS };
        let url = Uri::builder().scheme(scheme).authority(host).path_and_query("/").build().ok()?;
        self.matcher.intercept(&url).map(Proxy)
    }
}

/// One proxy, with its credentials.
#[derive(Debug, Clone)]
pub struct Proxy(Intercept);

/// No tunnel was opened.
#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    /// The proxy responded with an error.
    #[error("CONNECT failed with status {0}")]
    Status(StatusCode),
    /// The connection to the proxy failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Proxy {
    /// The URL, without credentials.
    #[must_use]
    pub fn url(&self) -> &Uri {
        self.0.uri()
    }

    /// Whether the proxy uses plain HTTP. TLS and SOCKS are not supported.
    #[must_use]
    pub fn is_supported(&self) -> bool {
        self.url().scheme() == Some(&Scheme::HTTP)
    }

    /// The host and the port.
    #[must_use]
    pub fn address(&self) -> (&str, u16) {
        (bare_host(self.url()), self.url().port_u16().unwrap_or(80))
    }

    pub(crate) fn credentials(&self) -> Option<&HeaderValue> {
        self.0.basic_auth()
    }

    /// Turns a connection to the proxy into one to `host`, with `CONNECT` (RFC 9110, section 9.3.6).
    ///
    /// # Errors
    /// If the proxy is unreachable, or rejects the request.
    pub async fn tunnel(&self, socket: &mut TcpStream, host: &str, port: u16) -> Result<(), TunnelError> {
        let mut request = format!("CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}:{port}\r\n").into_bytes();
        if let Some(credentials) = self.credentials() {
            request.extend([b"Proxy-Authorization: ", credentials.as_bytes(), b"\r\n"].concat());
        }
        request.extend(b"\r\n");
        socket.write_all(&request).await?;

        // hyper-util's tunnel discards what follows the response, such as the greeting of a database server.
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") && head.len() < RESPONSE_BYTES_MAX {
            head.push(socket.read_u8().await?);
        }
        match parse_status(&head) {
            Some(status) if status.is_success() => Ok(()),
            Some(status) => Err(TunnelError::Status(status)),
            None => Err(io::Error::other("invalid response to CONNECT").into()),
        }
    }
}

fn parse_status(head: &[u8]) -> Option<StatusCode> {
    let mut headers = [httparse::EMPTY_HEADER; RESPONSE_HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    if response.parse(head).ok()?.is_partial() {
        return None;
    }
    StatusCode::from_u16(response.code?).ok()
}

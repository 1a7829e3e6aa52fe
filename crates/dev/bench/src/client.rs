//! Minimal clients for the Kubernetes API and for plain HTTP. Measured responses are checked but not decoded, so
//! that the load generator leaves the CPUs to the servers.

use std::cell::Cell;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a response or a condition may take before the measurement fails.
pub const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Json,
    Protobuf,
}

impl Format {
    pub const ALL: [Self; 2] = [Self::Json, Self::Protobuf];

    fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Protobuf => "application/vnd.kubernetes.protobuf",
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if *self == Self::Json { "JSON" } else { "protobuf" })
    }
}

/// Where an API server listens, and the file with the certificate that verifies it.
#[derive(Clone)]
pub struct Endpoint {
    pub address: SocketAddr,
    pub ca_file: PathBuf,
}

/// A Kubernetes API client that uses its HTTP/2 connections in turn.
pub struct Api {
    connections: Vec<http2::SendRequest<Full<Bytes>>>,
    next: Cell<usize>,
    address: SocketAddr,
    authorization: String,
}

impl Api {
    pub async fn connect(endpoint: &Endpoint, token: &str, count: usize) -> Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&endpoint.ca_file).context("failed to read the CA")?)?;
        #[expect(deprecated, reason = "the post-quantum provider needs aws-lc; see deny.toml")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let tls = tokio_rustls::TlsConnector::from(Arc::new(config));
        let address = endpoint.address;
        let mut connections = Vec::new();
        for _ in 0..count {
            let stream = timeout(TIMEOUT, tls.connect(address.ip().into(), dial(address).await?)).await??;
            let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            connections.push(sender);
        }
        Ok(Self { connections, next: Cell::new(0), address, authorization: format!("Bearer {token}") })
    }

    /// Sends a request and discards the response body.
    pub async fn call(&self, method: Method, path: &str, format: Format, body: Vec<u8>) -> Result<()> {
        drain(self.send(method, path, Some(format), body).await?).await
    }

    pub async fn text(&self, path: &str) -> Result<String> {
        let body = collect(self.send(Method::GET, path, None, Vec::new()).await?).await?;
        Ok(String::from_utf8(body.into())?)
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        self.json(Method::GET, path, Vec::new()).await
    }

    /// Counts the objects of a collection without transferring them.
    pub async fn count(&self, path: &str) -> Result<u64> {
        let page = self.get(&format!("{path}?limit=1")).await?;
        let items = page["items"].as_array().context("missing items")?;
        let metadata = &page["metadata"];
        let remaining = match metadata["continue"].as_str() {
            None | Some("") => 0,
            Some(_) => metadata["remainingItemCount"].as_u64().context("missing remainingItemCount")?,
        };
        Ok(items.len() as u64 + remaining)
    }

    /// Creates an object in the collection that its `apiVersion` and `kind` select.
    pub async fn create(&self, namespace: Option<&str>, object: &Value) -> Result<Value> {
        let version = object["apiVersion"].as_str().context("missing apiVersion")?;
        let kind = object["kind"].as_str().context("missing kind")?.to_lowercase();
        let root = if version == "v1" { "api" } else { "apis" };
        let scope = namespace.map(|name| format!("namespaces/{name}/")).unwrap_or_default();
        let plural = match kind.strip_suffix('y') {
            Some(stem) => format!("{stem}ies"),
            None if kind.ends_with('s') => format!("{kind}es"),
            None => format!("{kind}s"),
        };
        let path = format!("/{root}/{version}/{scope}{plural}");
        self.json(Method::POST, &path, serde_json::to_vec(object)?).await
    }

    /// Applies a JSON merge patch.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<Value> {
        self.json(Method::PATCH, path, serde_json::to_vec(patch)?).await
    }

    pub async fn delete(&self, path: &str) -> Result<()> {
        self.call(Method::DELETE, path, Format::Json, Vec::new()).await
    }

    /// Starts a watch. `path` must have a query.
    pub async fn watch(&self, path: &str, format: Format) -> Result<Watch> {
        let body = self.send(Method::GET, &format!("{path}&watch=1"), Some(format), Vec::new()).await?;
        Ok(Watch { body, buffer: BytesMut::new(), format })
    }

    /// Sends a request that accepts JSON, and returns the response, whatever its status.
    pub async fn exchange(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
    ) -> Result<Response<Bytes>> {
        let (head, body) =
            self.start(&method, path, Format::Json.media_type(), content_type, body).await?.into_parts();
        Ok(Response::from_parts(head, collect(body).await?))
    }

    async fn json(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Value> {
        let body = collect(self.send(method, path, Some(Format::Json), body).await?).await?;
        Ok(serde_json::from_slice(&body)?)
    }

    /// Returns the body of a successful response in the requested format.
    async fn send(
        &self,
        method: Method,
        path: &str,
        format: Option<Format>,
        body: Vec<u8>,
    ) -> Result<Incoming> {
        let media_type = format.map_or("*/*", Format::media_type);
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { media_type };
        let failed = || format!("failed to {method} {path}");
        let (head, body) = self.start(&method, path, media_type, content_type, body).await?.into_parts();
        if !head.status.is_success() {
            let message = String::from_utf8_lossy(&collect(body).await?).into_owned();
            return Err(Rejected { status: head.status, message }).with_context(failed);
        }
        let received = head.headers.get(CONTENT_TYPE);
        let is_expected = received.is_some_and(|header| header.as_bytes().starts_with(media_type.as_bytes()));
        ensure!(format.is_none() || is_expected, "{}: expected {media_type}, got {received:?}", failed());
        Ok(body)
    }

    async fn start(
        &self,
        method: &Method,
        path: &str,
        accept: &str,
        content_type: &str,
        body: Vec<u8>,
    ) -> Result<Response<Incoming>> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", self.address))
            .header(AUTHORIZATION, &self.authorization)
            .header(USER_AGENT, "coracle-bench")
            .header(ACCEPT, accept);
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, content_type);
        }
        let failed = || format!("failed to {method} {path}");
        let index = self.next.replace((self.next.get() + 1) % self.connections.len());
        let response = self.connections[index].clone().send_request(request.body(body.into())?);
        timeout(TIMEOUT, response).await.with_context(failed)?.with_context(failed)
    }
}

/// An API response with an error status.
#[derive(Debug)]
struct Rejected {
    status: StatusCode,
    message: String,
}

impl fmt::Display for Rejected {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.status, self.message)
    }
}

impl std::error::Error for Rejected {}

/// Turns a rejection with the given status into `None`.
pub fn unless_status<T>(status: StatusCode, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.downcast_ref::<Rejected>().is_some_and(|rejected| rejected.status == status) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

pub struct Watch {
    body: Incoming,
    buffer: BytesMut,
    format: Format,
}

impl Watch {
    /// Returns the next encoded event. Cancel-safe.
    pub async fn next(&mut self) -> Result<BytesMut> {
        loop {
            if let Some(event) = split_event(&mut self.buffer, self.format) {
                ensure!(!has_type(&event, "ERROR"), "the watch failed: {}", String::from_utf8_lossy(&event));
                return Ok(event);
            }
            let frame =
                timeout(TIMEOUT, self.body.frame()).await.context("timed out waiting for an event")?;
            if let Some(data) = frame.context("the watch closed early")??.data_ref() {
                self.buffer.extend_from_slice(data);
            }
        }
    }

    /// Reads events until `count` of them had the type `kind`, such as `ADDED`.
    pub async fn expect(&mut self, kind: &str, count: usize) -> Result<()> {
        let mut seen = 0;
        while seen < count {
            seen += usize::from(has_type(&self.next().await?, kind));
        }
        Ok(())
    }
}

/// Removes the first complete event from `buffer`: a line of JSON, or a length-prefixed protobuf message.
fn split_event(buffer: &mut BytesMut, format: Format) -> Option<BytesMut> {
    if format == Format::Json {
        return Some(buffer.split_to(memchr::memchr(b'\n', buffer)? + 1));
    }
    let length = buffer.get(..4)?.get_u32() as usize;
    (buffer.len() >= 4 + length).then(|| buffer.split_to(4 + length).split_off(4))
}

/// The type is the first field of an event in both formats.
fn has_type(event: &[u8], kind: &str) -> bool {
    event[..event.len().min(20)].windows(kind.len()).any(|window| window == kind.as_bytes())
}

/// A persistent HTTP/1.1 connection.
pub struct Http {
    sender: http1::SendRequest<Empty<Bytes>>,
    address: SocketAddr,
}

impl Http {
    pub async fn connect(address: SocketAddr) -> Result<Self> {
        let (sender, connection) = http1::handshake(TokioIo::new(dial(address).await?)).await?;
        tokio::spawn(connection);
        Ok(Self { sender, address })
    }

    /// Sends one request on a new connection.
    pub async fn get_once(address: SocketAddr, host: &str) -> Result<()> {
        Self::connect(address).await?.get(host, "/").await
    }

    /// Expects a successful response. Reconnects if the server has closed the connection.
    pub async fn get(&mut self, host: &str, path: &str) -> Result<()> {
        if self.sender.ready().await.is_err() {
            *self = Self::connect(self.address).await?;
        }
        let request = Request::get(path).header(HOST, host).body(Empty::new())?;
        let response = timeout(TIMEOUT, self.sender.send_request(request)).await??;
        ensure!(response.status().is_success(), "{host} responded with {}", response.status());
        drain(response.into_body()).await
    }
}

/// Calls `request` with each of `indices`, at most `in_flight` at a time.
pub async fn concurrently<T>(
    indices: std::ops::Range<usize>,
    in_flight: usize,
    request: impl AsyncFn(usize) -> Result<T>,
) -> Result<()> {
    let requests = stream::iter(indices).map(|index| request(index)).buffer_unordered(in_flight);
    requests.try_for_each(|_| async { Ok(()) }).await
}

pub async fn dial(address: SocketAddr) -> Result<TcpStream> {
    let stream =
        TcpStream::connect(address).await.with_context(|| format!("failed to connect to {address}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn collect(body: Incoming) -> Result<Bytes> {
    Ok(timeout(TIMEOUT, body.collect()).await??.to_bytes())
}

async fn drain(mut body: Incoming) -> Result<()> {
    while timeout(TIMEOUT, body.frame()).await?.transpose()?.is_some() {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_only_complete_events() {
        let cases: [(Format, &[u8], &[u8]); 2] =
            [(Format::Json, b"{}\n", b"{}\n"), (Format::Protobuf, b"\0\0\0\x02\n\n", b"\n\n")];
        for (format, frame, event) in cases {
            let mut buffer = BytesMut::from(frame);
            buffer.extend_from_slice(&frame[..frame.len() - 1]);
            assert_eq!(split_event(&mut buffer, format).as_deref(), Some(event));
            assert_eq!(split_event(&mut buffer, format), None);
            assert_eq!(buffer.len(), frame.len() - 1);
        }
    }
}

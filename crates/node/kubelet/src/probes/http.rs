//! HTTP GET probes: a status from 200 to 299 is a success, and so is a redirect to another host.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use coracle_dialer::http_client::Body;
use coracle_pki::tls::insecure_client;
use http::header::{ACCEPT, CONNECTION, HOST, HeaderName, HeaderValue, LOCATION, USER_AGENT};
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use k8s_openapi::api::core::v1::HTTPGetAction;
use rustls::pki_types::{InvalidDnsNameError, ServerName};
use tokio_rustls::TlsConnector;

use super::ProbeOutcome;
use super::dial::{Connection, DialError, dial, request_first_line};
use super::http_target::HttpTarget;
use crate::cri::Runtime;

/// The probes' `User-Agent`.
const AGENT: &str = "kube-probe/1.37";
/// Maximum redirects that one probe follows, as upstream.
const REDIRECTS_MAX: usize = 10;
/// Maximum bytes of a redirect's body included in an event, as upstream.
const BODY_BYTES_MAX: usize = 10 << 10;

/// Runs the probe against `host:port`. With `accepts_client_errors`, any status below 500 is a success.
pub(super) async fn probe(
    runtime: &Runtime,
    action: &HTTPGetAction,
    host: &str,
    port: u16,
    accepts_client_errors: bool,
) -> ProbeOutcome {
    match get(runtime, action, host, port).await {
        Ok(status) if accepts_client_errors && status.as_u16() < 500 => ProbeOutcome::Success,
        // The status line alone has no `Location`.
        Ok(status) if status.is_redirection() => {
            follow_redirects(runtime, action, HttpTarget::of(action, host, port)).await
        }
        Ok(status) => status_outcome(status),
        Err(outcome) => outcome,
    }
}

/// Sends the GET request to `host:port` and returns the response's status.
///
/// # Errors
/// The probe outcome, if there is no valid response.
pub(crate) async fn get(
    runtime: &Runtime,
    action: &HTTPGetAction,
    host: &str,
    port: u16,
) -> Result<StatusCode, ProbeOutcome> {
    let target = HttpTarget::of(action, host, port);
    let request = request(action, &target).map_err(invalid)?;
    if !target.is_https
        && let Some(line) = request_first_line(runtime, host, port, encode_head(&request))
            .await
            .map_err(|error| dial_failure(&target, error))?
    {
        return parse_status(&line).map_err(|why| failure(&target, why));
    }
    let stream = connect(runtime, &target).await?;
    let response = send(stream, request).await.map_err(|error| failure(&target, error))?;
    Ok(response.status)
}

/// Repeats the request and follows same-host redirects. A redirect to another host succeeds with a warning
/// event, since another host's response says nothing about the container.
async fn follow_redirects(runtime: &Runtime, action: &HTTPGetAction, mut target: HttpTarget) -> ProbeOutcome {
    for _ in 0..=REDIRECTS_MAX {
        let response = match fetch(runtime, action, &target).await {
            Ok(response) => response,
            Err(outcome) => return outcome,
        };
        if !response.status.is_redirection() {
            return status_outcome(response.status);
        }
        match response.location.and_then(|location| target.resolve(&location)) {
            Some(next) if next.host == target.host => target = next,
            _ => {
                let message = format!("Probe terminated redirects, Response body: {}", response.body);
                return ProbeOutcome::Warning(message);
            }
        }
    }
    failure(&target, format!("stopped after {REDIRECTS_MAX} redirects"))
}

async fn fetch(
    runtime: &Runtime,
    action: &HTTPGetAction,
    target: &HttpTarget,
) -> Result<ProbeResponse, ProbeOutcome> {
    let request = request(action, target).map_err(invalid)?;
    let stream = connect(runtime, target).await?;
    send(stream, request).await.map_err(|error| failure(target, error))
}

async fn connect(runtime: &Runtime, target: &HttpTarget) -> Result<Box<dyn Connection>, ProbeOutcome> {
    let dialled = dial(runtime, &target.host, target.port).await;
    let stream = dialled.map_err(|error| dial_failure(target, error))?;
    if !target.is_https {
        return Ok(stream);
    }
    connect_tls(stream, &target.host).await.map_err(|why| failure(target, why))
}

fn invalid(error: http::Error) -> ProbeOutcome {
    ProbeOutcome::Unknown(format!("invalid probe request: {error}"))
}

fn dial_failure(target: &HttpTarget, error: DialError) -> ProbeOutcome {
    error.outcome(&format!("Get \"{}\": dial tcp {}:{}", target.url(), target.host, target.port))
}

fn failure(target: &HttpTarget, error: impl Display) -> ProbeOutcome {
    ProbeOutcome::Failure(format!("Get \"{}\": {error}", target.url()))
}

/// Serializes a bodyless request as HTTP/1.1.
fn encode_head(request: &Request<Body>) -> Vec<u8> {
    let mut head = format!("{} {} HTTP/1.1\r\n", request.method(), request.uri()).into_bytes();
    for (name, value) in request.headers() {
        head.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }
    head.extend(b"\r\n");
    head
}

/// A missing or malformed status line.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum StatusLineError {
    #[error("EOF")]
    Missing,
    #[error("malformed HTTP response {0:?}")]
    Malformed(String),
}

/// A failure to exchange the request and response.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Request(#[from] coracle_dialer::http_client::Error),
    #[error(transparent)]
    Body(#[from] hyper::Error),
}

/// A failure to establish TLS.
#[derive(Debug, thiserror::Error)]
enum TlsError {
    #[error(transparent)]
    Client(#[from] coracle_pki::Error),
    #[error(transparent)]
    Name(#[from] InvalidDnsNameError),
    #[error("tls: {0}")]
    Handshake(io::Error),
}

/// Parses the status code from a status line.
fn parse_status(line: &[u8]) -> Result<StatusCode, StatusLineError> {
    if line.is_empty() {
        return Err(StatusLineError::Missing);
    }
    let mut response = httparse::Response::new(&mut []);
    // Only the first line is there, which is enough.
    let parsed = response.parse(line);
    let code = response.code.filter(|_| parsed.is_ok()).and_then(|code| StatusCode::from_u16(code).ok());
    code.ok_or_else(|| StatusLineError::Malformed(String::from_utf8_lossy(line).trim_end().to_owned()))
}

/// Wraps the stream in TLS. Probes do not verify the certificate.
async fn connect_tls(stream: Box<dyn Connection>, host: &str) -> Result<Box<dyn Connection>, TlsError> {
    let tls = insecure_client(None)?;
    let name = ServerName::try_from(host.to_owned())?;
    let connected = TlsConnector::from(Arc::new(tls)).connect(name, stream).await;
    connected.map(|stream| Box::new(stream) as Box<dyn Connection>).map_err(TlsError::Handshake)
}

/// The parts of a response that probes use.
#[derive(Debug)]
struct ProbeResponse {
    status: StatusCode,
    location: Option<String>,
    /// Read only for redirects, whose body appears in events.
    body: String,
}

/// Sends the request. As upstream, a failure to close the connection afterwards does not fail the probe.
async fn send(stream: Box<dyn Connection>, request: Request<Body>) -> Result<ProbeResponse, SendError> {
    Ok(read_response(coracle_dialer::http_client::send_over(stream, request).await?).await?)
}

/// Reads the status and `Location`, and the start of the body if the response is a redirect.
async fn read_response(
    response: hyper::Response<hyper::body::Incoming>,
) -> Result<ProbeResponse, hyper::Error> {
    let status = response.status();
    let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
    let location = location.map(str::to_owned);
    let mut bytes = Vec::new();
    let mut body = response.into_body();
    while status.is_redirection()
        && bytes.len() < BODY_BYTES_MAX
        && let Some(frame) = body.frame().await
    {
        if let Some(data) = frame?.data_ref() {
            bytes.extend_from_slice(data);
        }
    }
    bytes.truncate(BODY_BYTES_MAX);
    Ok(ProbeResponse { status, location, body: String::from_utf8_lossy(&bytes).into_owned() })
}

fn status_outcome(status: StatusCode) -> ProbeOutcome {
    if status.is_success() {
        ProbeOutcome::Success
    } else {
        ProbeOutcome::Failure(format!("HTTP probe failed with statuscode: {}", status.as_u16()))
    }
}

fn request(action: &HTTPGetAction, target: &HttpTarget) -> Result<Request<Body>, http::Error> {
    let HttpTarget { host, port, path, .. } = target;
    let mut request = Request::get(path.as_str()).body(Body::default())?;
    let headers = request.headers_mut();
    headers.insert(HOST, HeaderValue::try_from(format!("{host}:{port}"))?);
    headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
    headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    for header in action.http_headers.iter().flatten() {
        let name = HeaderName::try_from(header.name.as_str())?;
        // A configured User-Agent, Accept or Host overrides the default.
        headers.insert(name, HeaderValue::try_from(header.value.as_str())?);
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use serde_json::json;
    use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, WriteHalf};

    use super::*;

    #[test]
    fn requests_carry_their_headers() {
        let action: HTTPGetAction = serde_json::from_value(json!({
            "port": 80, "path": "healthz?full=1",
            "httpHeaders": [{"name": "Host", "value": "x.example"}, {"name": "X-A", "value": "1"}]}))
        .unwrap();
        let request = request(&action, &HttpTarget::of(&action, "10.0.0.1", 80)).unwrap();
        assert_eq!(request.uri(), "/healthz?full=1");
        assert_eq!(request.headers()[HOST], "x.example");
        assert_eq!(request.headers()["x-a"], "1");
        assert_eq!(request.headers()[USER_AGENT], "kube-probe/1.37");
    }

    #[test]
    fn parses_status_line() {
        assert_eq!(parse_status(b"HTTP/1.1 204 No Content\r\n"), Ok(StatusCode::NO_CONTENT));
        assert_eq!(parse_status(b"HTTP/1.0 503\r\n"), Ok(StatusCode::SERVICE_UNAVAILABLE));
        assert_eq!(parse_status(b""), Err(StatusLineError::Missing));
        assert_eq!(parse_status(b"220 smtp\r\n"), Err(StatusLineError::Malformed("220 smtp".to_owned())));
        assert!(parse_status(b"HTTP/1.1 2").is_err());
    }

    #[tokio::test]
    async fn skips_certificate_verification() {
        let pki = coracle_pki::Pki::load_or_create(None).unwrap();
        let request = coracle_pki::CertRequest {
            cn: "server".into(),
            org: None,
            sans: vec!["other.example".into()],
            usage: coracle_pki::Usage::Both,
        };
        let credential = pki.issue(&request).unwrap();
        let identity = coracle_pki::tls::Identity::new(&credential).unwrap();
        let terms = coracle_pki::tls::TlsPolicy::default();
        let tls = coracle_pki::tls::rotating_server(&identity, None, &terms).unwrap();
        let (near, far) = tokio::io::duplex(4096);
        let server = tokio::spawn(tokio_rustls::TlsAcceptor::from(Arc::new(tls)).accept(far));
        let client = connect_tls(Box::new(near), "10.0.0.1").await;
        assert!(server.await.unwrap().is_ok());
        assert!(client.is_ok());
    }

    #[tokio::test]
    async fn status_code_determines_outcome() {
        for (line, expected) in [
            ("204 No Content", ProbeOutcome::Success),
            ("503 Busy", ProbeOutcome::Failure("HTTP probe failed with statuscode: 503".into())),
        ] {
            let (near, mut far) = tokio::io::duplex(4096);
            let server = tokio::spawn(async move {
                let mut buffer = [0; 1024];
                let _ = far.read(&mut buffer).await.unwrap();
                let response = format!("HTTP/1.1 {line}\r\ncontent-length: 0\r\n\r\n");
                far.write_all(response.as_bytes()).await.unwrap();
                far
            });
            let action: HTTPGetAction = serde_json::from_value(json!({"port": 80})).unwrap();
            let request = request(&action, &HttpTarget::of(&action, "10.0.0.1", 80)).unwrap();
            let response = send(Box::new(near), request).await.unwrap();
            assert_eq!(status_outcome(response.status), expected);
            drop(server.await.unwrap());
        }
    }

    /// Fails to shut down, as a TLS stream does if the peer closes the socket before `close_notify` is sent.
    struct FailingShutdown(WriteHalf<DuplexStream>);

    impl AsyncWrite for FailingShutdown {
        fn poll_write(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            data: &[u8],
        ) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.0).poll_write(cx, data)
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_flush(cx)
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        }
    }

    #[tokio::test]
    async fn shutdown_error_does_not_override_response() {
        let (near, mut far) = tokio::io::duplex(4096);
        let server = tokio::spawn(async move {
            let _ = far.read(&mut [0; 1024]).await.unwrap();
            far.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
                .await
                .unwrap();
        });
        let (reader, writer) = tokio::io::split(near);
        let stream = tokio::io::join(reader, FailingShutdown(writer));
        let action = HTTPGetAction::default();
        let request = request(&action, &HttpTarget::of(&action, "10.0.0.1", 80)).unwrap();
        assert_eq!(send(Box::new(stream), request).await.unwrap().status, StatusCode::OK);
        server.await.unwrap();
    }

    #[tokio::test]
    async fn returns_redirect_location_and_body() {
        let (near, mut far) = tokio::io::duplex(4096);
        let server = tokio::spawn(async move {
            let mut buffer = [0; 1024];
            let _ = far.read(&mut buffer).await.unwrap();
            let response = b"HTTP/1.1 302 Found\r\nlocation: /ready\r\ncontent-length: 5\r\n\r\nthere";
            far.write_all(response).await.unwrap();
            far
        });
        let action = HTTPGetAction::default();
        let request = request(&action, &HttpTarget::of(&action, "10.0.0.1", 80)).unwrap();
        let response = send(Box::new(near), request).await.unwrap();
        assert_eq!((response.location.as_deref(), response.body.as_str()), (Some("/ready"), "there"));
        drop(server.await.unwrap());
    }
}

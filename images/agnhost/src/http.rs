//! A minimal HTTP/1.1 implementation: a server with keep-alive, and a client that sends one request per
//! connection.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection};
use wstd::future::FutureExt as _;
use wstd::http::StatusCode;
use wstd::runtime::spawn;
use wstd::time::Timer;

use crate::log::log;
use crate::net::{ANY, Connection, Listener, describe_error};

/// Maximum size of the start line and headers.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Maximum body size. Bodies are buffered in memory.
const BODY_BYTES_MAX: usize = 32 << 20;
/// Maximum number of headers in a message.
const HEADERS_MAX: usize = 128;
/// Maximum number of concurrent connections. Additional connections are closed.
const CONNECTIONS_MAX: usize = 2048;
/// Timeout for outgoing requests.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

pub type Headers = Vec<(String, String)>;

pub struct Request {
    pub method: String,
    /// The raw path and query.
    pub target: String,
    /// Headers, with names in Go's canonical form, such as `User-Agent`.
    pub headers: Headers,
    pub body: Vec<u8>,
    /// The client address.
    pub peer: Option<SocketAddr>,
}

impl Request {
    /// Returns the percent-decoded path.
    pub fn path(&self) -> String {
        let path = self.target.split('?').next().unwrap_or_default();
        // In a path, `+` is literal and must not decode to a space.
        let escaped = path.replace('+', "%2B");
        form_urlencoded::parse(format!("={escaped}").as_bytes())
            .next()
            .map(|(_, path)| path.into_owned())
            .unwrap_or_default()
    }

    /// Returns a form field, falling back to the query parameter and then to an empty string.
    pub fn value(&self, name: &str) -> String {
        let is_form = header(&self.headers, "Content-Type")
            .is_some_and(|kind| kind.starts_with("application/x-www-form-urlencoded"));
        let form: &[u8] = if is_form { &self.body } else { b"" };
        let query = self.target.split_once('?').map(|(_, query)| query).unwrap_or_default();
        let mut pairs = form_urlencoded::parse(form).chain(form_urlencoded::parse(query.as_bytes()));
        pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned()).unwrap_or_default()
    }
}

pub fn header<'a>(headers: &'a Headers, name: &str) -> Option<&'a str> {
    headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

pub struct Response {
    pub status: u16,
    pub headers: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
}

impl Response {
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: Vec::new(), body: body.into() }
    }

    /// A redirect with a link in its body, as Go's `http.Redirect` sends.
    pub fn redirect(status: u16, location: &str) -> Self {
        let link = location.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&#34;");
        let text = wstd::http::StatusCode::from_u16(status).ok().and_then(|code| code.canonical_reason());
        Self::new(status, format!("<a href=\"{link}\">{}</a>.\n\n", text.unwrap_or_default()))
            .with("Location", location)
    }

    pub fn ok(body: impl Into<Vec<u8>>) -> Self {
        Self::new(200, body)
    }

    pub fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    fn has(&self, name: &str, value: &str) -> bool {
        self.headers
            .iter()
            .any(|(key, given)| key.eq_ignore_ascii_case(name) && given.eq_ignore_ascii_case(value))
    }

    fn bytes(&self, is_head: bool) -> Vec<u8> {
        let reason = StatusCode::from_u16(self.status).ok().and_then(|status| status.canonical_reason());
        let mut text = format!("HTTP/1.1 {} {}\r\n", self.status, reason.unwrap_or("status code"));
        for (name, value) in &self.headers {
            // Replace line breaks to prevent header injection.
            text.push_str(&format!("{name}: {}\r\n", value.replace(['\r', '\n'], " ")));
        }
        if !self.headers.iter().any(|(name, _)| *name == "Content-Type") && !self.body.is_empty() {
            let kind = if looks_like_html(&self.body) { "html" } else { "plain" };
            text.push_str(&format!("Content-Type: text/{kind}; charset=utf-8\r\n"));
        }
        // 1xx, 204 and 304 responses have no body or `Content-Length`.
        let has_body = self.status >= 200 && ![204, 304].contains(&self.status);
        if has_body {
            text.push_str(&format!("Content-Length: {}\r\n", self.body.len()));
        }
        text.push_str("\r\n");
        let mut bytes = text.into_bytes();
        if has_body && !is_head {
            bytes.extend_from_slice(&self.body);
        }
        bytes
    }
}

/// Detects HTML by its first tag, following the MIME Sniffing Standard as Go servers do.
fn looks_like_html(body: &[u8]) -> bool {
    const TAGS: [&str; 12] =
        ["!doctype", "html", "head", "script", "h1", "div", "table", "a", "title", "b", "body", "p"];
    let Some(rest) = body.trim_ascii_start().strip_prefix(b"<") else { return false };
    let tag = rest.split(|byte| b" >".contains(byte)).next().unwrap_or_default();
    TAGS.iter().any(|known| known.as_bytes().eq_ignore_ascii_case(tag))
}

/// Serves concurrent requests on `port` until the listener fails.
pub async fn serve<F>(port: u16, handler: impl Fn(Request) -> F + 'static) -> Result<u8, String>
where
    F: Future<Output = Response> + 'static,
{
    serve_with(port, None, handler).await
}

/// Like [`serve`], with optional TLS.
pub async fn serve_with<F>(
    port: u16,
    tls: Option<Arc<ServerConfig>>,
    handler: impl Fn(Request) -> F + 'static,
) -> Result<u8, String>
where
    F: Future<Output = Response> + 'static,
{
    let listener = Listener::bind(ANY, port).await?;
    // Each connection holds a reference, so the reference count tracks open connections.
    let handler = Rc::new(handler);
    loop {
        let mut connection = listener.accept().await?;
        if Rc::strong_count(&handler) > CONNECTIONS_MAX {
            continue;
        }
        if let Some(config) = &tls {
            let tls = ServerConnection::new(Arc::clone(config)).map_err(|error| error.to_string())?;
            connection = connection.with_tls(tls);
        }
        let handler = Rc::clone(&handler);
        spawn(async move {
            // Disconnects are routine. Log only TLS errors, which help diagnose incompatible clients.
            if let Err(error) = serve_connection(connection, &*handler).await
                && error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>())
            {
                log!("TLS: {error}");
            }
        })
        .detach();
    }
}

async fn serve_connection<F>(connection: Connection, handler: &impl Fn(Request) -> F) -> io::Result<()>
where
    F: Future<Output = Response>,
{
    let mut reader = Reader::new(&connection);
    while let Some(head) = reader.head().await? {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut parsed = httparse::Request::new(&mut headers);
        if !matches!(parsed.parse(&head), Ok(httparse::Status::Complete(_))) {
            return connection.write(&Response::new(400, "400 Bad Request").bytes(false)).await;
        }
        let target = parsed.path.unwrap_or("/");
        // Proxy requests use the absolute form of the URL.
        let target = match target.split_once("://") {
            Some((_, rest)) if !target.starts_with('/') => rest.find('/').map_or("/", |slash| &rest[slash..]),
            _ => target,
        };
        let method = parsed.method.unwrap_or("GET").to_owned();
        let target = target.to_owned();
        let is_http_1_0 = parsed.version == Some(0);
        let headers = owned(parsed.headers);
        if header(&headers, "Expect").is_some_and(|value| value.eq_ignore_ascii_case("100-continue")) {
            connection.write(b"HTTP/1.1 100 Continue\r\n\r\n").await?;
        }
        let body = reader.body(&headers, false).await?;
        let options = header(&headers, "Connection").unwrap_or_default().to_ascii_lowercase();
        let is_head = method == "HEAD";
        let response = handler(Request { method, target, headers, body, peer: connection.peer() }).await;
        let is_last = options.contains("close")
            || is_http_1_0 && !options.contains("keep-alive")
            || response.has("Connection", "close");
        connection.write(&response.bytes(is_head)).await?;
        if is_last {
            break;
        }
    }
    connection.finish().await;
    Ok(())
}

/// Canonicalizes a header name: `user-agent` becomes `User-Agent`.
fn canonical(name: &str) -> String {
    let words = name.split('-').map(|word| {
        let (first, rest) = word.split_at_checked(1).unwrap_or((word, ""));
        first.to_ascii_uppercase() + &rest.to_ascii_lowercase()
    });
    words.collect::<Vec<_>>().join("-")
}

fn owned(headers: &[httparse::Header<'_>]) -> Headers {
    let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    headers.iter().map(|header| (canonical(header.name), text(header.value))).collect()
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// A buffered reader for the messages on a connection.
pub struct Reader<'a> {
    connection: &'a Connection,
    /// Bytes received but not yet consumed.
    bytes: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub fn new(connection: &'a Connection) -> Self {
        Self { connection, bytes: Vec::new() }
    }

    /// Waits for data. Returns `false` at EOF.
    pub async fn has_more(&mut self) -> io::Result<bool> {
        Ok(!self.bytes.is_empty() || self.connection.read(&mut self.bytes).await?)
    }

    async fn more(&mut self) -> io::Result<()> {
        if self.connection.read(&mut self.bytes).await? {
            Ok(())
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }

    /// Reads up to and including `end`.
    async fn until(&mut self, end: &[u8]) -> io::Result<Vec<u8>> {
        let mut searched = 0;
        loop {
            if let Some(at) = self.bytes[searched..].windows(end.len()).position(|window| window == end) {
                let rest = self.bytes.split_off(searched + at + end.len());
                return Ok(std::mem::replace(&mut self.bytes, rest));
            }
            searched = self.bytes.len().saturating_sub(end.len() - 1);
            if self.bytes.len() > HEAD_BYTES_MAX {
                return Err(malformed("HTTP headers are too large"));
            }
            self.more().await?;
        }
    }

    /// Reads the next start line and headers. Returns `None` at EOF.
    async fn head(&mut self) -> io::Result<Option<Vec<u8>>> {
        if !self.has_more().await? {
            return Ok(None);
        }
        // Return early on a non-HTTP line, because that client may never send a blank line.
        let line = self.until(b"\n").await?;
        if !line.windows(5).any(|part| part == b"HTTP/") {
            return Ok(Some(line));
        }
        self.bytes.splice(0..0, line);
        self.until(b"\r\n\r\n").await.map(Some)
    }

    pub async fn exactly(&mut self, count: usize) -> io::Result<Vec<u8>> {
        while self.bytes.len() < count {
            self.more().await?;
        }
        let rest = self.bytes.split_off(count);
        Ok(std::mem::replace(&mut self.bytes, rest))
    }

    /// Reads a body using the framing in `headers`. A response without framing extends to EOF.
    async fn body(&mut self, headers: &Headers, is_response: bool) -> io::Result<Vec<u8>> {
        if header(headers, "Transfer-Encoding").is_some_and(|coding| coding.eq_ignore_ascii_case("chunked")) {
            return self.chunks().await;
        }
        if let Some(length) = header(headers, "Content-Length") {
            let length = length.trim().parse().ok().filter(|length| *length <= BODY_BYTES_MAX);
            return self.exactly(length.ok_or_else(|| malformed("invalid Content-Length"))?).await;
        }
        while is_response
            && self.bytes.len() <= BODY_BYTES_MAX
            && self.connection.read(&mut self.bytes).await?
        {}
        Ok(if is_response { std::mem::take(&mut self.bytes) } else { Vec::new() })
    }

    async fn chunks(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let line = self.until(b"\r\n").await?;
            let Ok(httparse::Status::Complete((_, size))) = httparse::parse_chunk_size(&line) else {
                return Err(malformed("invalid chunk size"));
            };
            if size == 0 {
                // Skip the trailers.
                while self.until(b"\r\n").await? != b"\r\n" {}
                return Ok(body);
            }
            let size =
                usize::try_from(size).ok().filter(|size| body.len().saturating_add(*size) <= BODY_BYTES_MAX);
            body.extend(self.exactly(size.ok_or_else(|| malformed("HTTP body is too large"))?).await?);
            self.until(b"\r\n").await?;
        }
    }
}

/// Sends a GET request and returns the status and body. Times out after [`CLIENT_TIMEOUT`].
pub async fn get(address: SocketAddr, target: &str) -> Result<(u16, String), String> {
    let request = format!("GET {target} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: agnhost\r\n\r\n");
    let exchange = async {
        let connection = Connection::to(address).await;
        send_request(
            connection.map_err(|code| format!("dial tcp {address}: connect: {}", describe_error(code)))?,
            &request,
        )
        .await
    };
    let result = exchange.timeout(Timer::after(CLIENT_TIMEOUT.into()).wait()).await;
    result
        .unwrap_or_else(|_| Err("timed out waiting for the response".to_owned()))
        .map(|(status, body)| (status, String::from_utf8_lossy(&body).into_owned()))
        .map_err(|reason| format!("Get \"http://{address}{target}\": {reason}"))
}

/// Sends a request and returns the response's status and body.
async fn send_request(connection: Connection, request: &str) -> Result<(u16, Vec<u8>), String> {
    let failed = |error: io::Error| error.to_string().lines().next().unwrap_or_default().to_owned();
    connection.write(request.as_bytes()).await.map_err(failed)?;
    let mut reader = Reader::new(&connection);
    let head = reader.head().await.map_err(failed)?.ok_or("EOF")?;
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Response::new(&mut headers);
    parsed.parse(&head).map_err(|error| error.to_string())?;
    let status = parsed.code.unwrap_or_default();
    let headers = owned(parsed.headers);
    let has_body = ![204, 304].contains(&status);
    let body = if has_body { reader.body(&headers, true).await.map_err(failed)? } else { Vec::new() };
    Ok((status, body))
}

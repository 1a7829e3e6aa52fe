//! One HTTP/1.1 connection, which never blocks: it alternates between reading a request and sending a response.

use std::io::Read;

use wasip2::io::poll::Pollable;
use wasip2::io::streams::{InputStream, OutputStream};
use wasip2::sockets::tcp::TcpSocket;

use crate::headers::Headers;
use crate::response::Response;
use crate::site::Site;

/// Maximum size of a request line and its headers in bytes. Larger requests get status 400.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// Maximum headers per request. Requests with more get status 400.
const HEADERS_MAX: usize = 100;
/// Maximum bytes per read or write, so that connections take turns.
const CHUNK_BYTES: u64 = 64 << 10;

/// A client's connection. The streams must be dropped before the socket.
pub struct Connection {
    input: InputStream,
    output: OutputStream,
    _socket: TcpSocket,
    received: Vec<u8>,
    /// Bytes of the last request's body that remain to be skipped.
    body_bytes: usize,
    /// The unsent part of the current response.
    sending: Option<Box<dyn Read>>,
    keep_alive: bool,
}

impl Connection {
    pub fn new((socket, input, output): (TcpSocket, InputStream, OutputStream)) -> Self {
        let received = Vec::new();
        Self { input, output, _socket: socket, received, body_bytes: 0, sending: None, keep_alive: true }
    }

    pub fn is_responding(&self) -> bool {
        self.sending.is_some()
    }

    /// Returns a pollable that is ready when [`Self::advance`] can make progress.
    pub fn subscribe(&self) -> Pollable {
        if self.is_responding() { self.output.subscribe() } else { self.input.subscribe() }
    }

    /// Transfers one chunk. Returns whether the connection stays open.
    pub fn advance(&mut self, site: &mut Site) -> bool {
        let transferred = if self.is_responding() { self.send() } else { self.receive() };
        if transferred.is_some() && !self.is_responding() && self.keep_alive {
            self.start_response(site);
        }
        transferred.is_some() && (self.is_responding() || self.keep_alive)
    }

    /// Returns `None` if the connection or the file has failed.
    fn send(&mut self) -> Option<()> {
        let permitted = self.output.check_write().ok()?.min(CHUNK_BYTES);
        if permitted == 0 {
            return Some(());
        }
        let mut chunk = Vec::with_capacity(permitted as usize);
        if self.sending.as_mut()?.take(permitted).read_to_end(&mut chunk).ok()? == 0 {
            self.sending = None;
            return Some(());
        }
        self.output.write(&chunk).and_then(|()| self.output.flush()).ok()
    }

    /// Returns `None` if the client has closed the connection.
    fn receive(&mut self) -> Option<()> {
        self.input.read(CHUNK_BYTES).ok().map(|bytes| self.received.extend(bytes))
    }

    /// Starts responding to the next request, if its head is complete.
    fn start_response(&mut self, site: &mut Site) {
        let skipped = self.body_bytes.min(self.received.len());
        self.received.drain(..skipped);
        self.body_bytes -= skipped;
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        let head_bytes = match request.parse(&self.received[..self.received.len().min(HEAD_BYTES_MAX)]) {
            Ok(httparse::Status::Complete(bytes)) => bytes,
            Ok(httparse::Status::Partial) if self.received.len() < HEAD_BYTES_MAX => return,
            _ => {
                self.keep_alive = false;
                self.sending = Some(Response::error(400).into_reader(true, false));
                return;
            }
        };
        let headers = Headers(request.headers);
        // The end of a chunked body is not searched for, so no request can follow it.
        let body_bytes = headers.get("content-length").map_or(Some(0), |length| length.parse().ok());
        let body_bytes = body_bytes.filter(|_| headers.get("transfer-encoding").is_none());
        let closes = headers.get("connection").is_some_and(|value| value.eq_ignore_ascii_case("close"));
        self.keep_alive = request.version == Some(1) && body_bytes.is_some() && !closes;
        self.body_bytes = body_bytes.unwrap_or(0);
        let method = request.method.unwrap_or_default();
        let target = request.path.unwrap_or_default();
        let response = site.respond(method, target, &headers);
        let version = request.version.unwrap_or(1);
        let agent = headers.get("user-agent").unwrap_or("-");
        println!("\"{method} {target} HTTP/1.{version}\" {} {} {agent:?}", response.status, response.length);
        self.sending = Some(response.into_reader(method != "HEAD", self.keep_alive));
        self.received.drain(..head_bytes);
    }
}

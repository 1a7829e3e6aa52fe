//! HTTP/1.1 responses.

use std::fmt::Display;
use std::io::{Cursor, Read};

/// A response that has not been sent yet.
pub struct Response {
    pub status: u16,
    /// The size of the body in bytes.
    pub length: u64,
    /// Complete header lines.
    headers: String,
    body: Box<dyn Read>,
}

impl Response {
    pub fn new(status: u16, length: u64, body: impl Read + 'static) -> Self {
        // With status 304, the header would describe the cached content.
        let headers = if status == 304 { String::new() } else { format!("Content-Length: {length}\r\n") };
        Self { status, length, headers, body: Box::new(body) }
    }

    pub fn header(mut self, name: &str, value: impl Display) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }

    /// A page that names the status.
    pub fn error(status: u16) -> Self {
        let page = format!("<html><body><h1>{status} {}</h1></body></html>\n", reason(status));
        Self::new(status, page.len() as u64, Cursor::new(page)).header("Content-Type", "text/html")
    }

    /// The bytes to send.
    pub fn into_reader(self, with_body: bool, keep_alive: bool) -> Box<dyn Read> {
        let Self { status, length, headers, body } = self;
        let head = format!(
            "HTTP/1.1 {status} {}\r\nServer: {}\r\n{headers}Connection: {}\r\n\r\n",
            reason(status),
            crate::VERSION,
            if keep_alive { "keep-alive" } else { "close" },
        );
        Box::new(Cursor::new(head).chain(body.take(if with_body { length } else { 0 })))
    }
}

fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        206 => "Partial Content",
        301 => "Moved Permanently",
        304 => "Not Modified",
        400 => "Bad Request",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Not Allowed",
        412 => "Precondition Failed",
        416 => "Range Not Satisfiable",
        _ => "Internal Server Error",
    }
}

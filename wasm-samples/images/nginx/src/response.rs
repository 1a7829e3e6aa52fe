//! Maps a request to a file below the document root, with the status codes that nginx uses.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use percent_encoding::percent_decode_str;

const ROOT: &str = "/usr/share/nginx/html";
const INDEX: &str = "index.html";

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
    /// Builds the response to a request.
    pub fn to(method: &str, target: &str) -> Self {
        if !matches!(method, "GET" | "HEAD") {
            return Self::error(405);
        }
        let (encoded, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        let path = percent_decode_str(encoded).decode_utf8_lossy();
        if !path.starts_with('/') || path.split('/').any(|part| part == "..") {
            return Self::error(400);
        }
        let file = format!("{ROOT}{path}");
        match (Path::new(&file).is_dir(), path.ends_with('/')) {
            (true, true) => Self::file(&format!("{file}{INDEX}")).unwrap_or_else(|_| Self::error(403)),
            (true, false) => {
                let mut response = Self::error(301);
                // A location that starts with two slashes would name another host.
                response.headers += &format!("Location: /{}/{query}\r\n", encoded.trim_start_matches('/'));
                response
            }
            (false, _) => Self::file(&file).unwrap_or_else(|error| match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Self::error(404),
                io::ErrorKind::PermissionDenied => Self::error(403),
                _ => Self::error(500),
            }),
        }
    }

    /// A page that names the status.
    pub fn error(status: u16) -> Self {
        let page = format!("<html><body><h1>{status} {}</h1></body></html>\n", reason(status));
        let headers = "Content-Type: text/html\r\n".to_owned();
        Self { status, length: page.len() as u64, headers, body: Box::new(Cursor::new(page)) }
    }

    /// The bytes to send.
    pub fn into_reader(self, with_body: bool, keep_alive: bool) -> Box<dyn Read> {
        let Self { status, length, headers, body } = self;
        let head = format!(
            "HTTP/1.1 {status} {}\r\nServer: {}\r\n{headers}Content-Length: {length}\r\nConnection: {}\r\n\r\n",
            reason(status),
            crate::VERSION,
            if keep_alive { "keep-alive" } else { "close" },
        );
        Box::new(Cursor::new(head).chain(body.take(if with_body { length } else { 0 })))
    }

    fn file(path: &str) -> io::Result<Self> {
        let file = File::open(path)?;
        let headers = format!("Content-Type: {}\r\n", media_type(path));
        Ok(Self { status: 200, length: file.metadata()?.len(), headers, body: Box::new(file) })
    }
}

fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        301 => "Moved Permanently",
        400 => "Bad Request",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Not Allowed",
        _ => "Internal Server Error",
    }
}

fn media_type(path: &str) -> &'static str {
    match path.rsplit('.').next().unwrap_or_default() {
        "css" => "text/css",
        "gif" => "image/gif",
        "htm" | "html" => "text/html",
        "jpeg" | "jpg" => "image/jpeg",
        "js" => "application/javascript",
        "json" => "application/json",
        "png" => "image/png",
        "svg" => "image/svg+xml",
        "txt" => "text/plain",
        "wasm" => "application/wasm",
        "xml" => "text/xml",
        _ => "application/octet-stream",
    }
}

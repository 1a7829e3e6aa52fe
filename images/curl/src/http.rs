//! Reads HTTP/1.1 responses. Bodies are streamed, so they have no size limit.

use std::io::{self, BufRead, Read as _};

use httparse::Status::Complete;

use crate::Failure;

/// Maximum size of the status line and headers, or of a chunk header. More is an error.
const HEAD_BYTES_MAX: usize = 300 << 10;
/// Maximum number of headers. More is an error.
const HEADERS_MAX: usize = 512;

type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), Failure>;

/// A status line and headers.
#[derive(Default)]
pub struct Head {
    /// The bytes that the server sent.
    pub raw: Vec<u8>,
    pub status: u16,
    headers: Vec<(String, String)>,
}

impl Head {
    pub fn read(input: &mut dyn BufRead) -> Result<Self, Failure> {
        if available(input)?.is_empty() {
            return Err((52, "Empty reply from server".to_owned()));
        }
        let mut raw = Vec::new();
        loop {
            raw.extend(line(input, HEAD_BYTES_MAX - raw.len())?);
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut parsed = httparse::Response::new(&mut headers);
            if parsed.parse(&raw).map_err(|error| (8, format!("Weird server reply: {error}")))?.is_complete()
            {
                let headers = parsed.headers.iter();
                let headers = headers
                    .map(|header| (header.name.to_owned(), String::from_utf8_lossy(header.value).into()));
                return Ok(Self { status: parsed.code.unwrap_or_default(), headers: headers.collect(), raw });
            }
        }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    pub fn copy_body(&self, input: &mut dyn BufRead, sink: Sink<'_>) -> Result<(), Failure> {
        if [204, 304].contains(&self.status) {
            return Ok(());
        }
        if !self.header("Transfer-Encoding").is_some_and(|coding| coding.eq_ignore_ascii_case("chunked")) {
            let length = self.header("Content-Length").map(str::parse).transpose();
            return copy(input, length.map_err(|_| (8, "invalid Content-Length".to_owned()))?, sink);
        }
        loop {
            match httparse::parse_chunk_size(&line(input, HEAD_BYTES_MAX)?) {
                Ok(Complete((_, 0))) => return Ok(()),
                Ok(Complete((_, size))) => copy(input, Some(size), sink)?,
                _ => return Err((56, "invalid chunk size".to_owned())),
            }
            line(input, 2)?;
        }
    }
}

/// Copies `left` bytes, or everything until the connection closes.
fn copy(input: &mut dyn BufRead, mut left: Option<u64>, sink: Sink<'_>) -> Result<(), Failure> {
    while left != Some(0) {
        let bytes = available(input)?;
        let count = left.unwrap_or(u64::MAX).min(bytes.len() as u64);
        if count == 0 {
            return left.map_or(Ok(()), |_| Err(truncated()));
        }
        sink(&bytes[..count as usize])?;
        input.consume(count as usize);
        left = left.map(|left| left - count);
    }
    Ok(())
}

fn available(input: &mut dyn BufRead) -> Result<&[u8], Failure> {
    match input.fill_buf() {
        // Many servers close without a TLS alert.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(&[]),
        result => result.map_err(receive_failed),
    }
}

fn line(input: &mut dyn BufRead, bytes_max: usize) -> Result<Vec<u8>, Failure> {
    let mut line = Vec::new();
    let count = input.take(bytes_max as u64).read_until(b'\n', &mut line).map_err(receive_failed)?;
    match line.last() {
        Some(b'\n') => Ok(line),
        _ if count == bytes_max => Err((56, "a response header or chunk is too large".to_owned())),
        _ => Err(truncated()),
    }
}

fn truncated() -> Failure {
    (18, "transfer closed with outstanding read data remaining".to_owned())
}

fn receive_failed(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::TimedOut => (28, "Operation timed out".to_owned()),
        io::ErrorKind::UnexpectedEof => truncated(),
        _ => (56, format!("Recv failure: {error}")),
    }
}

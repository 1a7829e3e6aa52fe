//! Bounds what a Redis server can make the client allocate.
//!
//! The client library buffers a whole reply and parses it recursively, without limits. [`Metered`] sits between the
//! library and the socket, follows the [RESP2](https://redis.io/docs/latest/develop/reference/protocol-spec/) framing,
//! and charges for each announced length before the library sees it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use coracle_util::budget::{Budget, Exhausted, Reservation, Resource};
use coracle_util::io::BoxIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum size of a reply, counting [`ELEMENT_BYTES`] per element. A larger one closes the connection.
const REPLY_BYTES_MAX: u64 = 64 << 20;
/// The memory of a parsed array element, in bytes.
const ELEMENT_BYTES: u64 = 64;
/// Maximum nesting of arrays, which protects the parser's stack. A deeper reply closes the connection.
const DEPTH_MAX: usize = 8;
/// Maximum length of a status or error line, in bytes. A longer one closes the connection.
const LINE_BYTES_MAX: usize = 16 << 10;
/// The memory of an idle connection and its task, in bytes.
const CONNECTION_BYTES: u64 = 64 << 10;
/// A message is in a buffer that grows by doubling, and in one copy.
const COPIES: u64 = 3;

/// The memory of one connection. The library never shrinks its buffers, so the charge only grows.
pub(super) struct Meter {
    memory: Reservation,
    /// The bytes received since the last command was sent.
    reply: u64,
    largest_reply: u64,
    largest_command: u64,
}

impl Meter {
    pub(super) fn new(budget: &Budget) -> Result<Self, Exhausted> {
        let memory = budget.reserve(Resource::Memory, CONNECTION_BYTES)?;
        Ok(Self { memory, reply: 0, largest_reply: 0, largest_command: 0 })
    }

    /// The size of the largest message so far.
    pub(super) fn largest_message(&self) -> u64 {
        self.largest_command.max(self.largest_reply)
    }

    pub(super) fn begin_command(&mut self, bytes: u64) -> Result<(), Exhausted> {
        self.memory.grow(COPIES * bytes.saturating_sub(self.largest_command))?;
        self.largest_command = self.largest_command.max(bytes);
        self.reply = 0;
        Ok(())
    }

    fn add_to_reply(&mut self, bytes: u64) -> io::Result<()> {
        self.reply = self.reply.saturating_add(bytes);
        if self.reply > REPLY_BYTES_MAX {
            return Err(invalid("the reply is too large"));
        }
        self.memory.grow(COPIES * self.reply.saturating_sub(self.largest_reply)).map_err(io::Error::other)?;
        self.largest_reply = self.largest_reply.max(self.reply);
        Ok(())
    }
}

/// A connection whose reads fail once a reply exceeds a limit.
pub(super) struct Metered {
    io: BoxIo,
    scanner: Scanner,
    meter: Arc<Mutex<Meter>>,
}

impl Metered {
    pub(super) fn new(io: BoxIo, meter: Arc<Mutex<Meter>>) -> Self {
        Self { io, scanner: Scanner::default(), meter }
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buffer.filled().len();
        ready!(Pin::new(&mut this.io).poll_read(cx, buffer))?;
        let size = this.scanner.scan(&buffer.filled()[start..]);
        let charged = size.and_then(|size| this.meter.lock().add_to_reply(size));
        Poll::Ready(charged.inspect_err(|_| buffer.set_filled(start)))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// A position in a stream of replies.
#[derive(Default)]
struct Scanner {
    /// The incomplete line.
    line: Vec<u8>,
    /// The bytes left of a bulk string, including its line ending.
    bulk_left: u64,
    /// For each open array, the elements that have not begun.
    elements_left: Vec<u64>,
}

impl Scanner {
    /// Advances over `bytes` and returns the size that they announce.
    fn scan(&mut self, mut bytes: &[u8]) -> io::Result<u64> {
        let mut size = 0_u64;
        loop {
            let skipped = self.bulk_left.min(bytes.len() as u64);
            self.bulk_left -= skipped;
            bytes = &bytes[skipped as usize..];
            let Some(piece) = bytes.split_inclusive(|byte| *byte == b'\n').next() else { return Ok(size) };
            bytes = &bytes[piece.len()..];
            if self.line.len() + piece.len() > LINE_BYTES_MAX {
                return Err(invalid("a line of the reply is too long"));
            }
            self.line.extend_from_slice(piece);
            size = size.saturating_add(piece.len() as u64);
            if piece.ends_with(b"\n") {
                size = size.saturating_add(self.end_line()?);
                self.line.clear();
            }
        }
    }

    /// Begins the value that the line describes, and returns the size that it announces.
    fn end_line(&mut self) -> io::Result<u64> {
        let malformed = || invalid("the reply is not valid RESP2");
        let (kind, text) =
            self.line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first).ok_or_else(malformed)?;
        let length = match kind {
            b'+' | b'-' | b':' => None,
            b'$' | b'*' => {
                let length = std::str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
                // A negative length is a null.
                u64::try_from(length.ok_or_else(malformed)?).ok()
            }
            _ => return Err(malformed()),
        };
        if let Some(left) = self.elements_left.last_mut() {
            *left -= 1;
        }
        let size = match (*kind, length) {
            (_, None) => 0,
            (b'$', Some(length)) => {
                self.bulk_left = length + 2;
                self.bulk_left
            }
            _ if self.elements_left.len() == DEPTH_MAX => {
                return Err(invalid("the reply is nested too deeply"));
            }
            (_, Some(length)) => {
                self.elements_left.push(length);
                length.saturating_mul(ELEMENT_BYTES)
            }
        };
        while self.elements_left.pop_if(|left| *left == 0).is_some() {}
        Ok(size)
    }
}

fn invalid(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_does_not_depend_on_how_replies_are_split() {
        let replies = b"*3\r\n$4\r\n*9\r\n\r\n*0\r\n*2\r\n$-1\r\n$0\r\n\r\n+OK\r\n".repeat(20);
        for length in 1..=replies.len() {
            let mut scanner = Scanner::default();
            let size: u64 = replies.chunks(length).map(|chunk| scanner.scan(chunk).unwrap()).sum();
            assert_eq!(size, replies.len() as u64 + 20 * 5 * ELEMENT_BYTES);
            assert!(scanner.elements_left.is_empty());
        }
    }

    #[test]
    fn rejects_what_it_cannot_follow() {
        let deep = "*1\r\n".repeat(DEPTH_MAX + 1);
        let long = "+".repeat(LINE_BYTES_MAX + 1);
        for reply in [&*deep, &*long, "%1\r\n", "+a\n$9\r\n", "$ 1\r\n", "\r\n"] {
            assert!(Scanner::default().scan(reply.as_bytes()).is_err(), "{reply:?}");
        }
    }
}

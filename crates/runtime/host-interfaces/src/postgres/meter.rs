//! Bounds and charges what a server can make tokio-postgres hold, by following the message headers in its stream.
//!
//! | what the client holds | bound |
//! |---|---|
//! | buffers, which never shrink | a multiple of the largest message |
//! | `ParameterStatus` values | charged until the connection closes |
//! | notices at startup, type descriptions | an allowance for each phase that is not reading rows |
//! | the stack for nested types | round trips in such a phase |
//! | rows | charged by their reader; the client reads ahead only a few |

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use coracle_util::budget::Reservation;
use coracle_util::io::BoxIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsStream};

/// Maximum size of a row or any other message. A larger one closes the connection.
const MESSAGE_BYTES_MAX: u64 = 32 << 20;
/// Maximum memory of the messages in a phase that is not reading rows. More closes the connection.
const PHASE_BYTES_MAX: u64 = 1 << 20;
/// Maximum round trips in such a phase. Each user-defined type in a statement takes one or two.
const PHASE_ROUND_TRIPS_MAX: u32 = 100;
/// The memory of a parsed message besides its content, in bytes.
const MESSAGE_OVERHEAD_BYTES: u64 = 128;
/// Copies of a message that buffers can hold at once, including their spare capacity.
const BUFFER_FACTOR: u64 = 4;
/// A message's tag and length.
const HEADER_BYTES: usize = 5;
const PARAMETER_STATUS: u8 = b'S';
const READY_FOR_QUERY: u8 = b'Z';
/// The content of `ReadyForQuery` outside a transaction.
const IDLE: u8 = b'I';

/// The accounting of one connection.
pub(super) struct Meter {
    memory: Reservation,
    /// What is charged until the connection closes, besides buffers.
    lasting_bytes: u64,
    largest_message_bytes: u64,
    phase_bytes: u64,
    phase_round_trips: u32,
    is_reading_rows: bool,
    header: [u8; HEADER_BYTES],
    header_length: usize,
    /// What remains of the current message after its header.
    body_bytes: usize,
    transaction_status: u8,
    /// Why the connection was closed. tokio-postgres does not pass that on to statements.
    pub(super) failure: Option<String>,
}

impl Meter {
    /// Starts with `memory` as the fixed cost of the connection.
    pub(super) fn new(memory: Reservation) -> Self {
        Self {
            lasting_bytes: memory.amount(),
            memory,
            largest_message_bytes: 0,
            phase_bytes: 0,
            phase_round_trips: 0,
            is_reading_rows: false,
            header: [0; HEADER_BYTES],
            header_length: 0,
            body_bytes: 0,
            transaction_status: 0,
            failure: None,
        }
    }

    /// Renews the allowance. What the previous phase received must have been dropped.
    pub(super) fn begin_phase(&mut self) {
        self.phase_bytes = 0;
        self.phase_round_trips = 0;
        self.is_reading_rows = false;
    }

    /// Accepts any number of messages until the next phase.
    pub(super) fn begin_rows(&mut self) {
        self.is_reading_rows = true;
    }

    /// Charges for the buffers of a message in either direction.
    pub(super) fn add_message(&mut self, bytes: u64) -> io::Result<()> {
        if bytes > MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "a message is larger than {} MiB",
                MESSAGE_BYTES_MAX >> 20
            )));
        }
        let largest = self.largest_message_bytes.max(bytes);
        let total = self.lasting_bytes + self.phase_bytes + BUFFER_FACTOR * largest;
        self.memory.resize(total).map_err(io::Error::other)?;
        self.largest_message_bytes = largest;
        Ok(())
    }

    pub(super) fn charged_bytes(&self) -> u64 {
        self.memory.amount()
    }

    /// Whether the server last reported that no transaction is open.
    pub(super) fn is_outside_transaction(&self) -> bool {
        self.transaction_status == IDLE
    }

    fn receive(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some((&first, rest)) = bytes.split_first() {
            if self.body_bytes > 0 {
                if self.header[0] == READY_FOR_QUERY {
                    self.transaction_status = first;
                }
                let count = self.body_bytes.min(bytes.len());
                self.body_bytes -= count;
                bytes = &bytes[count..];
                continue;
            }
            self.header[self.header_length] = first;
            self.header_length = (self.header_length + 1) % HEADER_BYTES;
            bytes = rest;
            if self.header_length == 0 {
                self.begin_message()?;
            }
        }
        Ok(())
    }

    fn begin_message(&mut self) -> io::Result<()> {
        let [tag, length @ ..] = self.header;
        // The length field counts its own 4 bytes. tokio-postgres rejects lengths below 4.
        let bytes = u32::from_be_bytes(length).saturating_sub(4);
        self.body_bytes = bytes as usize;
        let cost = u64::from(bytes) + MESSAGE_OVERHEAD_BYTES;
        if tag == PARAMETER_STATUS {
            self.lasting_bytes += cost;
        }
        if !self.is_reading_rows {
            self.phase_bytes += cost;
            self.phase_round_trips += u32::from(tag == READY_FOR_QUERY);
            if self.phase_bytes > PHASE_BYTES_MAX || self.phase_round_trips > PHASE_ROUND_TRIPS_MAX {
                return Err(io::Error::other("the server sent too many notices or type descriptions"));
            }
        }
        self.add_message(bytes.into())
    }
}

/// A stream that fails when its [`Meter`] does.
pub(super) struct Metered {
    pub(super) stream: BoxIo,
    /// Taken by authentication, since it cannot be cloned.
    pub(super) binding: Cell<Option<ChannelBinding>>,
    pub(super) meter: Arc<Mutex<Meter>>,
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A server that never pauses must not keep the thread.
        let progress = ready!(tokio::task::coop::poll_proceed(cx));
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        progress.made_progress();
        let mut meter = self.meter.lock();
        let received = meter.receive(&buffer.filled()[start..]);
        if let Err(error) = &received {
            meter.failure = Some(error.to_string());
            buffer.set_filled(start);
        }
        Poll::Ready(received)
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl TlsStream for Metered {
    fn channel_binding(&self) -> ChannelBinding {
        self.binding.take().unwrap_or_else(ChannelBinding::none)
    }
}

#[cfg(test)]
mod tests {
    use coracle_util::budget::{Budget, Resource};

    use super::*;

    fn meter() -> Meter {
        let budget = Budget::default();
        budget.set_limit(Resource::Memory, Some(4 << 20));
        Meter::new(budget.empty(Resource::Memory))
    }

    #[test]
    fn follows_messages_across_reads() {
        for size in 1..8 {
            let mut meter = meter();
            for (status, is_outside) in [(b'I', true), (b'T', false)] {
                let bytes = [b"1\0\0\0\x04D\0\0\0\x06ZIZ\0\0\0\x05".as_slice(), &[status]].concat();
                bytes.chunks(size).for_each(|chunk| meter.receive(chunk).unwrap());
                assert_eq!(meter.is_outside_transaction(), is_outside);
            }
        }
    }

    // Threat model: Hostile servers
    #[test]
    fn hostile_server_cannot_exceed_the_memory_limit() {
        let cases: [(&[u8], usize, bool, &str); 5] = [
            (b"D\x7f\0\0\0", 1, true, "larger than"),
            (b"D\x01\0\0\0", 1, true, "memory limit"),
            (b"S\0\0\0\x04", 100_000, true, "memory limit"),
            (b"N\0\0\0\x04", 100_000, false, "too many"),
            (b"Z\0\0\0\x05I", 101, false, "too many"),
        ];
        for (message, count, is_reading_rows, expected) in cases {
            let mut meter = Meter { is_reading_rows, ..meter() };
            let error = meter.receive(&message.repeat(count)).unwrap_err().to_string();
            assert!(error.contains(expected), "{message:?}: {error}");
        }
    }
}

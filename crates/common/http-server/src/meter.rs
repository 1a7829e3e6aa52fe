//! Counts the input of an HTTP/2 connection against its account.
//!
//! h2 holds two kinds of decoded header blocks that never reach a handler: a block whose last frame has not arrived,
//! and trailers that are not read. HPACK can make them a hundred times larger than on the wire, and flow control does
//! not apply to them. The meter finds them by following the frame headers (RFC 9113, section 4.1). It does not
//! validate anything, since h2 closes a connection with invalid frames.

use crate::limits::Limits;
use crate::memory::{Account, Hold};
use crate::service::FIELD_OVERHEAD_BYTES;

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const PUSH_PROMISE: u8 = 5;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;
/// The most memory that a header block takes, as a multiple of [`Limits::header_list_bytes`]. That limit counts only
/// 32 bytes of overhead per field, and h2 also buffers the fragments that it cannot decode yet.
const BLOCK_EXPANSION: usize = 6;

/// Follows the bytes that a client sends.
pub(crate) struct Meter {
    account: Account,
    window_bytes: usize,
    block_bytes_max: usize,
    /// The header of the current frame, of which `filled` bytes have arrived.
    header: [u8; FRAME_HEADER_BYTES],
    filled: usize,
    /// The bytes of the preface or of the current frame's payload that have yet to arrive.
    remaining: usize,
    /// The highest stream that has sent a complete header block. Further blocks up to it are trailers.
    last_stream: u32,
    /// The encoded size of the current header block.
    block_bytes: usize,
    /// The cost of the current header block, while it is incomplete.
    incomplete: Option<Hold>,
}

impl Meter {
    pub(crate) fn new(account: Account, limits: &Limits) -> Self {
        Self {
            account,
            window_bytes: limits.connection_window_bytes as usize,
            block_bytes_max: limits.header_list_bytes as usize * BLOCK_EXPANSION,
            header: [0; FRAME_HEADER_BYTES],
            filled: 0,
            remaining: PREFACE_BYTES,
            last_stream: 0,
            block_bytes: 0,
            incomplete: None,
        }
    }

    /// Counts the next bytes of the connection.
    pub(crate) fn receive(&mut self, mut input: &[u8]) {
        self.account.receive(input.len(), self.window_bytes);
        while let Some((byte, rest)) = input.split_first() {
            if self.remaining > 0 {
                let count = self.remaining.min(input.len());
                self.remaining -= count;
                input = &input[count..];
            } else {
                self.header[self.filled] = *byte;
                self.filled += 1;
                input = rest;
                if self.filled == FRAME_HEADER_BYTES {
                    self.remaining = self.payload_bytes();
                }
            }
            if self.filled == FRAME_HEADER_BYTES && self.remaining == 0 {
                self.filled = 0;
                self.end_frame();
            }
        }
    }

    /// h2 decodes a frame once all of it has arrived.
    fn end_frame(&mut self) {
        let [_, _, _, kind, flags, stream @ ..] = self.header;
        if !matches!(kind, HEADERS | PUSH_PROMISE | CONTINUATION) {
            return;
        }
        self.block_bytes = self.block_bytes.saturating_add(self.payload_bytes());
        if flags & END_HEADERS == 0 {
            self.incomplete.get_or_insert_with(|| self.account.hold(self.block_bytes_max));
            return;
        }
        self.incomplete = None;
        // One byte can encode a field.
        let decoded = std::mem::take(&mut self.block_bytes).saturating_mul(FIELD_OVERHEAD_BYTES);
        // The first bit is reserved.
        let stream = u32::from_be_bytes(stream) & (u32::MAX >> 1);
        if stream <= self.last_stream {
            self.account.receive_trailers(decoded.min(self.block_bytes_max));
        }
        self.last_stream = self.last_stream.max(stream);
    }

    fn payload_bytes(&self) -> usize {
        let [high, middle, low, ..] = self.header;
        u32::from_be_bytes([0, high, middle, low]) as usize
    }
}

#[cfg(test)]
mod tests {
    use coracle_util::fair::Client;

    use super::*;
    use crate::{MemoryLimits, MemoryPool};

    fn frame(kind: u8, flags: u8, stream: u8, length: u16) -> Vec<u8> {
        let [high, low] = length.to_be_bytes();
        let mut bytes = vec![0, high, low, kind, flags, 0, 0, 0, stream];
        bytes.resize(FRAME_HEADER_BYTES + usize::from(length), HEADERS);
        bytes
    }

    // Threat model: HTTP/2 floods
    #[test]
    fn counts_a_header_block_until_its_last_byte() {
        for read_bytes in [1, 7, 4096] {
            let pool = MemoryPool::new(MemoryLimits::GATEWAY);
            let account = pool.account(Client::unidentified([10, 0, 0, 1].into()));
            let mut meter = Meter::new(account, &Limits::GATEWAY);
            let mut is_counted_after = |input: &[u8]| {
                input.chunks(read_bytes).for_each(|chunk| meter.receive(chunk));
                pool.used() > 0
            };
            assert!(!is_counted_after(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"));
            assert!(!is_counted_after(&[frame(HEADERS, END_HEADERS, 1, 300), frame(0, 0, 1, 300)].concat()));
            assert!(is_counted_after(&[frame(HEADERS, 0, 3, 1), frame(CONTINUATION, 0, 3, 0)].concat()));
            let last = frame(CONTINUATION, END_HEADERS, 3, 20);
            assert!(is_counted_after(&last[..last.len() - 1]));
            assert!(!is_counted_after(&last[last.len() - 1..]));
        }
    }
}

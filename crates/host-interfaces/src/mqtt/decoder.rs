//! Splits a broker's stream into packets, in bounded memory.
//!
//! An oversized message is skipped. If it failed the connection, the broker would send it again forever.

use std::io;

use bytes::{Buf as _, BytesMut};
use coracle_util::budget::{Budget, Reservation, Resource};
use rumqttc::{FixedHeader, Packet, Publish};

use super::MESSAGE_BYTES_MAX;

/// Maximum size of the fields of a PUBLISH packet besides the topic and the payload.
const HEADER_BYTES_MAX: usize = 9;
pub(super) const PACKET_BYTES_MAX: usize = MESSAGE_BYTES_MAX + HEADER_BYTES_MAX;

pub(super) enum Frame {
    Packet(Packet),
    /// A message without its payload.
    Oversized(Publish),
}

pub(super) struct Decoder {
    buffer: BytesMut,
    /// The remainder of an oversized message.
    skipped_bytes: usize,
    memory: Reservation,
}

impl Decoder {
    pub(super) fn new(budget: &Budget) -> Self {
        Self { buffer: BytesMut::new(), skipped_bytes: 0, memory: budget.empty(Resource::Memory) }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        // The buffer grows by doubling, and does not shrink.
        let capacity = 2 * (self.buffer.len() + bytes.len()) as u64;
        self.memory.resize(capacity.max(self.memory.amount())).map_err(io::Error::other)?;
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Returns `None` if more bytes are needed.
    pub(super) fn pop(&mut self) -> io::Result<Option<Frame>> {
        let skipped = self.skipped_bytes.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.skipped_bytes -= skipped;
        // Packets that only clients send can take far more memory when parsed.
        let kind = self.buffer.first().map(|byte| byte >> 4);
        let (is_publish, is_response) = (kind == Some(3), matches!(kind, Some(2 | 4..=7 | 9 | 13)));
        if kind.is_some() && !is_publish && !is_response {
            return Err(io::Error::other("unexpected packet"));
        }
        match Packet::read(&mut self.buffer, PACKET_BYTES_MAX) {
            Ok(packet) => Ok(Some(Frame::Packet(packet))),
            Err(rumqttc::Error::InsufficientBytes(_)) => Ok(None),
            Err(rumqttc::Error::PayloadSizeLimitExceeded(length)) if is_publish => self.skip(length),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    fn skip(&mut self, length: usize) -> io::Result<Option<Frame>> {
        let Some(start) = self.buffer.get(..HEADER_BYTES_MAX + usize::from(u16::MAX)) else {
            return Ok(None);
        };
        let length_bytes = 1 + start[1..].iter().take_while(|byte| **byte >= 0x80).count();
        let header = FixedHeader::new(start[0], length_bytes, length);
        let message = Publish::read(header, start.to_vec().into()).map_err(io::Error::other)?;
        self.skipped_bytes = header.frame_length();
        Ok(Some(Frame::Oversized(Publish { payload: bytes::Bytes::new(), ..message })))
    }
}

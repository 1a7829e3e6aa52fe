//! Splits a broker's stream into packets, within the container's memory limit.
//!
//! A message is read only once its memory is reserved. If a large message failed the connection instead, the broker
//! would send it again forever.

use std::io;

use bytes::{Buf as _, BytesMut};
use coracle_util::budget::{Budget, Reservation, Resource};
use rumqttc::{Packet, Publish};

use super::connection::{Limits, Version};
use super::v5::{self, Rejection};

/// Maximum size of one [`Decoder::push`].
pub(super) const READ_BYTES: usize = 4096;
/// Maximum size of a packet's type and length.
const HEADER_BYTES_MAX: usize = 5;
/// The bits of a message's first byte that hold its QoS.
const QOS_MASK: u8 = 0b110;

pub(super) enum Frame {
    Response(Packet),
    /// An MQTT 5 broker has accepted the client.
    Accepted(Limits),
    /// An MQTT 5 broker has acknowledged a message with a failure.
    Rejected(Rejection),
    /// The reservation also covers one copy of the payload.
    Message(Publish, Reservation),
    /// A QoS 0 message of this size does not fit in memory, and is skipped.
    Discarded(usize),
    /// A QoS 1 or 2 message of this size does not fit in memory. The next [`Decoder::pop`] tries again.
    Deferred(usize),
}

pub(super) struct Decoder {
    version: Version,
    buffer: BytesMut,
    /// The remainder of a discarded message.
    skipped_bytes: usize,
    /// The memory of the message that is being read.
    memory: Reservation,
}

impl Decoder {
    pub(super) fn new(budget: &Budget, version: Version) -> Self {
        Self { version, buffer: BytesMut::new(), skipped_bytes: 0, memory: budget.empty(Resource::Memory) }
    }

    /// Must be called only after [`Self::pop`] has returned `None`.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns `None` if more bytes are needed.
    pub(super) fn pop(&mut self) -> io::Result<Option<Frame>> {
        let skipped = self.skipped_bytes.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.skipped_bytes -= skipped;
        let length = match rumqttc::check(self.buffer.iter(), usize::MAX) {
            Ok(header) => header.frame_length(),
            Err(rumqttc::Error::InsufficientBytes(_)) if self.buffer.len() < HEADER_BYTES_MAX => {
                return Ok(None);
            }
            Err(rumqttc::Error::InsufficientBytes(missing)) => self.buffer.len() + missing,
            Err(error) => return Err(io::Error::other(error)),
        };
        // Packets that only clients send can take far more memory when parsed.
        let kind = self.buffer[0] >> 4;
        let is_message = kind == 3 && self.version == Version::V3;
        let is_response = matches!(kind, 2 | 4..=7 | 9 | 13 | 14) && length <= READ_BYTES;
        if !is_message && !is_response {
            return Err(io::Error::other("unexpected packet"));
        }
        if is_message && self.memory.resize(2 * length as u64).is_err() {
            if self.buffer[0] & QOS_MASK != 0 {
                return Ok(Some(Frame::Deferred(length)));
            }
            self.skipped_bytes = length;
            return Ok(Some(Frame::Discarded(length)));
        }
        if self.buffer.len() < length {
            self.buffer.reserve(length - self.buffer.len() + READ_BYTES);
            return Ok(None);
        }
        if self.version == Version::V5 {
            return v5::decode(self.buffer.split_to(length)).map(Some);
        }
        match Packet::read(&mut self.buffer, length).map_err(io::Error::other)? {
            Packet::Publish(message) => {
                // The buffer would otherwise retain the message's allocation.
                self.buffer = BytesMut::from(&self.buffer[..]);
                let empty = self.memory.budget().empty(Resource::Memory);
                Ok(Some(Frame::Message(message, std::mem::replace(&mut self.memory, empty))))
            }
            packet => Ok(Some(Frame::Response(packet))),
        }
    }
}

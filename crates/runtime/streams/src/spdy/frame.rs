//! Encoding and decoding of SPDY/3.1 frames.
//!
//! | bytes | data | control |
//! |---|---|---|
//! | 0–3 | bit 0 clear, stream | bit 0 set, version 3, type |
//! | 4 | flags: 1 is FIN | flags |
//! | 5–7 | length of what follows | the same |

use bytes::{Buf, Bytes};

use super::headers::Writer;

pub(super) const HEADER_BYTES: usize = 8;
/// Maximum control frame size: the largest header block plus fixed fields.
const CONTROL_BYTES_MAX: usize = 80 << 10;
const VERSION: u16 = 3;
const FLAG_FIN: u8 = 1;
/// The RST_STREAM status for a stream refused before any processing.
pub(super) const REFUSED_STREAM: u32 = 3;

const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const HEADERS: u16 = 8;

/// A malformed frame.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FrameError {
    #[error("control frame too large: {0} bytes")]
    TooLarge(usize),
    #[error("truncated control frame of type {0}")]
    Truncated(u16),
}

/// A frame header.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FrameHeader {
    Data { stream: u32, is_last: bool, length: usize },
    Control { kind: u16, flags: u8, length: usize },
}

impl FrameHeader {
    pub(super) fn parse(bytes: [u8; HEADER_BYTES]) -> Self {
        let mut bytes = &bytes[..];
        let first = bytes.get_u32();
        let second = bytes.get_u32();
        let flags = (second >> 24) as u8;
        let length = (second & 0xff_ffff) as usize;
        match first >> 31 {
            0 => Self::Data { stream: first, is_last: flags & FLAG_FIN != 0, length },
            _ => Self::Control { kind: first as u16, flags, length },
        }
    }
}

/// Validates a control frame's length before allocating for it.
pub(super) fn check_control_length(length: usize) -> Result<usize, FrameError> {
    if length > CONTROL_BYTES_MAX { Err(FrameError::TooLarge(length)) } else { Ok(length) }
}

/// A control frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Control {
    SynStream { stream: u32, is_last: bool, block: Bytes },
    SynReply { stream: u32 },
    RstStream { stream: u32, status: u32 },
    Ping(u32),
    Headers { block: Bytes },
}

impl Control {
    /// Parses a control frame. Returns `None` for types that this server ignores.
    ///
    /// # Errors
    /// [`FrameError::Truncated`].
    pub(super) fn parse(kind: u16, flags: u8, mut content: Bytes) -> Result<Option<Self>, FrameError> {
        let needed = match kind {
            SYN_STREAM => 10,
            RST_STREAM => 8,
            PING | HEADERS => 4,
            _ => return Ok(None),
        };
        if content.len() < needed {
            return Err(FrameError::Truncated(kind));
        }
        let number = content.get_u32();
        let stream = number & 0x7fff_ffff;
        Ok(Some(match kind {
            SYN_STREAM => {
                // Skip the associated stream id, priority and credential slot.
                content.advance(6);
                Self::SynStream { stream, is_last: flags & FLAG_FIN != 0, block: content }
            }
            RST_STREAM => Self::RstStream { stream, status: content.get_u32() },
            PING => Self::Ping(number),
            _ => Self::Headers { block: content },
        }))
    }

    /// Appends the frame.
    pub(super) fn write(&self, blocks: &mut Writer, out: &mut Vec<u8>) {
        let (kind, content) = match self {
            Self::SynReply { stream } => {
                let mut content = stream.to_be_bytes().to_vec();
                content.extend(blocks.write(&[]));
                (SYN_REPLY, content)
            }
            Self::RstStream { stream, status } => {
                (RST_STREAM, [stream.to_be_bytes(), status.to_be_bytes()].concat())
            }
            Self::Ping(id) => (PING, id.to_be_bytes().to_vec()),
            // A server opens no streams and adds no headers.
            Self::SynStream { .. } | Self::Headers { .. } => return,
        };
        write_header(u32::from(0x8000 | VERSION) << 16 | u32::from(kind), 0, content.len(), out);
        out.extend_from_slice(&content);
    }
}

fn write_header(first: u32, flags: u8, length: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&first.to_be_bytes());
    out.extend_from_slice(&(u32::from(flags) << 24 | length as u32).to_be_bytes());
}

/// Appends a data frame.
pub(super) fn write_data(stream: u32, content: &[u8], is_last: bool, out: &mut Vec<u8>) {
    write_header(stream, if is_last { FLAG_FIN } else { 0 }, content.len(), out);
    out.extend_from_slice(content);
}

//! The frames between a parent and its child. Both run the same binary, so there are no versions.
//!
//! A frame is a tag, a little-endian 32-bit length, and that many bytes. The parent sends the job's parameters, and
//! afterward only responds to [`READ`].

use std::io::{self, Read, Write};

/// A value in the postcard format.
pub(super) const MESSAGE: u8 = 0;
/// A part of a content. An empty one ends it.
pub(super) const DATA: u8 = 1;
/// The index of an input and an offset. The response is the input's size as a message, and one [`DATA`] frame.
pub(super) const READ: u8 = 2;
/// The text of the error that has ended the job.
pub(super) const FAILURE: u8 = 3;

/// Maximum size of any frame other than a message, in bytes.
pub(super) const CHUNK_BYTES: usize = 128 << 10;
/// Longer error messages are truncated to this many bytes.
pub(super) const ERROR_BYTES_MAX: usize = 4 << 10;

pub(super) fn write(to: &mut dyn Write, tag: u8, payload: &[u8]) -> io::Result<()> {
    let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
    let mut header = [tag; 5];
    header[1..].copy_from_slice(&length.to_le_bytes());
    to.write_all(&header)?;
    to.write_all(payload)
}

/// Returns a frame's tag and payload. Fails with `FileTooLarge` if it is a message of more than `message_bytes_max`.
pub(super) fn read(from: &mut dyn Read, message_bytes_max: usize) -> io::Result<(u8, Vec<u8>)> {
    let mut header = [0; 5];
    from.read_exact(&mut header)?;
    let [tag, length @ ..] = header;
    let length = u32::from_le_bytes(length) as usize;

    let bytes_max = if tag == MESSAGE { message_bytes_max } else { CHUNK_BYTES };
    if length > bytes_max {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let mut payload = vec![0; length];
    from.read_exact(&mut payload)?;
    Ok((tag, payload))
}

//! A frame is a little-endian 32-bit length and that many bytes. A length of 0 finishes the stream. The largest
//! length resets it, as does any frame after its end, so no input is malformed.

pub(super) const HEADER_BYTES: usize = 4;

/// How one direction of a connection has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Finished,
    Reset,
}

impl End {
    pub(super) fn header(self) -> [u8; HEADER_BYTES] {
        if self == Self::Finished { 0 } else { u32::MAX }.to_le_bytes()
    }
}

pub(super) fn header(length: usize) -> [u8; HEADER_BYTES] {
    (length as u32).to_le_bytes()
}

#[derive(Debug, Default)]
pub(super) struct Decoder {
    header: [u8; HEADER_BYTES],
    header_bytes: usize,
    /// The bytes that remain of the current frame.
    remaining: usize,
    pub(super) end: Option<End>,
}

impl Decoder {
    /// How many of the next bytes belong to a header.
    pub(super) fn header_bytes_expected(&self) -> usize {
        if self.remaining == 0 { HEADER_BYTES - self.header_bytes } else { 0 }
    }

    /// Moves the data in `bytes` to the front, and returns its length.
    pub(super) fn decode(&mut self, bytes: &mut [u8]) -> usize {
        let mut read = 0;
        let mut length = 0;
        while read < bytes.len() {
            if self.remaining == 0 {
                self.push_header(bytes[read]);
                read += 1;
            } else {
                let count = self.remaining.min(bytes.len() - read);
                if read != length {
                    bytes.copy_within(read..read + count, length);
                }
                read += count;
                length += count;
                self.remaining -= count;
            }
        }
        length
    }

    fn push_header(&mut self, byte: u8) {
        self.header[self.header_bytes] = byte;
        self.header_bytes = (self.header_bytes + 1) % HEADER_BYTES;
        if self.header_bytes == 0 {
            match (u32::from_le_bytes(self.header), self.end) {
                (u32::MAX, _) | (_, Some(_)) => self.end = Some(End::Reset),
                (0, None) => self.end = Some(End::Finished),
                (length, None) => self.remaining = length as usize,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_frames_that_are_split_anywhere() {
        let cases = [
            (&b""[..], None),
            (b"\0\0\0\0", Some(End::Finished)),
            (b"\xff\xff\xff\xff\0\0\0\0", Some(End::Reset)),
            (b"\0\0\0\0\x01\0\0\0x", Some(End::Reset)),
        ];
        for (tail, end) in cases {
            for size in 1..24 {
                let mut decoder = Decoder::default();
                let mut data = Vec::new();
                for chunk in [b"\x02\0\0\0ab\x01\0\0\0c", tail].concat().chunks_mut(size) {
                    let count = decoder.decode(chunk);
                    data.extend_from_slice(&chunk[..count]);
                }
                assert_eq!((&data[..], decoder.end), (&b"abc"[..], end));
            }
        }
    }
}

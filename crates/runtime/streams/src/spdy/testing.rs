//! Encodes a client's frames, for the tests of this and other crates.

use super::headers::Writer;

/// Encodes the `SYN_STREAM` frames of one connection, which must be sent in order.
pub struct Opener(Writer);

impl Default for Opener {
    fn default() -> Self {
        Self(Writer::new())
    }
}

impl Opener {
    /// Returns the frame that opens `stream`.
    pub fn open(&mut self, stream: u32, headers: &[(&str, &str)]) -> Vec<u8> {
        let block = self.0.write(headers);
        let mut frame = 0x8003_0001_u32.to_be_bytes().to_vec();
        frame.extend((block.len() as u32 + 10).to_be_bytes());
        frame.extend(stream.to_be_bytes());
        frame.extend([0; 6]);
        frame.extend(block);
        frame
    }
}

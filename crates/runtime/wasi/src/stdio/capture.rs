//! Buffers the output of a run until it is sent to the node.
//!
//! The guest waits while a buffer is full. What the reader gets is always the beginning of what was written.

use bytes::Bytes;
use coracle_util::budget::{Budget, Exhausted};
use parking_lot::Mutex;

use super::{Pipe, PipeReader, PipeWriter, pipe_pair};

/// The writing side of one output stream.
#[derive(Debug)]
pub(crate) struct Capture {
    writer: PipeWriter,
    /// How many more bytes are accepted. `None` once any were discarded.
    bytes_left: Mutex<Option<u64>>,
}

impl Capture {
    /// Creates a stream that accepts `bytes_max` bytes in total.
    ///
    /// # Errors
    /// If `budget` does not cover its buffer.
    pub(crate) fn new(bytes_max: u64, budget: &Budget) -> Result<(Self, PipeReader), Exhausted> {
        let (reader, writer) = pipe_pair(budget)?;
        Ok((Self { writer, bytes_left: Mutex::new(Some(bytes_max)) }, reader))
    }

    /// Whether the reader lacks the end of the stream.
    pub(crate) fn is_truncated(&self) -> bool {
        self.bytes_left.lock().is_none()
    }

    pub(super) fn pipe(&self) -> &Pipe {
        self.writer.pipe()
    }

    /// Ends the stream at its limit, or when a guest that ignores backpressure has no memory left for the buffer.
    pub(super) fn write(&self, bytes: &Bytes) {
        let pipe = self.pipe();
        let mut bytes_left = self.bytes_left.lock();
        let Some(left) = *bytes_left else { return };
        if pipe.writable_bytes().is_err() {
            return;
        }

        let fitting = left.min(bytes.len() as u64) as usize;
        let count = if pipe.would_overflow(fitting) { 0 } else { fitting };
        pipe.push(bytes.slice(..count));
        if count == bytes.len() {
            *bytes_left = Some(left - count as u64);
        } else {
            *bytes_left = None;
            pipe.close_write();
        }
    }
}

#[cfg(test)]
mod tests {
    use coracle_util::budget::Resource;

    use super::*;
    use crate::stdio::PIPE_BYTES;

    #[test]
    fn stream_ends_at_its_limit() {
        let (capture, reader) = Capture::new(4, &Budget::default()).unwrap();
        capture.write(&"abc".into());
        capture.write(&"d".into());
        assert!(!capture.is_truncated());
        capture.write(&"e".into());
        assert!(capture.is_truncated());

        let chunks: Vec<Bytes> = std::iter::from_fn(|| reader.pipe().take(PIPE_BYTES)).collect();
        assert_eq!(chunks.concat(), b"abcd");
    }

    #[test]
    fn stream_has_no_gap_when_memory_runs_out() {
        let budget = Budget::default();
        budget.set_limit(Resource::Memory, Some(PIPE_BYTES as u64));
        let (capture, reader) = Capture::new(u64::MAX, &budget).unwrap();
        capture.write(&"first".into());
        capture.write(&vec![0; PIPE_BYTES].into());
        capture.write(&"last".into());

        assert!(capture.is_truncated());
        assert_eq!(reader.pipe().take(PIPE_BYTES).unwrap(), "first");
        assert!(reader.pipe().take(PIPE_BYTES).is_none());
    }
}

//! Buffers one instance's output by line, so that the lines of concurrent instances are not mixed in the log.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Console;
use super::PIPE_BYTES;
use crate::log::LogStream;

/// One output stream of one instance. Dropping it terminates an incomplete line.
pub struct LineBuffer {
    pub(super) console: Arc<Console>,
    pub(super) stream: LogStream,
    /// The start of a line. Once it exceeds [`PIPE_BYTES`], it is written anyway.
    partial: Mutex<Vec<u8>>,
}

impl LineBuffer {
    pub(crate) fn new(console: Arc<Console>, stream: LogStream) -> Arc<Self> {
        Arc::new(Self { console, stream, partial: Mutex::default() })
    }

    pub(super) fn write(&self, mut bytes: Bytes) {
        let mut partial = self.partial.lock();
        let is_too_long = partial.len() + bytes.len() > PIPE_BYTES;
        let end =
            memchr::memrchr(b'\n', &bytes).map(|index| index + 1).or(is_too_long.then_some(bytes.len()));
        if let Some(end) = end {
            let lines = bytes.split_to(end);
            let start = std::mem::take(&mut *partial);
            self.console.write(
                self.stream,
                &if start.is_empty() { lines } else { [&start[..], &lines].concat().into() },
            );
        }
        partial.extend_from_slice(&bytes);
    }
}

impl Drop for LineBuffer {
    fn drop(&mut self) {
        if !self.partial.get_mut().is_empty() {
            self.write(Bytes::from_static(b"\n"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::ContainerLog;

    #[test]
    fn lines_of_concurrent_instances_stay_intact() {
        let console = Arc::new(Console::new(ContainerLog::open(None).unwrap(), false, false));
        let client = console.attach().unwrap();
        let [a, b] = [(); 2].map(|()| LineBuffer::new(Arc::clone(&console), LogStream::Stdout));
        for (instance, text) in [(&a, "a1"), (&b, "b1"), (&a, "a2\na3"), (&b, "b2\n")] {
            instance.write(text.into());
        }
        drop((a, b));
        console.finish();
        let output: Vec<_> = std::iter::from_fn(|| client.stdout.take(PIPE_BYTES)).flatten().collect();
        assert_eq!(output, b"a1a2\nb1b2\na3\n");
    }
}

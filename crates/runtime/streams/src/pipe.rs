//! A bounded byte queue behind a guest's standard streams. Both ends can be polled, and writers get
//! backpressure.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use coracle_util::budget::{Budget, Exhausted, Reservation, Resource};
use parking_lot::Mutex;

/// Bytes that a pipe takes before writers must wait. One write may go beyond it.
pub const PIPE_BYTES: usize = 64 << 10;
/// A pipe to a client holds more than this many bytes only if guests ignore its capacity.
const OVERFLOW_BYTES: usize = 16 * PIPE_BYTES;
/// Writes are merged into chunks of this many bytes, so that tiny ones take little more memory than their size.
const MERGED_BYTES: usize = 256;

/// A shared handle to a pipe. Dropping it closes nothing: writers call [`Pipe::close_write`] and readers
/// [`Pipe::close_read`].
#[derive(Debug, Clone, Default)]
pub struct Pipe(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// An empty chunk is a one-off EOF, after which more data may follow.
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// Pays for the buffer of a pipe between processes.
    charge: Option<Reservation>,
    /// Nothing more will be written.
    finished: bool,
    /// The read side is closed.
    closed: bool,
    wakers: Vec<Waker>,
}

/// The pipe accepts no more writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Closed;

impl State {
    fn register(&mut self, cx: &Context<'_>) {
        if !self.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            self.wakers.push(cx.waker().clone());
        }
    }

    fn wake(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
    }
}

impl Pipe {
    /// Returns how many bytes may be written now; zero if the pipe is full.
    ///
    /// # Errors
    /// [`Closed`].
    pub fn writable_bytes(&self) -> Result<usize, Closed> {
        let state = self.0.lock();
        if state.closed || state.finished { Err(Closed) } else { Ok(PIPE_BYTES.saturating_sub(state.bytes)) }
    }

    /// Writes regardless of capacity. Discards the data if the pipe is closed.
    pub fn push(&self, bytes: Bytes) {
        let mut state = self.0.lock();
        if bytes.is_empty() || state.closed || state.finished {
            return;
        }
        state.bytes += bytes.len();
        let is_backlogged = state.chunks.len() >= MERGED_BYTES;
        match state.chunks.back_mut().filter(|last| is_backlogged && (1..MERGED_BYTES).contains(&last.len()))
        {
            Some(last) => *last = [&last[..], &bytes].concat().into(),
            // A short slice could keep a much larger buffer alive.
            None if bytes.len() < PIPE_BYTES => state.chunks.push_back(Bytes::copy_from_slice(&bytes)),
            None => state.chunks.push_back(bytes),
        }
        state.wake();
    }

    /// Whether a guest that writes `length` bytes now has ignored the pipe's capacity or exceeds its budget.
    pub fn would_overflow(&self, length: usize) -> bool {
        let mut state = self.0.lock();
        let needed = state.bytes + length;
        match &mut state.charge {
            Some(charge) => charge.resize(needed.max(PIPE_BYTES) as u64).is_err(),
            None => needed > OVERFLOW_BYTES,
        }
    }

    /// Ready once there is capacity or the pipe is closed.
    pub fn poll_writable(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if state.bytes < PIPE_BYTES || state.closed || state.finished {
            return Poll::Ready(());
        }
        state.register(cx);
        Poll::Pending
    }

    /// Waits for buffer space, then writes.
    ///
    /// # Errors
    /// [`Closed`].
    pub async fn send(&self, bytes: Bytes) -> Result<(), Closed> {
        poll_fn(|cx| self.poll_writable(cx)).await;
        self.writable_bytes()?;
        self.push(bytes);
        Ok(())
    }

    /// Queues a one-off EOF; later reads get later data. This is Ctrl-D: it ends one program's input, and the
    /// shell reads on.
    pub fn push_eof(&self) {
        let mut state = self.0.lock();
        state.chunks.push_back(Bytes::new());
        state.wake();
    }

    /// Closes the write side. Readers get EOF after the buffered data.
    pub fn close_write(&self) {
        let mut state = self.0.lock();
        state.finished = true;
        state.wake();
    }

    /// Closes the read side and discards buffered data.
    pub fn close_read(&self) {
        let mut state = self.0.lock();
        state.closed = true;
        state.bytes = 0;
        state.chunks.clear();
        state.wake();
    }

    /// Takes up to `size` bytes without waiting: empty if there are none yet, `None` at EOF.
    pub fn take(&self, size: usize) -> Option<Bytes> {
        let mut state = self.0.lock();
        let Some(first) = state.chunks.front_mut() else {
            return (!state.finished && !state.closed).then(Bytes::new);
        };
        if first.is_empty() {
            state.chunks.pop_front();
            return None;
        }
        let taken = first.split_to(size.min(first.len()));
        if first.is_empty() {
            state.chunks.pop_front();
        }
        state.bytes -= taken.len();
        state.wake();
        Some(taken)
    }

    /// Ready once [`Pipe::take`] would return data or EOF.
    pub fn poll_readable(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if !state.chunks.is_empty() || state.finished || state.closed {
            return Poll::Ready(());
        }
        state.register(cx);
        Poll::Pending
    }

    /// Waits for up to `size` bytes; `None` at EOF. Cancel safe.
    pub async fn recv(&self, size: usize) -> Option<Bytes> {
        loop {
            poll_fn(|cx| self.poll_readable(cx)).await;
            match self.take(size) {
                Some(bytes) if bytes.is_empty() => {}
                taken => return taken,
            }
        }
    }
}

/// The read end of a pipe between processes. Closed when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct PipeReader(Arc<ReadEnd>);

/// The write end of a pipe between processes. Readers get EOF when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct PipeWriter(Arc<WriteEnd>);

#[derive(Debug)]
struct ReadEnd(Pipe);

#[derive(Debug)]
struct WriteEnd(Pipe);

/// Creates a pipe between processes.
///
/// # Errors
/// If `budget` does not cover its buffer.
pub fn pipe_pair(budget: &Budget) -> Result<(PipeReader, PipeWriter), Exhausted> {
    let charge = Some(budget.reserve(Resource::Memory, PIPE_BYTES as u64)?);
    let pipe = Pipe(Arc::new(Mutex::new(State { charge, ..State::default() })));
    Ok((PipeReader(Arc::new(ReadEnd(pipe.clone()))), PipeWriter(Arc::new(WriteEnd(pipe)))))
}

impl PipeReader {
    /// The underlying pipe.
    pub fn pipe(&self) -> &Pipe {
        &self.0.0
    }
}

impl PipeWriter {
    /// The underlying pipe.
    pub fn pipe(&self) -> &Pipe {
        &self.0.0
    }
}

impl Drop for ReadEnd {
    fn drop(&mut self) {
        self.0.close_read();
    }
}

impl Drop for WriteEnd {
    fn drop(&mut self) {
        self.0.close_write();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn reads_bytes_in_order_then_eof() {
        let pipe = Pipe::default();
        assert_eq!(pipe.take(9), Some(Bytes::new()), "nothing yet");
        pipe.send("hello".into()).await.unwrap();
        pipe.push(" you".into());
        pipe.close_write();
        assert_eq!(pipe.send("!".into()).await, Err(Closed));
        let mut all = Vec::new();
        while let Some(bytes) = pipe.recv(3).await {
            assert!(bytes.len() <= 3);
            all.extend_from_slice(&bytes);
        }
        assert_eq!(all, b"hello you");
    }

    #[tokio::test]
    async fn pipe_closes_with_its_last_writer_or_reader() {
        let (reader, writer) = pipe_pair(&Budget::default()).unwrap();
        let other = writer.clone();
        drop(writer);
        other.pipe().push("a".into());
        assert_eq!(reader.pipe().writable_bytes(), Ok(PIPE_BYTES - 1));
        drop(other);
        assert_eq!([reader.pipe().recv(9).await, reader.pipe().recv(9).await], [Some("a".into()), None]);
        let (reader, writer) = pipe_pair(&Budget::default()).unwrap();
        drop((reader.clone(), reader));
        assert_eq!(writer.pipe().writable_bytes(), Err(Closed));
    }

    #[tokio::test]
    async fn input_can_continue_after_eof() {
        let pipe = Pipe::default();
        pipe.push("a".into());
        pipe.push_eof();
        pipe.push("b".into());
        assert_eq!([pipe.recv(9).await, pipe.recv(9).await], [Some("a".into()), None]);
        assert_eq!(pipe.recv(9).await, Some("b".into()));
    }

    #[tokio::test]
    async fn full_pipe_blocks_writers_until_read_or_closed() {
        let pipe = Pipe::default();
        pipe.push(vec![0; PIPE_BYTES].into());
        assert_eq!(pipe.writable_bytes(), Ok(0));
        let writer = tokio::spawn({
            let pipe = pipe.clone();
            async move { (pipe.send("a".into()).await, pipe.send(vec![0; PIPE_BYTES].into()).await) }
        });
        assert!(tokio::time::timeout(Duration::from_millis(20), pipe.send("b".into())).await.is_err());
        assert_eq!(pipe.recv(PIPE_BYTES).await.map(|bytes| bytes.len()), Some(PIPE_BYTES));
        assert_eq!(writer.await.unwrap(), (Ok(()), Ok(())));
        pipe.close_read();
        assert_eq!((pipe.send("c".into()).await, pipe.recv(1).await), (Err(Closed), None));
    }
}

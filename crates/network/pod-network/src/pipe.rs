//! An in-memory connection: two bounded byte queues with TCP semantics. Each side may half-close; dropping a
//! side with unread input, or aborting it, resets the other. An idle pipe holds no buffer.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use coracle_util::budget::{Reservation, Resource};
use parking_lot::Mutex;
use tokio::io::ReadBuf;

/// Capacity of one direction, beyond which the writer waits. The size of a typical socket buffer, so a guest
/// is neither starved nor able to tie up much host memory.
pub(crate) const PIPE_BYTES_MAX: usize = 64 * 1024;
/// A drained buffer larger than this is freed; a smaller one is reused.
pub(crate) const KEPT_BYTES_MAX: usize = 4 * 1024;

/// Makes a connected pair.
pub(crate) fn pair() -> (PipeEnd, PipeEnd) {
    let pipe = Arc::new(Pipe::default());
    let far = PipeEnd { pipe: Arc::clone(&pipe), side: Side::B };
    (PipeEnd { pipe, side: Side::A }, far)
}

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct PipeEnd {
    pipe: Arc<Pipe>,
    side: Side,
}

#[derive(Debug, Clone, Copy)]
enum Side {
    A,
    B,
}

#[derive(Debug, Default)]
struct Pipe {
    from_a: Mutex<Direction>,
    from_b: Mutex<Direction>,
}

/// One direction: what was written and not yet read.
#[derive(Debug, Default)]
struct Direction {
    bytes: VecDeque<u8>,
    /// Pays for a buffer of more than [`KEPT_BYTES_MAX`], if the writer is a guest.
    window: Option<Reservation>,
    /// Pays for the writer's end of the pipe.
    socket: Option<Reservation>,
    ended: Option<Ended>,
    reader_gone: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ended {
    /// The writer finished: end of file after the bytes.
    Finished,
    /// The writer aborted: an error after the bytes.
    Reset,
}

impl PipeEnd {
    /// Reads the available bytes; none at EOF.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if buf.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        let mut direction = self.incoming().lock();
        if !direction.bytes.is_empty() {
            direction.read_into(buf);
            let writer = direction.writer.take();
            drop(direction);
            wake(writer);
            return Poll::Ready(Ok(()));
        }
        match direction.ended {
            Some(Ended::Finished) => Poll::Ready(Ok(())),
            Some(Ended::Reset) => Poll::Ready(Err(reset())),
            None => {
                register_waker(&mut direction.reader, cx);
                Poll::Pending
            }
        }
    }

    /// Writes as much as fits; pending while the buffer is full.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if length == 0 {
            return Poll::Ready(Ok(0));
        }
        let mut direction = self.outgoing().lock();
        if direction.reader_gone {
            return Poll::Ready(Err(reset()));
        }
        if direction.ended.is_some() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let available = direction.open_window(length);
        if available == 0 {
            register_waker(&mut direction.writer, cx);
            return Poll::Pending;
        }
        let count = available.min(length);
        // Grow to a power of two, like the limit, so the write that fills the pipe does not reallocate.
        let buffered = direction.bytes.len();
        direction.bytes.reserve_exact((buffered + count).next_power_of_two() - buffered);
        let mut remaining = count;
        for part in parts {
            let taken = &part[..part.len().min(remaining)];
            direction.bytes.extend(taken);
            remaining -= taken.len();
        }
        let reader = direction.reader.take();
        drop(direction);
        wake(reader);
        Poll::Ready(Ok(count))
    }

    /// Charges what this side writes to the budget of `socket`. When that runs low, the pipe buffers less.
    ///
    /// `socket` lasts while this side is open, and also until a guest has accepted the other side.
    pub(crate) fn charge_to(&self, socket: Reservation) {
        let mut outgoing = self.outgoing().lock();
        outgoing.window = Some(socket.budget().empty(Resource::NetworkBuffers));
        outgoing.socket = Some(socket);
        let is_peer_gone = outgoing.reader_gone;
        drop(outgoing);
        if is_peer_gone {
            self.incoming().lock().socket = None;
        }
    }

    /// Half-closes: the other side reads to the end of file.
    pub(crate) fn close_write(&mut self) {
        self.end_outgoing(Ended::Finished);
    }

    /// Resets the connection: the other side's reads and writes fail.
    pub(crate) fn abort(self) {
        self.end_outgoing(Ended::Reset);
    }

    fn incoming(&self) -> &Mutex<Direction> {
        match self.side {
            Side::A => &self.pipe.from_b,
            Side::B => &self.pipe.from_a,
        }
    }

    fn outgoing(&self) -> &Mutex<Direction> {
        match self.side {
            Side::A => &self.pipe.from_a,
            Side::B => &self.pipe.from_b,
        }
    }

    /// A reset replaces a finish, as a RST may follow a FIN; never the other way.
    fn end_outgoing(&self, ended: Ended) {
        let mut direction = self.outgoing().lock();
        if direction.ended != Some(Ended::Reset) {
            direction.ended = Some(ended);
        }
        let reader = direction.reader.take();
        drop(direction);
        wake(reader);
    }
}

impl Drop for PipeEnd {
    fn drop(&mut self) {
        let mut direction = self.incoming().lock();
        direction.reader_gone = true;
        let is_accepted = direction.window.is_some();
        let unread = !direction.bytes.is_empty();
        direction.free_buffer();
        let writer = direction.writer.take();
        drop(direction);
        wake(writer);
        if is_accepted {
            self.outgoing().lock().socket = None;
        }
        self.end_outgoing(if unread { Ended::Reset } else { Ended::Finished });
    }
}

impl Direction {
    /// Returns how many bytes can be written, after trying to make room for `wanted`.
    fn open_window(&mut self, wanted: usize) -> usize {
        let buffered = self.bytes.len();
        let has_window = self.window.as_mut().is_none_or(|window| {
            window.amount() > 0
                || (buffered + wanted > KEPT_BYTES_MAX
                    && window.budget().has_spare(Resource::NetworkBuffers)
                    && window.resize(PIPE_BYTES_MAX as u64).is_ok())
        });
        if has_window { PIPE_BYTES_MAX } else { KEPT_BYTES_MAX }.saturating_sub(buffered)
    }

    fn free_buffer(&mut self) {
        self.bytes = VecDeque::new();
        self.window.iter_mut().for_each(|window| window.shrink(u64::MAX));
    }

    fn read_into(&mut self, buf: &mut ReadBuf<'_>) {
        let (first, second) = self.bytes.as_slices();
        let from_first = first.len().min(buf.remaining());
        buf.put_slice(&first[..from_first]);
        let from_second = second.len().min(buf.remaining());
        buf.put_slice(&second[..from_second]);
        let taken = from_first + from_second;
        if taken == self.bytes.len() && self.bytes.capacity() > KEPT_BYTES_MAX {
            self.free_buffer();
        } else {
            self.bytes.drain(..taken);
        }
    }
}

fn reset() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

fn register_waker(slot: &mut Option<Waker>, cx: &Context<'_>) {
    match slot {
        Some(waker) => waker.clone_from(cx.waker()),
        None => *slot = Some(cx.waker().clone()),
    }
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use coracle_util::budget::Budget;

    use super::*;
    use std::future::poll_fn;

    async fn read(end: &mut PipeEnd, size: usize) -> io::Result<Vec<u8>> {
        let mut space = vec![0; size];
        let mut buf = ReadBuf::new(&mut space);
        poll_fn(|cx| end.poll_read(cx, &mut buf)).await?;
        Ok(buf.filled().to_vec())
    }

    async fn write(end: &mut PipeEnd, data: &[u8]) -> io::Result<usize> {
        poll_fn(|cx| end.poll_write(cx, &[IoSlice::new(data)])).await
    }

    #[tokio::test]
    async fn carries_bytes_and_half_closes() {
        let (mut a, mut b) = pair();
        assert_eq!(write(&mut a, b"ping").await.unwrap(), 4);
        a.close_write();
        assert_eq!(read(&mut b, 2).await.unwrap(), b"pi");
        assert_eq!(read(&mut b, 8).await.unwrap(), b"ng");
        assert_eq!(read(&mut b, 8).await.unwrap(), b"");
        assert_eq!(write(&mut b, b"pong").await.unwrap(), 4);
        assert_eq!(read(&mut a, 8).await.unwrap(), b"pong");
        assert_eq!(write(&mut a, b"more").await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[tokio::test]
    async fn full_pipe_blocks_the_writer() {
        let (mut a, mut b) = pair();
        let big = vec![7; PIPE_BYTES_MAX + 1];
        assert_eq!(write(&mut a, &big).await.unwrap(), PIPE_BYTES_MAX);
        let writer = tokio::spawn(async move {
            let written = write(&mut a, &big[..1]).await;
            (a, written)
        });
        assert_eq!(read(&mut b, PIPE_BYTES_MAX).await.unwrap().len(), PIPE_BYTES_MAX);
        let (_a, written) = writer.await.unwrap();
        assert_eq!(written.unwrap(), 1);
        assert_eq!(read(&mut b, 8).await.unwrap(), [7]);
    }

    #[tokio::test]
    async fn drop_causes_eof_for_the_reader_and_reset_for_the_writer() {
        let (mut a, mut b) = pair();
        write(&mut a, b"bye").await.unwrap();
        drop(a);
        assert_eq!(read(&mut b, 8).await.unwrap(), b"bye");
        assert_eq!(read(&mut b, 8).await.unwrap(), b"");
        assert_eq!(write(&mut b, b"x").await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn dropping_with_unread_input_resets() {
        let (mut a, b) = pair();
        write(&mut a, b"unread").await.unwrap();
        drop(b);
        assert_eq!(read(&mut a, 8).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn an_abort_resets_after_the_bytes_that_were_sent() {
        let (mut a, mut b) = pair();
        write(&mut a, b"half").await.unwrap();
        a.close_write();
        a.abort();
        assert_eq!(read(&mut b, 8).await.unwrap(), b"half");
        assert_eq!(read(&mut b, 8).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }

    // Threat model: Socket buffers; Noisy neighbors
    #[test]
    fn pipes_buffer_less_when_the_budget_runs_low() {
        let budget = Budget::default();
        budget.set_limit(Resource::NetworkBuffers, Some(2 * PIPE_BYTES_MAX as u64));
        let fill = || {
            let (mut writer, reader) = pair();
            writer.charge_to(budget.empty(Resource::NetworkBuffers));
            let data = vec![0; PIPE_BYTES_MAX];
            let written = writer.poll_write(&mut Context::from_waker(Waker::noop()), &[IoSlice::new(&data)]);
            (written.map(Result::unwrap), reader)
        };
        let (first, reader) = fill();
        assert_eq!((first, fill().0), (Poll::Ready(PIPE_BYTES_MAX), Poll::Ready(KEPT_BYTES_MAX)));
        drop(reader);
        assert_eq!(budget.used(Resource::NetworkBuffers), 0);
    }

    #[test]
    fn closed_connection_is_charged_until_it_is_accepted() {
        let budget = Budget::default();
        let (client, server) = pair();
        client.charge_to(budget.reserve(Resource::NetworkBuffers, 1).unwrap());
        drop(client);
        assert_eq!(budget.used(Resource::NetworkBuffers), 1);
        server.charge_to(Budget::default().empty(Resource::NetworkBuffers));
        assert_eq!(budget.used(Resource::NetworkBuffers), 0);
    }
}

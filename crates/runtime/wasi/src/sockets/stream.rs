//! The two halves of a connection as a guest holds them: an input stream and an output
//! stream, each shared with the socket, which may shut it down.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use coracle_pod_network::Stream;
use coracle_util::budget::{Budget, Resource};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf};
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::{InputStream, OutputStream, Pollable, StreamError, StreamResult};

/// Maximum bytes per read or write, and so the most that the host buffers per direction.
const CHUNK_BYTES: usize = 64 << 10;
/// The same when the pod's network buffers run low. It is the most that WASI lets a guest write without asking.
const SMALL_CHUNK_BYTES: usize = 4 << 10;
/// How long to keep flushing buffered data after the guest closes.
const LINGER_TIMEOUT: Duration = Duration::from_secs(30);

/// Splits a connection.
pub(crate) fn split(stream: Stream) -> (Reader, Writer) {
    let budget = stream.budget();
    let (reading, writing) = tokio::io::split(stream);
    let reader = Reader(Arc::new(Mutex::new(Input::Open {
        half: reading,
        buffered: Bytes::new(),
        budget: budget.clone(),
    })));
    let writer = Writer(Arc::new(Mutex::new(Output::Open(SendHalf {
        half: Some(writing),
        pending: Bytes::new(),
        budget,
    }))));
    (reader, writer)
}

fn chunk_bytes(budget: &Budget) -> usize {
    if budget.has_spare(Resource::NetworkBuffers) { CHUNK_BYTES } else { SMALL_CHUNK_BYTES }
}

/// Charges for a buffer that a guest can leave in a stream. A small one is covered by the socket's own charge.
fn charge(budget: &Budget, bytes: Bytes) -> io::Result<Bytes> {
    if bytes.len() <= SMALL_CHUNK_BYTES {
        return Ok(bytes);
    }
    let charged = budget.charge_buffer(Resource::NetworkBuffers, bytes);
    charged.map_err(|error| io::Error::new(io::ErrorKind::OutOfMemory, error))
}

fn stream_error(error: io::Error) -> StreamError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => StreamError::Closed,
        _ => StreamError::LastOperationFailed(error.into()),
    }
}

#[derive(Clone)]
pub(crate) struct Reader(Arc<Mutex<Input>>);

enum Input {
    Open {
        half: ReadHalf<Stream>,
        buffered: Bytes,
        budget: Budget,
    },
    /// Reported on the guest's next read.
    Failed(io::Error),
    Closed,
}

impl Reader {
    pub(crate) fn shut_down(&self) {
        *self.0.lock() = Input::Closed;
    }
}

impl Input {
    /// Ready once a read would return data, EOF or an error.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Self::Open { half, buffered, budget } = self else {
            return Poll::Ready(());
        };
        if !buffered.is_empty() {
            return Poll::Ready(());
        }
        let mut chunk = Box::new_uninit_slice(chunk_bytes(budget));
        let mut buffer = ReadBuf::uninit(&mut chunk);
        let polled = Pin::new(half).poll_read(cx, &mut buffer);
        let count = buffer.filled().len();
        match polled {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Ok(())) if count == 0 => *self = Self::Closed,
            Poll::Ready(Ok(())) => {
                // Copy to an exact-size buffer: the guest may leave it unread for a long time.
                match charge(budget, Bytes::copy_from_slice(buffer.filled())) {
                    Ok(bytes) => *buffered = bytes,
                    Err(error) => *self = Self::Failed(error),
                }
            }
            Poll::Ready(Err(error)) => *self = Self::Failed(error),
        }
        Poll::Ready(())
    }
}

#[async_trait]
impl Pollable for Reader {
    async fn ready(&mut self) {
        poll_fn(|cx| self.0.lock().poll_fill(cx)).await;
    }
}

#[async_trait]
impl InputStream for Reader {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        let mut input = self.0.lock();
        let _ = input.poll_fill(&mut Context::from_waker(Waker::noop()));
        match &mut *input {
            Input::Open { buffered, .. } => Ok(buffered.split_to(size.min(buffered.len()))),
            Input::Closed => Err(StreamError::Closed),
            Input::Failed(_) => match std::mem::replace(&mut *input, Input::Closed) {
                Input::Failed(error) => Err(stream_error(error)),
                _ => Err(StreamError::Closed),
            },
        }
    }
}

#[derive(Clone)]
pub(crate) struct Writer(Arc<Mutex<Output>>);

enum Output {
    Open(SendHalf),
    /// Reported on the guest's next write.
    Failed(io::Error),
    Closed,
}

/// The sending half. Dropping it flushes pending data, then half-closes the connection.
struct SendHalf {
    half: Option<WriteHalf<Stream>>,
    pending: Bytes,
    budget: Budget,
}

impl Writer {
    /// Half-closes the connection after flushing pending data.
    pub(crate) fn shut_down(&self) {
        *self.0.lock() = Output::Closed;
    }
}

impl Output {
    /// Ready once pending data is flushed or the stream has failed.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Self::Open(SendHalf { half: Some(half), pending, .. }) = self else {
            return Poll::Ready(());
        };
        while !pending.is_empty() {
            match Pin::new(&mut *half).poll_write(cx, pending) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(count)) => pending.advance(count),
                Poll::Ready(Err(error)) => {
                    *self = Self::Failed(error);
                    return Poll::Ready(());
                }
            }
        }
        // Release the buffer and its charge.
        *pending = Bytes::new();
        Poll::Ready(())
    }
}

impl Drop for SendHalf {
    fn drop(&mut self) {
        let Some(mut half) = self.half.take() else {
            return;
        };
        let mut pending = std::mem::take(&mut self.pending);
        if pending.is_empty() {
            let _ = Pin::new(&mut half).poll_shutdown(&mut Context::from_waker(Waker::noop()));
            return;
        }
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let _ = tokio::time::timeout(LINGER_TIMEOUT, async {
                    half.write_all_buf(&mut pending).await?;
                    half.shutdown().await
                })
                .await;
            });
        }
    }
}

#[async_trait]
impl Pollable for Writer {
    async fn ready(&mut self) {
        poll_fn(|cx| self.0.lock().poll_drain(cx)).await;
    }
}

#[async_trait]
impl OutputStream for Writer {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        let mut output = self.0.lock();
        match &mut *output {
            Output::Open(sending) if sending.pending.is_empty() && bytes.len() <= CHUNK_BYTES => {
                sending.pending = bytes;
                let _ = output.poll_drain(&mut Context::from_waker(Waker::noop()));
                if let Output::Open(SendHalf { pending, budget, .. }) = &mut *output {
                    // The rest is copied, since a short slice could keep a much larger buffer alive.
                    match charge(budget, Bytes::copy_from_slice(&std::mem::take(pending))) {
                        Ok(rest) => *pending = rest,
                        Err(error) => *output = Output::Failed(error),
                    }
                }
                Ok(())
            }
            Output::Open(_) => Err(StreamError::trap(
                "the module wrote more bytes than the stream's check-write call permitted",
            )),
            _ => Err(StreamError::Closed),
        }
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        let mut output = self.0.lock();
        let drained = output.poll_drain(&mut Context::from_waker(Waker::noop()));
        match &mut *output {
            Output::Open(sending) if drained.is_ready() => Ok(chunk_bytes(&sending.budget)),
            Output::Open(_) => Ok(0),
            Output::Closed => Err(StreamError::Closed),
            Output::Failed(_) => match std::mem::replace(&mut *output, Output::Closed) {
                Output::Failed(error) => Err(stream_error(error)),
                _ => Err(StreamError::Closed),
            },
        }
    }
}

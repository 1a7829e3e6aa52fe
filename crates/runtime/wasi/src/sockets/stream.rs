//! The two halves of a connection as a guest holds them: an input stream and an output
//! stream, each shared with the socket, which may shut it down.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use coracle_pod_network::Stream;
use coracle_util::budget::{Budget, Resource};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf};
use tokio::sync::oneshot;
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
    let writer = Writer(Arc::new(Mutex::new(Output::Idle(SendHalf { half: Some(writing), budget }))));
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
    Idle(SendHalf),
    /// A task sends the rest of a write, and then returns the half.
    Sending(oneshot::Receiver<io::Result<SendHalf>>),
    /// Reported on the guest's next write.
    Failed(io::Error),
    Closed,
}

/// The sending half. Dropping it half-closes the connection.
struct SendHalf {
    /// Present until it is dropped.
    half: Option<WriteHalf<Stream>>,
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
        if let Self::Sending(sent) = self {
            *self = match ready!(sent.poll_unpin(cx)) {
                Ok(Ok(half)) => Self::Idle(half),
                Ok(Err(error)) => Self::Failed(error),
                // The runtime is shutting down.
                Err(_) => Self::Closed,
            };
        }
        Poll::Ready(())
    }
}

impl SendHalf {
    /// Sends what the connection accepts now, and leaves the rest to a task. The guest considers all of it sent, and
    /// might never poll this stream again.
    fn send(mut self, mut bytes: Bytes) -> io::Result<Output> {
        if let Some(result) = self.write_all(&mut bytes).now_or_never() {
            return result.map(|()| Output::Idle(self));
        }
        // The rest is copied, since a short slice could keep a much larger buffer alive.
        let mut rest = charge(&self.budget, Bytes::copy_from_slice(&bytes))?;
        let (mut sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let result = tokio::select! {
                result = self.write_all(&mut rest) => result,
                () = sender.closed().then(|()| tokio::time::sleep(LINGER_TIMEOUT)) => return,
            };
            let _ = sender.send(result.map(|()| self));
        });
        Ok(Output::Sending(receiver))
    }

    async fn write_all(&mut self, bytes: &mut Bytes) -> io::Result<()> {
        self.half.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all_buf(bytes).await
    }
}

impl Drop for SendHalf {
    fn drop(&mut self) {
        if let Some(mut half) = self.half.take()
            && half.shutdown().now_or_never().is_none()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move { tokio::time::timeout(LINGER_TIMEOUT, half.shutdown()).await });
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
        match &*output {
            Output::Idle(_) if bytes.len() <= CHUNK_BYTES => {}
            Output::Sending(_) if bytes.is_empty() => return Ok(()),
            Output::Idle(_) | Output::Sending(_) => {
                return Err(StreamError::trap(
                    "the module wrote more bytes than the stream's check-write call permitted",
                ));
            }
            Output::Failed(_) | Output::Closed => return Err(StreamError::Closed),
        }
        if let Output::Idle(half) = std::mem::replace(&mut *output, Output::Closed) {
            *output = half.send(bytes).unwrap_or_else(Output::Failed);
        }
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        let mut output = self.0.lock();
        let _ = output.poll_drain(&mut Context::from_waker(Waker::noop()));
        match &mut *output {
            Output::Idle(half) => Ok(chunk_bytes(&half.budget)),
            Output::Sending(_) => Ok(0),
            Output::Closed => Err(StreamError::Closed),
            Output::Failed(_) => match std::mem::replace(&mut *output, Output::Closed) {
                Output::Failed(error) => Err(stream_error(error)),
                _ => Err(StreamError::Closed),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use coracle_pod_network::{AttachSpec, Config, Fabric};
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sends_accepted_data_without_further_calls() {
        let fabric = Fabric::new(Config::new("node", [127, 0, 0, 1].into())).unwrap();
        fabric.set_pod_cidr("10.128.0.0/18".parse().unwrap());
        let pod = fabric.attach(AttachSpec { sandbox_id: "a".into(), ..AttachSpec::default() }).unwrap();
        let mut listener = pod.listen(None, 8080).unwrap();
        let mut peer = fabric.dial_sandbox("a", 8080).await.unwrap();
        let (_reader, mut writer) = split(listener.accept().await.unwrap());

        let mut received = vec![0; fill(&mut writer)];
        tokio::time::sleep(2 * LINGER_TIMEOUT).await;
        let read = tokio::time::timeout(LINGER_TIMEOUT, peer.read_exact(&mut received));
        read.await.expect("the end of the last write is missing").unwrap();

        writer.ready().await;
        let written = fill(&mut writer);
        writer.shut_down();
        assert_eq!(peer.read_to_end(&mut received).await.unwrap(), written);
    }

    /// Writes until the stream would block, and returns the number of bytes.
    fn fill(writer: &mut Writer) -> usize {
        let mut written = 0;
        while let count @ 1.. = writer.check_write().unwrap() {
            writer.write(vec![0; count].into()).unwrap();
            written += count;
        }
        written
    }
}

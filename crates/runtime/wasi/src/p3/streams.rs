//! Connects the component model's `stream` type to the streams of WASI 0.2, which charge for their buffers.
//!
//! WASI 0.3 reports how a stream ended through a separate future, the [`Completion`].

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::oneshot;
use wasmtime::component::{
    Destination, FutureReader, Lift, Lower, Source, StreamConsumer, StreamProducer, StreamReader,
    StreamResult, VecBuffer,
};
use wasmtime::{AsContextMut, StoreContextMut};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, InputStream, OutputStream, Pollable, StreamError};

/// Maximum bytes per read.
const CHUNK_BYTES: usize = 64 << 10;

/// Resolves when a stream has ended or was dropped.
pub(crate) type Completion<E> = FutureReader<Result<(), E>>;
/// A stream that a guest reads.
pub(crate) type ReadStream<T, E> = (StreamReader<T>, Completion<E>);

type Polled = Poll<wasmtime::Result<StreamResult>>;

/// A type that can be sent to a guest.
pub(crate) trait Payload: Lift + Lower + Unpin + Send + Sync + 'static {}

impl<T: Lift + Lower + Unpin + Send + Sync + 'static> Payload for T {}

/// Returns a stream of the bytes of `input`. If opening it has failed, the stream is empty.
pub(crate) fn read_bytes<E: Payload>(
    mut store: impl AsContextMut,
    input: Result<DynInputStream, E>,
    convert: fn(StreamError) -> E,
) -> wasmtime::Result<ReadStream<u8, E>> {
    let (mut report, completion) = Report::new(&mut store)?;
    let stream = match input {
        Ok(input) => StreamReader::new(store, ByteProducer { input: Waiter::new(input), report, convert })?,
        Err(error) => {
            report.fail(error);
            StreamReader::new(store, std::iter::empty())?
        }
    };
    Ok((stream, completion))
}

/// Returns a stream of the items of `batches`, which must not be empty. The first error ends it.
pub(crate) fn read_items<T: Payload, E: Payload>(
    mut store: impl AsContextMut,
    batches: BoxStream<'static, Result<Vec<T>, E>>,
) -> wasmtime::Result<ReadStream<T, E>> {
    let (report, completion) = Report::new(&mut store)?;
    Ok((StreamReader::new(store, ItemProducer { batches, report })?, completion))
}

/// Copies `data` to `output`. If opening it has failed, `data` is closed.
pub(crate) fn write_bytes<E: Payload>(
    mut store: impl AsContextMut,
    mut data: StreamReader<u8>,
    output: Result<DynOutputStream, E>,
    convert: fn(StreamError) -> E,
) -> wasmtime::Result<Completion<E>> {
    let (mut report, completion) = Report::new(&mut store)?;
    match output {
        Ok(output) => data
            .pipe(store, ByteConsumer { output: Waiter::new(output), is_flushing: false, report, convert })?,
        Err(error) => {
            report.fail(error);
            data.close(store)?;
        }
    }
    Ok(completion)
}

/// The sending end of a [`Completion`]. Dropping it reports success.
struct Report<E>(Option<oneshot::Sender<E>>);

impl<E: Payload> Report<E> {
    fn new(store: impl AsContextMut) -> wasmtime::Result<(Self, Completion<E>)> {
        let (sender, receiver) = oneshot::channel();
        let outcome = async { wasmtime::error::Ok(receiver.await.map_or(Ok(()), Err)) };
        Ok((Self(Some(sender)), FutureReader::new(store, outcome)?))
    }

    fn fail(&mut self, error: E) {
        // The guest may have dropped the future.
        let _ = self.0.take().map(|sender| sender.send(error));
    }

    /// Ends a stream that has failed.
    fn end(&mut self, error: StreamError, convert: fn(StreamError) -> E) -> Polled {
        if let StreamError::Trap(trap) = error {
            return Poll::Ready(Err(trap));
        }
        self.fail(convert(error));
        Poll::Ready(Ok(StreamResult::Dropped))
    }
}

/// Owns a stream in the future that waits for it to become ready.
struct Waiter<S: ?Sized>(BoxFuture<'static, Box<S>>);

impl<S: Pollable + ?Sized> Waiter<S> {
    fn new(mut stream: Box<S>) -> Self {
        Self(Box::pin(async move {
            stream.ready().await;
            stream
        }))
    }

    /// Runs `operation` once the stream is ready.
    fn poll<R>(&mut self, cx: &mut Context<'_>, operation: impl FnOnce(&mut S) -> R) -> Poll<R> {
        self.0.poll_unpin(cx).map(|mut stream| {
            let result = operation(&mut stream);
            *self = Self::new(stream);
            result
        })
    }
}

/// The result of an operation that cannot proceed yet. `finish` is set if the guest has canceled it.
fn pending(finish: bool) -> Polled {
    if finish { Poll::Ready(Ok(StreamResult::Cancelled)) } else { Poll::Pending }
}

/// The same after a stream was ready but transferred nothing, because another process came first.
fn retry(cx: &Context<'_>, finish: bool) -> Polled {
    cx.waker().wake_by_ref();
    pending(finish)
}

struct ByteProducer<E> {
    input: Waiter<dyn InputStream>,
    report: Report<E>,
    convert: fn(StreamError) -> E,
}

impl<D, E: Payload> StreamProducer<D> for ByteProducer<E> {
    type Item = u8;
    type Buffer = Bytes;

    fn poll_produce<'a>(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        store: StoreContextMut<'a, D>,
        mut destination: Destination<'a, u8, Bytes>,
        finish: bool,
    ) -> Polled {
        let this = self.get_mut();
        let size = destination.remaining(store)?.unwrap_or(CHUNK_BYTES);
        match this.input.poll(cx, |input| input.read(size.min(CHUNK_BYTES))) {
            Poll::Pending => pending(finish),
            Poll::Ready(Ok(bytes)) if bytes.is_empty() && size > 0 => retry(cx, finish),
            Poll::Ready(Ok(bytes)) => {
                destination.set_buffer(bytes);
                Poll::Ready(Ok(StreamResult::Completed))
            }
            Poll::Ready(Err(StreamError::Closed)) => Poll::Ready(Ok(StreamResult::Dropped)),
            Poll::Ready(Err(error)) => this.report.end(error, this.convert),
        }
    }
}

struct ItemProducer<T, E> {
    batches: BoxStream<'static, Result<Vec<T>, E>>,
    report: Report<E>,
}

impl<D, T: Payload, E: Payload> StreamProducer<D> for ItemProducer<T, E> {
    type Item = T;
    type Buffer = VecBuffer<T>;

    fn poll_produce<'a>(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        _: StoreContextMut<'a, D>,
        mut destination: Destination<'a, T, VecBuffer<T>>,
        finish: bool,
    ) -> Polled {
        let this = self.get_mut();
        match this.batches.poll_next_unpin(cx) {
            Poll::Pending => return pending(finish),
            Poll::Ready(Some(Ok(batch))) => {
                destination.set_buffer(batch.into());
                return Poll::Ready(Ok(StreamResult::Completed));
            }
            Poll::Ready(Some(Err(error))) => this.report.fail(error),
            Poll::Ready(None) => {}
        }
        Poll::Ready(Ok(StreamResult::Dropped))
    }
}

struct ByteConsumer<E> {
    output: Waiter<dyn OutputStream>,
    /// Whether bytes were taken from the guest, whose write completes when `output` has accepted them.
    is_flushing: bool,
    report: Report<E>,
    convert: fn(StreamError) -> E,
}

impl<D, E: Payload> StreamConsumer<D> for ByteConsumer<E> {
    type Item = u8;

    fn poll_consume(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        store: StoreContextMut<'_, D>,
        source: Source<'_, u8>,
        finish: bool,
    ) -> Polled {
        let this = self.get_mut();
        let mut source = source.as_direct(store);
        if !this.is_flushing {
            let bytes = source.remaining()?;
            let written = this.output.poll(cx, |output| {
                let count = output.check_write()?.min(bytes.len());
                output.write(Bytes::copy_from_slice(&bytes[..count])).map(|()| count)
            });
            match written {
                Poll::Pending => return pending(finish),
                Poll::Ready(Ok(0)) if !bytes.is_empty() => return retry(cx, finish),
                Poll::Ready(Ok(count)) => source.mark_read(count),
                Poll::Ready(Err(error)) => return this.report.end(error, this.convert),
            }
        }
        let flushed = this.output.poll(cx, |output| output.check_write());
        this.is_flushing = flushed.is_pending() && !finish;
        match flushed {
            Poll::Pending if this.is_flushing => Poll::Pending,
            Poll::Ready(Err(error)) => this.report.end(error, this.convert),
            _ => Poll::Ready(Ok(StreamResult::Completed)),
        }
    }
}

//! Component model streams of items that are already in memory.

use std::pin::Pin;
use std::task::{Context, Poll};

use coracle_util::budget::Reservation;
use wasmtime::component::{Destination, Lift, Lower, StreamProducer, StreamReader, StreamResult};
use wasmtime::{AsContextMut, StoreContextMut};

/// Returns a stream of `items`, which holds `memory` until it ends.
pub(crate) fn charged<T: Lift + Lower + Send + Sync + 'static>(
    store: impl AsContextMut,
    items: impl Iterator<Item = T> + Send + 'static,
    memory: Reservation,
) -> wasmtime::Result<StreamReader<T>> {
    StreamReader::new(store, Producer { items: Box::new(items), _memory: memory })
}

struct Producer<T> {
    items: Box<dyn Iterator<Item = T> + Send>,
    _memory: Reservation,
}

impl<D, T: Send + Sync + 'static> StreamProducer<D> for Producer<T> {
    type Item = T;
    type Buffer = Option<T>;

    fn poll_produce<'a>(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: StoreContextMut<'a, D>,
        mut destination: Destination<'a, T, Option<T>>,
        _: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        let Some(item) = self.get_mut().items.next() else { return Poll::Ready(Ok(StreamResult::Dropped)) };
        destination.set_buffer(Some(item));
        Poll::Ready(Ok(StreamResult::Completed))
    }
}

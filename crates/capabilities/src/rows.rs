//! Query results, which SQLite and PostgreSQL read completely before they return them.

use std::pin::Pin;
use std::task::{Context, Poll};

use coracle_util::budget::{Budget, Exhausted, Reservation, Resource};
use wasmtime::component::{
    Destination, FutureReader, Lift, Lower, StreamProducer, StreamReader, StreamResult,
};
use wasmtime::{AsContextMut, StoreContextMut};

/// Maximum memory of one result, as in Spin. A query with a larger result fails.
const RESULT_BYTES_MAX: u64 = 128 << 20;
/// The memory of a row, column or value besides its content, in bytes.
pub(crate) const ITEM_BYTES: usize = 96;

/// The result of a query.
pub(crate) struct Rows<C, V> {
    pub(crate) columns: Vec<C>,
    pub(crate) rows: Vec<Vec<V>>,
    pub(crate) memory: ResultMemory,
}

/// The charge for a result.
pub(crate) struct ResultMemory(Reservation);

/// A result cannot grow.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResultTooLarge {
    #[error("the query result is larger than {} MiB", RESULT_BYTES_MAX >> 20)]
    Limit,
    #[error("failed to store the query result: {0}")]
    Budget(#[from] Exhausted),
}

impl ResultMemory {
    pub(crate) fn new(budget: &Budget) -> Self {
        Self(budget.empty(Resource::Memory))
    }

    /// Charges for a row, column or value with `content_bytes`.
    pub(crate) fn add_item(&mut self, content_bytes: usize) -> Result<(), ResultTooLarge> {
        let bytes = (ITEM_BYTES + content_bytes) as u64;
        if self.0.amount() + bytes > RESULT_BYTES_MAX {
            return Err(ResultTooLarge::Limit);
        }
        Ok(self.0.grow(bytes)?)
    }
}

/// What the `async` query functions return: columns, rows, and the outcome of reading them.
pub(crate) type Streamed<C, R, E> = (Vec<C>, StreamReader<R>, FutureReader<Result<(), E>>);

impl<C, V: Send + 'static> Rows<C, V> {
    /// Returns the rows as a stream, which holds their charge until it ends.
    pub(crate) fn into_stream<R, E>(
        self,
        mut store: impl AsContextMut,
        convert: fn(Vec<V>) -> R,
    ) -> wasmtime::Result<Streamed<C, R, E>>
    where
        R: Lift + Lower + Send + Sync + 'static,
        E: Lift + Lower + Send + Sync + 'static,
    {
        let producer = Producer { rows: Box::new(self.rows.into_iter().map(convert)), _memory: self.memory };
        let rows = StreamReader::new(&mut store, producer)?;
        let outcome = FutureReader::new(&mut store, async { wasmtime::error::Ok(Ok::<(), E>(())) })?;
        Ok((self.columns, rows, outcome))
    }
}

struct Producer<R> {
    rows: Box<dyn Iterator<Item = R> + Send>,
    _memory: ResultMemory,
}

impl<D, R: Send + Sync + 'static> StreamProducer<D> for Producer<R> {
    type Item = R;
    type Buffer = Option<R>;

    fn poll_produce<'a>(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: StoreContextMut<'a, D>,
        mut destination: Destination<'a, R, Option<R>>,
        _: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        let Some(row) = self.get_mut().rows.next() else { return Poll::Ready(Ok(StreamResult::Dropped)) };
        destination.set_buffer(Some(row));
        Poll::Ready(Ok(StreamResult::Completed))
    }
}

//! Query results, which SQLite and PostgreSQL read completely before they return them.

use coracle_util::budget::{Budget, Exhausted, Reservation, Resource};
use wasmtime::AsContextMut;
use wasmtime::component::{FutureReader, Lift, Lower, StreamReader};

use crate::stream;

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
        let rows = stream::charged(&mut store, self.rows.into_iter().map(convert), self.memory.0)?;
        let outcome = FutureReader::new(&mut store, async { wasmtime::error::Ok(Ok::<(), E>(())) })?;
        Ok((self.columns, rows, outcome))
    }
}

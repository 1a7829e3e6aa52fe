//! The limits that wasmtime enforces within a store: on the arguments of a host call, and on a component's tasks,
//! streams and futures, which are called items here.
//!
//! Hooks cannot read or change either while guest code runs. [`renew`] therefore sets them in advance, when the host
//! holds the store: at creation, before each request, and at each turn of a WASI 0.3 event loop.
//!
//! - **Arguments** are limited by the most memory that the caller may grow to.
//! - **Items** are charged by the highest number that [`renew`] has counted. Until the next count, an instance can
//!   exceed that by its [`Allowance`]. Neither shrinks, because wasmtime reuses the slots of its table regardless of
//!   the capacity.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use coracle_util::budget::{Exhausted, Resource};
use wasmtime::component::{Accessor, ResourceTable};
use wasmtime::{AsContextMut as _, StoreContextMut};

use crate::account::Account;
use crate::guest::Guest;

/// Bytes that the arguments of a host call may have beyond the most memory that the caller may have. The limit stops
/// lists whose elements all refer to the same data. Larger calls trap.
const ARGUMENT_SLACK_BYTES: u64 = 1 << 20;
/// The largest 32-bit memory, in bytes.
const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// Items that a component may have at a time. A stream counts three times. The next one traps.
const ITEMS_MAX: usize = 65_536;
/// Bytes that an item costs.
const ITEM_BYTES: u64 = 1024;
/// The least allowance, in items. It corresponds to the least memory that an instance is charged.
const ALLOWANCE_MIN: usize = 1024;

/// How many items an instance may create before they are charged.
///
/// The instances of a container borrow their allowances from one pool, which is as large as the memory limit. Each gets
/// half of what the others have left.
#[derive(Debug)]
pub(crate) struct Allowance {
    account: Arc<Account>,
    /// Whether the instance uses WASI 0.3. Others need only a few items for each call, and do not borrow.
    is_concurrent: bool,
    borrowed: usize,
    /// The highest number of items that was counted.
    charged: usize,
}

/// Charges for the items that the instance has created, and applies the container's current memory limit.
///
/// # Errors
/// If the budget does not cover the items.
pub(crate) fn renew(mut store: StoreContextMut<'_, Guest>) -> Result<(), Exhausted> {
    let items = store.concurrent_resource_table().map_or(0, |table| ResourceTable::len(table));
    let (allowance, memory) = store.data_mut().allowance_and_memory();
    if items > allowance.charged {
        memory.set_item_bytes(items as u64 * ITEM_BYTES)?;
        allowance.charged = items;
    }

    let limit = allowance.account.budget().lowest_limit(Resource::Memory);
    let limit = limit.unwrap_or(u64::MAX).min(MEMORY_BYTES_MAX);
    allowance.borrow_within(limit);
    let capacity = allowance.capacity();
    if let Some(table) = store.concurrent_resource_table() {
        table.set_max_capacity(capacity);
    }

    // This also bounds the results of an export. An instance keeps its memory if the limit is lowered.
    let argument_bytes = limit.max(store.data().memory_limiter().size()) + ARGUMENT_SLACK_BYTES;
    store.set_hostcall_fuel(usize::try_from(argument_bytes).unwrap_or(usize::MAX));
    Ok(())
}

/// Runs `main`, the main future of a store's event loop, and renews the limits at each turn.
pub(crate) async fn renew_each_turn<T>(
    accessor: &Accessor<Guest>,
    main: impl Future<Output = wasmtime::Result<T>>,
) -> wasmtime::Result<T> {
    accessor.with(|mut store| store.data_mut().allowance_and_memory().0.is_concurrent = true);

    let mut main = pin!(main);
    poll_fn(|cx| {
        accessor.with(|mut store| renew(store.as_context_mut()))?;
        main.as_mut().poll(cx)
    })
    .await
}

impl Allowance {
    pub(crate) fn new(account: Arc<Account>, is_concurrent: bool) -> Self {
        Self { account, is_concurrent, borrowed: 0, charged: 0 }
    }

    /// Whether the container's memory limit allows the instance fewer items than it could otherwise have.
    pub(crate) fn is_limited_by_memory(&self) -> bool {
        self.is_concurrent && self.capacity() < ITEMS_MAX && self.account.memory_limit().is_some()
    }

    /// The items that the instance may have at a time.
    fn capacity(&self) -> usize {
        (self.charged + self.borrowed.max(ALLOWANCE_MIN)).min(ITEMS_MAX)
    }

    /// Borrows more if the instance's share of the pool has grown.
    fn borrow_within(&mut self, limit_bytes: u64) {
        if !self.is_concurrent {
            return;
        }

        let pool = (limit_bytes / ITEM_BYTES).min(2 * ITEMS_MAX as u64) as usize;
        let own = self.borrowed;
        let share = |lent: usize| pool.saturating_sub(lent - own) / 2;
        let lend = |lent: usize| (share(lent) > own).then(|| lent - own + share(lent));
        if let Ok(lent) = self.account.lent_items().try_update(Ordering::Relaxed, Ordering::Relaxed, lend) {
            self.borrowed = share(lent);
        }
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        self.account.lent_items().fetch_sub(self.borrowed, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn allowance(account: &Arc<Account>, is_concurrent: bool, limit_bytes: u64) -> Allowance {
        let mut allowance = Allowance::new(Arc::clone(account), is_concurrent);
        allowance.borrow_within(limit_bytes);
        allowance
    }

    #[test]
    fn capacity_follows_the_memory_limit() {
        let account = Arc::new(Account::new(0, Arc::default()));
        for (is_concurrent, limit_mib, capacity) in [
            (true, 1, 1024),
            (true, 16, 8192),
            (true, 128, 65_536),
            (true, 4096, 65_536),
            (false, 4096, 1024),
        ] {
            assert_eq!(
                allowance(&account, is_concurrent, limit_mib * MIB).capacity(),
                capacity,
                "{limit_mib}"
            );
        }
    }

    #[test]
    fn instances_share_one_pool() {
        let account = Arc::new(Account::new(0, Arc::default()));
        let [first, mut others @ ..] = [(); 5].map(|()| allowance(&account, true, 16 * MIB));
        assert_eq!(others.each_ref().map(Allowance::capacity), [4096, 2048, 1024, 1024]);

        drop(first);
        others[3].borrow_within(16 * MIB);
        assert_eq!(others[3].capacity(), 4608);

        drop(others);
        assert_eq!(account.lent_items().load(Ordering::Relaxed), 0);
    }

    #[test]
    fn charged_items_add_to_an_allowance_that_never_shrinks() {
        let account = Arc::new(Account::new(0, Arc::default()));
        let mut allowance = allowance(&account, true, 16 * MIB);
        allowance.charged = 5000;
        allowance.borrow_within(2 * MIB);
        assert_eq!(allowance.capacity(), 5000 + 8192);

        allowance.charged = 60_000;
        assert_eq!(allowance.capacity(), ITEMS_MAX);
    }
}

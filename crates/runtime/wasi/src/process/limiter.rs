//! Charges one instance to its container's budget: its memories, tables, handles and pool slots.
//!
//! Memory is charged by its size, whether or not the guest has touched it. The exception is the initial image of an
//! HTTP component, which its instances map copy-on-write: see [`SharedImage`].

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;

use coracle_engine::config::{COMPONENT_PARTS_MAX, STACK_BYTES, TABLE_ELEMENTS_MAX, TABLES_PER_SLOT};
use coracle_util::budget::{Exhausted, Reservation, Resource};
use parking_lot::Mutex;
use wasmtime::ResourceLimiter;

use super::Process;
use crate::thread_usage;

/// Bytes that an element of a table takes.
const TABLE_ELEMENT_BYTES: u64 = 8;
/// The least that an instance is charged, in bytes. It covers the stack of one that declares almost no memory.
const INSTANCE_BYTES_MIN: u64 = 1 << 20;

/// Charges an instance's memory to its container's account, and releases it on drop.
#[derive(Debug)]
pub(crate) struct MemoryLimiter {
    ledger: Arc<Mutex<Ledger>>,
    /// Set while an instance that shares its image is being created.
    sharing: Option<SharedImage>,
    /// Keeps the shared image charged.
    image_charge: Option<Arc<Mutex<Reservation>>>,
    /// The size of all memories and tables, in bytes.
    size: u64,
    last_growth: u64,
    slots: Reservation,
    memories: u64,
    tables: u64,
    stacks: u64,
    table_elements_max: usize,
}

/// What each instance of a program needs besides its memories and tables.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Overhead {
    /// The size of wasmtime's own data in bytes, if the program does not fit the instance pool.
    pub(crate) unpooled_bytes: Option<u64>,
    /// Whether it imports WASI 0.3, whose calls complete on a second stack.
    pub(crate) is_concurrent: bool,
}

/// The initial memory of a container's instances. It is charged once while any of them exists, and each is charged
/// for the pages that it has touched. Clones are the same image.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedImage(Arc<Mutex<Weak<Mutex<Reservation>>>>);

/// Charges an instance that shares its image for the pages that it touches.
#[derive(Debug)]
pub(crate) struct PageMeter(Arc<Mutex<Ledger>>);

#[derive(Debug)]
struct Ledger {
    process: Arc<Process>,
    charge: Reservation,
    usage: Usage,
    denied: bool,
}

/// An instance's memory, in bytes.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    /// The size of its memories and tables, without the shared image.
    private: u64,
    image: u64,
    /// An upper bound on the pages that it has touched, anywhere.
    touched: u64,
    /// What the host holds behind its handles.
    handles: u64,
    /// A component's tasks, streams and futures.
    items: u64,
    /// Additional stacks, and wasmtime's own data if it is large.
    overhead: u64,
}

impl Usage {
    fn total(self) -> u64 {
        self.touched.clamp(self.private, self.private + self.image).max(INSTANCE_BYTES_MIN)
            + self.handles
            + self.items
            + self.overhead
    }
}

impl Ledger {
    /// Applies `change` if the budget allows it.
    fn update(&mut self, change: impl FnOnce(&mut Usage)) -> Result<(), Exhausted> {
        let mut usage = self.usage;
        let before = self.charge.amount();
        change(&mut usage);
        self.charge.resize(usage.total()).inspect_err(|_| self.denied = true)?;
        self.usage = usage;
        if usage.total() != before {
            self.process.add_memory(usage.total());
            self.process.release_memory(before);
        }
        Ok(())
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.process.release_memory(self.charge.amount());
        self.process.account.remove_instance();
    }
}

impl MemoryLimiter {
    /// Reserves a pool slot and the minimum memory for an instance.
    ///
    /// # Errors
    /// If the budget lacks either.
    pub(crate) fn new(process: Arc<Process>) -> Result<Self, Exhausted> {
        let budget = process.account.budget();
        let slots = budget.reserve(Resource::InstanceSlots, 1)?;
        let charge = budget.empty(Resource::Memory);
        process.account.add_instance();
        let mut ledger = Ledger { process, charge, usage: Usage::default(), denied: false };
        ledger.update(|_| ())?;
        let ledger = Arc::new(Mutex::new(ledger));
        Ok(Self {
            ledger,
            sharing: None,
            image_charge: None,
            size: 0,
            last_growth: 0,
            slots,
            memories: 0,
            tables: 0,
            stacks: 1,
            table_elements_max: TABLE_ELEMENTS_MAX,
        })
    }

    /// Charges for the overhead of the instance's program.
    ///
    /// # Errors
    /// If the budget does not allow it.
    pub(crate) fn add_overhead(&mut self, overhead: Overhead) -> Result<(), Exhausted> {
        if let Some(bytes) = overhead.unpooled_bytes {
            self.table_elements_max = usize::MAX;
            self.ledger.lock().update(|usage| usage.overhead += bytes)?;
        }
        self.stacks += u64::from(overhead.is_concurrent);
        self.reserve_slots(self.memories, self.tables)
    }

    /// Charges for the `active` stacks that run code, and for the idle one that wasmtime then retains.
    ///
    /// # Errors
    /// If the budget does not allow it.
    pub(crate) fn use_stacks(&mut self, active: usize) -> Result<(), Exhausted> {
        let more = (active as u64 + 1).saturating_sub(self.stacks);
        if active < 2 || more == 0 {
            return Ok(());
        }
        self.stacks += more;
        self.reserve_slots(self.memories, self.tables)?;
        self.ledger.lock().update(|usage| usage.overhead += STACK_BYTES as u64)
    }

    /// What the instance is charged, in bytes.
    pub(crate) fn charged_bytes(&self) -> u64 {
        self.ledger.lock().charge.amount()
    }

    /// Charges the memories that are created from now on to `image`. All code must then run under the meter.
    pub(crate) fn share_image(&mut self, image: &SharedImage) -> PageMeter {
        self.sharing = Some(image.clone());
        PageMeter(Arc::clone(&self.ledger))
    }

    /// Marks the end of instantiation.
    pub(crate) fn finish_sharing(&mut self) {
        self.sharing = None;
    }

    /// Sets the memory that the host holds behind the instance's handles, in bytes.
    ///
    /// # Errors
    /// If the budget does not allow it.
    pub(crate) fn set_handle_bytes(&self, bytes: u64) -> Result<(), Exhausted> {
        self.ledger.lock().update(|usage| usage.handles = bytes)
    }

    /// Sets the memory of the instance's tasks, streams and futures, in bytes.
    ///
    /// # Errors
    /// If the budget does not allow it.
    pub(crate) fn set_item_bytes(&self, bytes: u64) -> Result<(), Exhausted> {
        self.ledger.lock().update(|usage| usage.items = bytes)
    }

    /// The size of the instance's memories and tables, in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Whether one of the instance's allocations was denied.
    pub(crate) fn was_denied_memory(&self) -> bool {
        self.ledger.lock().denied
    }

    /// Reserves the pool slots for this many memories and tables, and for the stacks.
    fn reserve_slots(&mut self, memories: u64, tables: u64) -> Result<(), Exhausted> {
        self.slots.resize(memories.max(tables.div_ceil(TABLES_PER_SLOT.into())).max(self.stacks))?;
        self.memories = memories;
        self.tables = tables;
        Ok(())
    }

    fn grow(&mut self, bytes: u64) -> bool {
        let is_granted = self.ledger.lock().update(|usage| usage.private += bytes).is_ok();
        self.last_growth = if is_granted { bytes } else { 0 };
        self.size += self.last_growth;
        is_granted
    }

    fn add_to_image(&mut self, image: &SharedImage, bytes: u64) -> bool {
        let charge = self.image_charge.get_or_insert_with(|| {
            let mut shared = image.0.lock();
            let charge = shared.upgrade();
            let charge =
                charge.unwrap_or_else(|| Arc::new(Mutex::new(self.slots.budget().empty(Resource::Memory))));
            *shared = Arc::downgrade(&charge);
            charge
        });
        let mut charge = charge.lock();
        let mut ledger = self.ledger.lock();
        let missing = (ledger.usage.image + bytes).saturating_sub(charge.amount());
        ledger.denied |= charge.grow(missing).is_err();
        self.size += bytes;
        self.last_growth = 0;
        !ledger.denied && ledger.update(|usage| usage.image += bytes).is_ok()
    }
}

impl PageMeter {
    /// Whether pages can be counted on this system.
    pub(crate) const IS_SUPPORTED: bool = cfg!(target_os = "linux");

    /// Runs `work`, and samples the thread's page faults after each poll. Guests yield at every tick.
    ///
    /// # Errors
    /// If the budget does not cover the pages. `work` is then dropped.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Exhausted> {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let before = thread_usage::faulted_bytes();
            let polled = work.as_mut().poll(cx);
            let bytes = thread_usage::faulted_bytes().saturating_sub(before);
            match self.0.lock().update(|usage| usage.touched += bytes) {
                Err(error) if polled.is_pending() => Poll::Ready(Err(error)),
                _ => polled.map(Ok),
            }
        })
        .await
    }
}

impl ResourceLimiter for MemoryLimiter {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        if maximum.is_some_and(|maximum| desired > maximum) {
            return Ok(false);
        }
        if current > 0 {
            return Ok(self.grow((desired - current) as u64));
        }
        // A memory that was created empty counts twice, which only errs on the safe side.
        self.reserve_slots(self.memories + 1, self.tables)?;
        Ok(match self.sharing.clone() {
            Some(image) => self.add_to_image(&image, desired as u64),
            None => self.grow(desired as u64),
        })
    }

    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        tracing::debug!(%error, "failed to grow linear memory");
        // This always follows a granted `memory_growing`, as long as custom page sizes are disabled.
        let refund = std::mem::take(&mut self.last_growth);
        self.size -= refund;
        Ok(self.ledger.lock().update(|usage| usage.private -= refund)?)
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        if desired > self.table_elements_max || maximum.is_some_and(|maximum| desired > maximum) {
            return Ok(false);
        }
        if current == 0 {
            self.reserve_slots(self.memories, self.tables + 1)?;
        }
        Ok(self.grow(((desired - current) as u64).saturating_mul(TABLE_ELEMENT_BYTES).min(u64::MAX / 4)))
    }

    fn table_grow_failed(&mut self, _: wasmtime::Error) -> wasmtime::Result<()> {
        // If the new size overflowed, `table_growing` was not called, so nothing was charged. It enforces the table's
        // maximum itself. If the host failed to allocate, the charge remains, which errs on the safe side.
        Ok(())
    }

    fn instances(&self) -> usize {
        COMPONENT_PARTS_MAX
    }

    fn tables(&self) -> usize {
        COMPONENT_PARTS_MAX
    }

    fn memories(&self) -> usize {
        COMPONENT_PARTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::account::Account;
    use crate::process::{MAIN_PID, Signals};

    const MIB: usize = 1 << 20;

    fn account(limit_mib: u64) -> Arc<Account> {
        Arc::new(Account::new(limit_mib << 20, Arc::default()))
    }

    fn instance(account: &Arc<Account>) -> MemoryLimiter {
        MemoryLimiter::new(Process::new(MAIN_PID, 0, Vec::new(), Signals::default(), Arc::clone(account)))
            .unwrap()
    }

    #[test]
    fn instances_share_the_limit_and_release_memory() {
        let account = account(100);
        let mut first = instance(&account);
        let mut second = instance(&account);
        assert!(first.memory_growing(0, 60 * MIB, None).unwrap());
        assert!(!second.memory_growing(0, 60 * MIB, None).unwrap());
        assert!(second.was_denied_memory() && !first.was_denied_memory());
        drop(first);
        assert!(second.memory_growing(0, 60 * MIB, None).unwrap());
        second.memory_grow_failed(wasmtime::Error::msg("no")).unwrap();
        assert_eq!((account.memory_bytes(), account.memory_peak_bytes()), (INSTANCE_BYTES_MIN, 61 << 20));
        drop(second);
        assert_eq!((account.memory_bytes(), account.instances()), (0, 0));
    }

    #[test]
    fn supports_absent_and_updated_limits() {
        let account = account(0);
        assert_eq!(account.memory_limit(), None);
        let mut instance = instance(&account);
        assert!(instance.memory_growing(0, 1 << 32, None).unwrap());
        account.set_memory_limit(10);
        assert!(!instance.memory_growing(1 << 32, (1 << 32) + 1, None).unwrap());
        assert!(!instance.memory_growing(0, 2, Some(1)).unwrap());
    }

    #[test]
    fn a_table_overflow_refunds_nothing() {
        let account = account(100);
        let mut instance = instance(&account);
        assert!(instance.memory_growing(0, 60 * MIB, None).unwrap());
        // Wasmtime reports an overflowing size without calling `table_growing` first.
        instance.table_grow_failed(wasmtime::Error::msg("overflow")).unwrap();
        assert_eq!(account.memory_bytes(), 60 << 20);
    }

    #[test]
    fn shared_image_is_charged_once_and_touched_pages_to_each_instance() {
        let account = account(100);
        let image = SharedImage::default();
        let instances = [(); 10].map(|()| {
            let mut instance = instance(&account);
            let meter = instance.share_image(&image);
            assert!(instance.memory_growing(0, 16 * MIB, None).unwrap());
            (instance, meter)
        });
        assert_eq!(account.memory_bytes(), 26 << 20);
        instances[0].1.0.lock().update(|usage| usage.touched = 50 << 20).unwrap();
        assert_eq!(account.memory_bytes(), 41 << 20);
        drop(instances);
        assert_eq!(account.memory_bytes(), 0);
    }

    // Threat model: Noisy neighbors
    #[test]
    fn each_memory_takes_a_pool_slot() {
        let account = account(0);
        account.budget().set_limit(Resource::InstanceSlots, Some(2));
        let mut instance = instance(&account);
        assert_eq!([(); 3].map(|()| instance.memory_growing(0, 0, None).is_ok()), [true, true, false]);
    }
}

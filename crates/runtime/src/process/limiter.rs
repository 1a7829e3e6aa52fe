//! Enforces a container's memory limit on one instance.

use std::sync::Arc;

use wasmtime::ResourceLimiter;

use super::Process;
use crate::engine::TABLE_ELEMENTS_MAX;

/// Maximum core instances, memories and tables per component, including shims.
const RESOURCES_MAX: usize = 64;
/// Bytes that an element of a table takes.
const TABLE_ELEMENT_BYTES: u64 = 8;

/// Charges an instance's memory to its container's account, and releases it on drop.
#[derive(Debug)]
pub(crate) struct MemoryLimiter {
    process: Arc<Process>,
    charged: u64,
    last_growth: u64,
    denied: bool,
}

impl MemoryLimiter {
    pub(crate) fn new(process: Arc<Process>) -> Self {
        process.account.add_instance();
        Self { process, charged: 0, last_growth: 0, denied: false }
    }

    /// Whether one of the instance's allocations was denied.
    pub(crate) fn was_denied_memory(&self) -> bool {
        self.denied
    }

    /// Whether the container's other instances hold memory.
    pub(crate) fn others_hold_memory(&self) -> bool {
        self.process.account.memory_bytes() > self.charged
    }

    fn grow(&mut self, bytes: u64) -> bool {
        let granted = self.process.account.charge(bytes);
        if granted {
            self.process.add_memory(bytes);
            self.charged += bytes;
            self.last_growth = bytes;
        } else {
            self.denied = true;
        }
        granted
    }

    fn refund_last_growth(&mut self) {
        self.process.account.release(self.last_growth);
        self.process.release_memory(self.last_growth);
        self.charged -= self.last_growth;
        self.last_growth = 0;
    }
}

impl Drop for MemoryLimiter {
    fn drop(&mut self) {
        self.process.account.release(self.charged);
        self.process.release_memory(self.charged);
        self.process.account.remove_instance();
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
        Ok(self.grow((desired - current) as u64))
    }

    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        tracing::debug!(%error, "failed to grow linear memory");
        // This always follows a granted `memory_growing`, as long as custom page sizes are disabled.
        self.refund_last_growth();
        Ok(())
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        if desired > TABLE_ELEMENTS_MAX || maximum.is_some_and(|maximum| desired > maximum) {
            return Ok(false);
        }
        Ok(self.grow((desired - current) as u64 * TABLE_ELEMENT_BYTES))
    }

    fn table_grow_failed(&mut self, _: wasmtime::Error) -> wasmtime::Result<()> {
        // Nothing was charged: the new size overflowed, so `table_growing` was not called. The only other
        // cause is the table's maximum, which `table_growing` enforces itself.
        Ok(())
    }

    fn instances(&self) -> usize {
        RESOURCES_MAX
    }

    fn tables(&self) -> usize {
        RESOURCES_MAX
    }

    fn memories(&self) -> usize {
        RESOURCES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::account::Account;
    use crate::process::{MAIN_PID, Signals};

    fn share(account: &Arc<Account>) -> MemoryLimiter {
        MemoryLimiter::new(Process::new(MAIN_PID, 0, Vec::new(), Signals::default(), Arc::clone(account)))
    }

    #[test]
    fn instances_share_the_limit_and_release_memory() {
        let account = Arc::new(Account::new(100, Arc::default()));
        let mut first = share(&account);
        let mut second = share(&account);
        assert!(first.memory_growing(0, 60, None).unwrap());
        assert!(!first.others_hold_memory());
        assert!(!second.memory_growing(0, 60, None).unwrap());
        assert!(second.was_denied_memory() && !first.was_denied_memory());
        assert!(second.others_hold_memory());
        drop(first);
        assert!(second.memory_growing(0, 60, None).unwrap());
        second.memory_grow_failed(wasmtime::Error::msg("no")).unwrap();
        assert_eq!(account.memory_bytes(), 0);
        assert_eq!(account.memory_peak_bytes(), 60);
        drop(second);
        assert_eq!(account.memory_bytes(), 0);
    }

    #[test]
    fn supports_absent_and_updated_limits() {
        let account = Arc::new(Account::new(0, Arc::default()));
        assert_eq!(account.memory_limit(), None);
        let mut share = share(&account);
        assert!(share.memory_growing(0, 1 << 32, None).unwrap());
        account.set_memory_limit(10);
        assert!(!share.memory_growing(1 << 32, (1 << 32) + 1, None).unwrap());
        assert!(!share.memory_growing(0, 2, Some(1)).unwrap());
    }

    #[test]
    fn a_table_overflow_refunds_nothing() {
        let account = Arc::new(Account::new(100, Arc::default()));
        let mut share = share(&account);
        assert!(share.memory_growing(0, 60, None).unwrap());
        // Wasmtime reports an overflowing size without calling `table_growing` first.
        share.table_grow_failed(wasmtime::Error::msg("overflow")).unwrap();
        assert_eq!(account.memory_bytes(), 60);
    }
}

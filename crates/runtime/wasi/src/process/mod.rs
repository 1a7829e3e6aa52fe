//! The processes of a container: the main process, exec processes, and their children.
//!
//! Each `Process` is listed in its container's `ProcessTable` while it runs.

mod limiter;
mod listeners;
mod signals;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use coracle_pod_network::PodNet;
use futures::future::{BoxFuture, MaybeDone, maybe_done};
use parking_lot::Mutex;

use crate::account::Account;
use crate::cpu::CpuTime;

pub(crate) use limiter::{MemoryLimiter, Overhead, PageMeter, SharedImage};
pub(crate) use listeners::{Incoming, Listeners};
pub use signals::Signals;

/// Maximum concurrent processes per container, besides the main one.
pub const PROCESSES_MAX: usize = 64;
/// The PID of a container's main process.
pub(crate) const MAIN_PID: u32 = 1;

/// A running process.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) id: u32,
    /// The parent's PID; 0 if not started by a guest.
    pub(crate) parent: u32,
    pub(crate) args: Vec<String>,
    pub(crate) started_at: SystemTime,
    pub(crate) signals: Signals,
    /// The container's account.
    pub(crate) account: Arc<Account>,
    /// CPU time used by the process.
    pub(crate) cpu: CpuTime,
    /// Whether a child was OOM-killed since this process last spawned one.
    pub(crate) child_oom_killed: AtomicBool,
    /// The listening sockets that its children can share.
    pub(crate) listeners: Listeners,
    memory_bytes: AtomicU64,
}

impl Process {
    /// Creates a process without adding it to a table.
    pub(crate) fn new(
        id: u32,
        parent: u32,
        args: Vec<String>,
        signals: Signals,
        account: Arc<Account>,
    ) -> Arc<Self> {
        let cpu = CpuTime::default();
        let memory_bytes = AtomicU64::new(0);
        let started_at = SystemTime::now();
        let child_oom_killed = AtomicBool::new(false);
        let listeners = Listeners::default();
        Arc::new(Self {
            id,
            parent,
            args,
            started_at,
            signals,
            account,
            cpu,
            child_oom_killed,
            listeners,
            memory_bytes,
        })
    }

    /// Registers a handler for stop requests, and returns a future that completes when the handler should run. A server
    /// typically closes its listener then, so the main process is notified only after connections have stopped arriving.
    pub(crate) fn handle_termination(&self, net: &PodNet) -> MaybeDone<BoxFuture<'static, ()>> {
        let terminate = self.signals.register_termination_handler();
        let net = (self.id == MAIN_PID).then(|| net.clone());
        maybe_done(Box::pin(async move {
            terminate.cancelled().await;
            if let Some(net) = net {
                net.wait_until_unrouted().await;
            }
        }))
    }

    /// Memory of its instances, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add_memory(&self, bytes: u64) {
        self.memory_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn release_memory(&self, bytes: u64) {
        self.memory_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// A shared handle to one container's process table.
#[derive(Debug, Clone)]
pub(crate) struct ProcessTable(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    next_id: u32,
    by_id: BTreeMap<u32, Arc<Process>>,
}

impl ProcessTable {
    /// Creates a table with only the main process.
    pub(crate) fn new(main: Arc<Process>) -> Self {
        Self(Arc::new(Mutex::new(Inner { next_id: main.id + 1, by_id: BTreeMap::from([(main.id, main)]) })))
    }

    /// Adds a process until the returned guard is dropped. Returns `None` at the process limit.
    pub(crate) fn register(
        &self,
        parent: u32,
        args: Vec<String>,
        signals: Signals,
        account: Arc<Account>,
    ) -> Option<ProcessGuard> {
        let mut table = self.0.lock();
        if table.by_id.len() > PROCESSES_MAX {
            return None;
        }
        if let Some(parent) = table.by_id.get(&parent) {
            parent.child_oom_killed.store(false, Ordering::Relaxed);
        }
        let process = Process::new(table.next_id, parent, args, signals, account);
        // PIDs wrap around, in the unlikely case of four billion spawns.
        table.next_id = table.next_id.checked_add(1).unwrap_or(MAIN_PID + 1);
        table.by_id.insert(process.id, Arc::clone(&process));
        Some(ProcessGuard { process, processes: self.clone() })
    }

    pub(crate) fn get(&self, id: u32) -> Option<Arc<Process>> {
        self.0.lock().by_id.get(&id).cloned()
    }

    /// All processes, ordered by PID.
    pub(crate) fn list(&self) -> Vec<Arc<Process>> {
        self.0.lock().by_id.values().cloned().collect()
    }
}

/// Removes a process from its table when dropped.
#[derive(Debug)]
pub(crate) struct ProcessGuard {
    pub(crate) process: Arc<Process>,
    processes: ProcessTable,
}

impl Drop for ProcessGuard {
    fn drop(&mut self) {
        self.processes.0.lock().by_id.remove(&self.process.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Runaway guests
    #[test]
    fn limits_processes_per_container() {
        let account = Arc::new(Account::new(0, Arc::default()));
        let main = Process::new(MAIN_PID, 0, vec!["sh".to_owned()], Signals::default(), Arc::clone(&account));
        let processes = ProcessTable::new(main);
        let enter = || processes.register(MAIN_PID, Vec::new(), Signals::default(), Arc::clone(&account));
        let mut entered: Vec<ProcessGuard> = (0..PROCESSES_MAX).filter_map(|_| enter()).collect();
        assert_eq!((entered.len(), processes.list().len()), (PROCESSES_MAX, PROCESSES_MAX + 1));
        assert!(enter().is_none());
        let last = entered.pop().map(|last| last.process.id).unwrap();
        assert!(processes.get(last).is_none());
        assert_eq!(enter().map(|entered| entered.process.id), Some(last + 1), "process IDs are not reused");
    }
}

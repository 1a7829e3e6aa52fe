//! The embedded engine: the keyspace, replicated by Raft, in this process.
//!
//! Writes and leases' changes are proposals; reads ask the leader only for permission, not
//! for a log entry. While there is one voter, elections are immediate and nothing ticks.

mod call;
mod change;
mod config;
mod kv;
mod leader_tasks;
mod maintenance;
mod members;
mod open;
mod read;
mod serve;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

pub use config::*;
pub use maintenance::Alarm;
pub use members::{MemberInfo, Progress, Role};
use openraft::{AsyncRuntime, RaftMetrics, async_runtime::Watch};
use tokio::sync::{Semaphore, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    clock::Clock,
    datadir::DataDir,
    disk_health::DiskHealth,
    lessor::Lessor,
    mvcc::store::Store,
    peer::pool::Peers,
    raft::{TypeConfig, log::Log, runtime::Runtime},
    state_machine::RaftHandle,
};

/// Longest time that a request waits for consensus (etcd's default is the same). Beyond
/// it: [`Error::Timeout`](crate::Error::Timeout).
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a request waits for somebody to lead. Beyond it:
/// [`Error::NoLeader`](crate::Error::NoLeader), and nothing was done.
pub const LEADER_WAIT: Duration = Duration::from_secs(3);
/// How long a request rests before it asks again who leads.
const RETRY_DELAY: Duration = Duration::from_millis(15);
/// Longest time that a leader waits for another member to take over.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Longest time that a leader that stops waits for the writes that it began.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest time that opening waits for leadership.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(30);
/// Most KiB of writes under way at a leader, each counted as at least one. Beyond it:
/// [`Error::TooManyRequests`](crate::Error::TooManyRequests).
const WRITES_KIB_MAX: usize = 64 * 1024;
/// Longest time that shutting down waits for the log to be purged.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);

type Metrics = <<Runtime as AsyncRuntime>::Watch as Watch>::Receiver<RaftMetrics<TypeConfig>>;

/// The embedded engine. Share it in an `Arc`; call [`Embedded::shutdown`] before the end
/// of the process, or the next start takes a little longer.
pub struct Embedded {
    pub(crate) raft: RaftHandle,
    /// What consensus says of itself; asked for each request.
    metrics: Metrics,
    pub(crate) log: Log,
    pub(crate) store: Arc<Store>,
    pub(crate) lessor: Arc<Lessor>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Settings,
    pub(crate) peers: Option<Peers>,
    /// Snapshots that may still begin.
    pub(crate) snapshots: Arc<Semaphore>,
    disk_health: DiskHealth,
    progress: watch::Sender<Progress>,
    /// Writes under way at this member as the leader.
    proposals: TaskTracker,
    proposal_waker: Arc<call::ProposalWaker>,
    /// KiB that they may still have; see [`WRITES_KIB_MAX`].
    write_permits: Semaphore,
    /// Nothing new is begun.
    stopping: AtomicBool,
    closing: CancellationToken,
    tasks: TaskTracker,
    lock: parking_lot::Mutex<Option<DataDir>>,
}

/// What stays of the configuration.
pub(crate) struct Settings {
    pub(crate) node_id: u64,
    /// Nothing leaves the caller's thread.
    pub(crate) inline: bool,
    /// Nothing is to be found again.
    pub(crate) ephemeral: bool,
    /// How long after it heard of a majority a leader is sure that there is no other.
    pub(crate) leader_lease: Duration,
    pub(crate) quota_bytes: u64,
}

impl Embedded {
    pub(crate) fn check_open(&self) -> Result<(), crate::Error> {
        if self.stopping.load(Ordering::Acquire) {
            return Err(crate::Error::Closed);
        }
        match &self.peers {
            Some(peers) if peers.is_removed() => Err(crate::Error::MemberRemoved),
            _ => Ok(()),
        }
    }
}

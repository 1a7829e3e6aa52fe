//! The embedded engine: the keyspace, replicated by Raft, in this process.
//!
//! Writes and lease changes are Raft proposals. Reads only get a read index from the leader and write no log
//! entry. With a single voter, elections are immediate; without peers, Raft does not tick.

mod call;
mod change;
mod config;
mod files;
mod handover;
mod health;
mod kv;
mod leader_tasks;
mod maintenance;
mod members;
mod open;
mod read;
mod reclaim;
mod reset;
mod scrape;
mod serve;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

pub use config::*;
pub use health::MemberHealth;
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
    metrics::{ConsensusMetrics, GrpcMetrics},
    mvcc::store::Store,
    peer::pool::Peers,
    raft::{TypeConfig, log::Log, runtime::Runtime},
    state_machine::RaftHandle,
};

/// How long a request waits for consensus before it fails with [`Error::Timeout`](crate::Error::Timeout).
/// Same as etcd's default.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a request waits for a leader before it fails, without effect, with
/// [`Error::NoLeader`](crate::Error::NoLeader).
pub const LEADER_WAIT: Duration = Duration::from_secs(3);
/// Delay before a request looks up the leader again and retries.
const RETRY_DELAY: Duration = Duration::from_millis(15);
/// Timeout for a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long a leader waits for its in-flight writes at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long `open` waits to become the leader.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(30);
/// Limit on a leader's in-flight writes, each counted as at least 1 KiB. Further writes fail with
/// [`Error::TooManyRequests`](crate::Error::TooManyRequests).
const WRITES_KIB_MAX: usize = 64 * 1024;
/// How long shutdown waits for the log to be purged.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);

type Metrics = <<Runtime as AsyncRuntime>::Watch as Watch>::Receiver<RaftMetrics<TypeConfig>>;

/// The embedded engine. Share it in an `Arc`; call [`Embedded::shutdown`] before the end
/// of the process, or the next start takes a little longer.
pub struct Embedded {
    pub(crate) raft: RaftHandle,
    /// Raft's metrics, read on every request.
    metrics: Metrics,
    pub(crate) log: Log,
    pub(crate) store: Arc<Store>,
    pub(crate) lessor: Arc<Lessor>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Settings,
    pub(crate) peers: Option<Peers>,
    /// Limits concurrent snapshots.
    pub(crate) snapshots: Arc<Semaphore>,
    disk_health: DiskHealth,
    progress: watch::Sender<Progress>,
    /// The leader that this member cannot connect to, or 0.
    unreachable_leader: Arc<AtomicU64>,
    /// The leader that is unreachable or reports that it lacks a quorum, or 0.
    unusable_leader: Arc<AtomicU64>,
    consensus_metrics: ConsensusMetrics,
    /// Set once the etcd API is served.
    pub(crate) grpc_metrics: OnceLock<GrpcMetrics>,
    /// Serializes membership changes, since Raft rejects overlapping ones.
    reconfiguring: tokio::sync::Mutex<()>,
    /// The writes in flight on this member as the leader.
    proposals: TaskTracker,
    proposal_waker: Arc<call::ProposalWaker>,
    /// One permit per KiB of in-flight writes; see [`WRITES_KIB_MAX`].
    write_permits: Semaphore,
    /// Set at shutdown to reject new requests.
    stopping: AtomicBool,
    closing: CancellationToken,
    tasks: TaskTracker,
    lock: parking_lot::Mutex<Option<DataDir>>,
}

/// The part of the configuration that is needed after opening.
pub(crate) struct Settings {
    pub(crate) node_id: u64,
    /// Everything runs on the calling thread.
    pub(crate) inline: bool,
    /// Nothing is persisted.
    pub(crate) ephemeral: bool,
    /// For how long after a quorum acknowledgment no other leader can exist.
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

//! Configuration of the embedded store.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use crate::{
    auto_compaction::AutoCompaction,
    backend::StorageBackend,
    clock::{Clock, SystemClock},
    peer::PeerNet,
};

/// Default size of the state file's page cache.
pub const CACHE_BYTES_DEFAULT: usize = 64 * 1024 * 1024;
/// Default Raft heartbeat interval.
pub const HEARTBEAT_DEFAULT: Duration = Duration::from_millis(100);
/// Default minimum and maximum of the randomized election timeout. A dead leader is detected within twice the
/// maximum.
pub const ELECTION_TIMEOUT_DEFAULT: (Duration, Duration) =
    (Duration::from_millis(300), Duration::from_millis(500));

/// Where a store keeps its data.
pub enum Storage {
    /// Files in a directory, which is created with mode 0700.
    Dir(PathBuf),
    /// The same files without fsync, for tests: what was acknowledged survives the process, but not a crash of the
    /// machine.
    Unsynced(PathBuf),
    /// In memory: nothing is synced or persisted.
    Memory,
    /// Caller-supplied backends instead of the two files. Every log commit is synced, as with `Dir`.
    Backends {
        /// In place of `log.wal`.
        log: Box<dyn StorageBackend>,
        /// In place of `state.redb`.
        state: Box<dyn StorageBackend>,
    },
}

impl From<PathBuf> for Storage {
    fn from(dir: PathBuf) -> Self {
        Self::Dir(dir)
    }
}

impl From<Option<PathBuf>> for Storage {
    fn from(dir: Option<PathBuf>) -> Self {
        dir.map_or(Self::Memory, Self::Dir)
    }
}

/// Peer networking and Raft timing of a member.
#[derive(Clone)]
pub struct PeerConfig {
    /// `host:port` at which the others dial this member; it becomes part of the membership.
    pub address: String,
    /// Dials and accepts peer connections.
    pub net: Arc<dyn PeerNet>,
    /// The Raft heartbeat interval.
    pub heartbeat: Duration,
    /// Minimum and maximum of the randomized election timeout.
    pub election_timeout: (Duration, Duration),
}

impl PeerConfig {
    /// Creates a configuration with the default heartbeat interval and election timeout.
    #[must_use]
    pub fn new(address: impl Into<String>, net: Arc<dyn PeerNet>) -> Self {
        Self {
            address: address.into(),
            net,
            heartbeat: HEARTBEAT_DEFAULT,
            election_timeout: ELECTION_TIMEOUT_DEFAULT,
        }
    }
}

impl fmt::Debug for PeerConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerConfig").field("address", &self.address).finish_non_exhaustive()
    }
}

/// Options for opening an [`Embedded`](super::Embedded) store.
pub struct EmbeddedConfig {
    /// Where the data is stored.
    pub storage: Storage,
    /// This member's id, not 0; the same at every start.
    pub node_id: u64,
    /// This member's human-readable name; shown in member lists.
    pub name: String,
    /// Where clients reach this member's etcd API; shown in member lists.
    pub client_urls: Vec<String>,
    /// Maximum size of the state file's page cache.
    pub cache_bytes: usize,
    /// The clock used for lease expiry.
    pub clock: Arc<dyn Clock>,
    /// Peer networking. With `None`, the cluster cannot have other members.
    pub peers: Option<PeerConfig>,
    /// Join an existing cluster: wait until its leader adds this member.
    pub join: bool,
    /// The store has been opened before, so finding it empty is reported as corruption.
    pub must_exist: bool,
    /// Make this member the only one of a new cluster, with all the data that it has. Members of the old
    /// cluster are fenced off when they connect, and the revision is bumped.
    pub cluster_reset: bool,
    /// The state file size above which writes are rejected; 0 means unlimited.
    pub quota_bytes: u64,
    /// The auto-compaction policy; `None` disables it.
    pub auto_compaction: Option<AutoCompaction>,
    /// Run everything on the calling thread, without background threads or the blocking pool, for
    /// simulations. Durability is unaffected.
    pub inline: bool,
    /// Seeds election timeouts and all other randomness, for simulations.
    pub seed: Option<u64>,
}

impl EmbeddedConfig {
    /// The default configuration of a single-member store.
    #[must_use]
    pub fn new(storage: impl Into<Storage>) -> Self {
        Self {
            storage: storage.into(),
            node_id: 1,
            name: String::new(),
            client_urls: Vec::new(),
            cache_bytes: CACHE_BYTES_DEFAULT,
            clock: Arc::new(SystemClock::default()),
            peers: None,
            join: false,
            must_exist: false,
            cluster_reset: false,
            quota_bytes: 0,
            auto_compaction: None,
            inline: false,
            seed: None,
        }
    }
}

impl Default for EmbeddedConfig {
    /// A store in memory.
    fn default() -> Self {
        Self::new(Storage::Memory)
    }
}

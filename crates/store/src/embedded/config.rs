//! How an embedded store is configured.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use redb::StorageBackend;

use crate::{
    auto_compaction::AutoCompaction,
    clock::{Clock, SystemClock},
    peer::PeerNet,
};

/// Pages of the state file that stay in memory, unless configured.
pub const CACHE_BYTES_DEFAULT: usize = 64 * 1024 * 1024;
/// How often a leader tells its followers that it is there, unless configured.
pub const HEARTBEAT_DEFAULT: Duration = Duration::from_millis(100);
/// How long a follower hears nothing before it wants to lead: the shortest and the longest,
/// between which each draws its own, unless configured. Twice the longest is the longest
/// time that a dead leader goes unnoticed.
pub const ELECTION_TIMEOUT_DEFAULT: (Duration, Duration) =
    (Duration::from_millis(300), Duration::from_millis(500));

/// Where a store's bytes are.
pub enum Storage {
    /// Files in a directory, which is made with mode 0700.
    Dir(PathBuf),
    /// The same files without fsync, for tests: what was acknowledged survives the process, but not a crash of the
    /// machine.
    Unsynced(PathBuf),
    /// Memory, without fsync and without anything to find again.
    Memory,
    /// Storage of the caller's, which takes the place of the two files. Every commit of the
    /// log is synced, as it is in a directory.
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

/// How a master reaches the other masters, and how often it expects to hear from them.
#[derive(Clone)]
pub struct PeerConfig {
    /// `host:port` at which the others dial this member; it becomes part of the membership.
    pub address: String,
    /// Makes and accepts the connections.
    pub net: Arc<dyn PeerNet>,
    /// How often the leader says that it is there.
    pub heartbeat: Duration,
    /// Bounds of the time without a leader after which a member wants to lead.
    pub election_timeout: (Duration, Duration),
}

impl PeerConfig {
    /// Peers over `net`, with the default times.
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

/// How to open an [`Embedded`](super::Embedded) store.
pub struct EmbeddedConfig {
    /// Where it lives.
    pub storage: Storage,
    /// This member's id, not 0; the same at every start.
    pub node_id: u64,
    /// What people call this member; shown in member lists.
    pub name: String,
    /// Where clients reach this member's etcd API; shown in member lists.
    pub client_urls: Vec<String>,
    /// Most bytes of the state file's pages that stay in memory.
    pub cache_bytes: usize,
    /// What leases run out by.
    pub clock: Arc<dyn Clock>,
    /// How it speaks to other masters; without, it stays the only one.
    pub peers: Option<PeerConfig>,
    /// A new member of a cluster that exists: it waits until the leader adds it.
    pub join: bool,
    /// Most bytes of the state file before writes are refused; 0 is without bound.
    pub quota_bytes: u64,
    /// When history is forgotten without being asked.
    pub auto_compaction: Option<AutoCompaction>,
    /// Everything in the caller's thread: no thread of its own and no blocking pool, for
    /// simulations. What is written is as durable as otherwise.
    pub inline: bool,
    /// Fixes elections' random times, and everything else that is drawn, for simulations.
    pub seed: Option<u64>,
}

impl EmbeddedConfig {
    /// A store of a single master.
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

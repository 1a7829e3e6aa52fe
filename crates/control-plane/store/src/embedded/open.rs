//! Startup and shutdown of the files, Raft and background tasks.

use std::{
    collections::BTreeMap,
    fmt::Display,
    future::Future,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use openraft::{Config, Raft, ServerState, SnapshotPolicy, metrics::Metric};
use tokio::{
    sync::{Semaphore, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    DRAIN_TIMEOUT, ELECTION_TIMEOUT_DEFAULT, Embedded, EmbeddedConfig, HEARTBEAT_DEFAULT, LEADERSHIP_TIMEOUT,
    PURGE_TIMEOUT, PeerConfig, Settings, Storage, TRANSFER_TIMEOUT, WRITES_KIB_MAX,
    files::Files,
    leader_tasks::{self, LeaderTasks},
    maintenance::{self, SNAPSHOTS_MAX},
    members,
    read::raft_stopped,
    reclaim, reset,
};
use crate::{
    ballast::Ballast,
    datadir::{DataDir, OpenError, STATE_FILE, check_not_removed},
    db::blocking,
    disk_health::DiskHealth,
    lessor::Lessor,
    metrics::ConsensusMetrics,
    mvcc::store::{FlushMode, Store},
    peer::{network::Network, pool::Peers},
    raft::{
        Member, cluster_id,
        log::{LOG_ENTRIES_KEPT, Log},
        runtime,
    },
    state_machine::StateMachine,
};

impl Embedded {
    /// Opens or creates the store. A sole voter returns once it is the leader and has applied all
    /// acknowledged writes.
    ///
    /// # Errors
    /// When the directory is not writable, in use, of an unsupported format, or corrupt.
    pub fn open(config: EmbeddedConfig) -> BoxFuture<'static, Result<Arc<Self>, OpenError>> {
        let seed = config.seed;
        let opening = Box::pin(Self::open_inner(config));
        match seed {
            Some(seed) => Box::pin(runtime::seeded(seed, opening)),
            None => opening,
        }
    }

    async fn open_inner(config: EmbeddedConfig) -> Result<Arc<Self>, OpenError> {
        let settings = settings(&config);
        let dir = match &config.storage {
            Storage::Dir(dir) | Storage::Unsynced(dir) => Some(dir.clone()),
            Storage::Memory | Storage::Backends { .. } => None,
        };
        let lock = dir.as_deref().map(DataDir::open).transpose()?;
        if let Some(dir) = dir.as_deref().filter(|_| !config.cluster_reset) {
            check_not_removed(dir)?;
        }
        let ballast = match &config.storage {
            Storage::Dir(dir) => Some(
                Ballast::open(dir).map_err(|source| OpenError::NotWritable { path: dir.clone(), source })?,
            ),
            _ => None,
        };
        let disk_health = DiskHealth::new(ballast);
        let files = Files { dir: dir.clone().unwrap_or_default(), inline: settings.inline };
        let (log, disk) = files.open(config.storage, config.cache_bytes, disk_health.clone()).await?;
        let lessor = Arc::new(Lessor::new(config.clock.clone()));
        let flush_mode = FlushMode { inline: settings.inline, ephemeral: settings.ephemeral };
        let store = Store::new(disk, lessor.clone(), flush_mode, disk_health.clone())
            .map_err(|e| files.error(STATE_FILE, e))?;
        let is_new = log.is_new();
        let mut member = Member {
            peer_address: config.peers.as_ref().map(|peers| peers.address.clone()).unwrap_or_default(),
            name: config.name,
            client_urls: config.client_urls,
            cluster: 0,
        };
        let mut checked = files.check(&log, &store.meta(), config.must_exist);
        if checked.is_ok() && config.cluster_reset && !is_new {
            let reset = reset::reset_cluster(log.clone(), &store, (config.node_id, &member), dir.as_deref());
            checked = reset.await;
        }
        if let Err(error) = checked {
            drop(blocking(settings.inline, move || Teardown { store, log, lock }.close()).await);
            return Err(error);
        }
        let peers = config.peers.as_ref().map(|to| Peers::new(config.node_id, to.net.clone(), dir.clone()));
        let raft_config = raft_config(config.peers.as_ref())?;
        // openraft uses the maximum election timeout as the leader's lease.
        let heartbeat_timeout = Duration::from_millis(raft_config.election_timeout_max);
        let network = Network { peers: peers.clone(), inline: settings.inline, heartbeat_timeout };
        let machine = StateMachine::new(store.clone());
        let raft = Raft::new(config.node_id, Arc::new(raft_config), network, log.clone(), machine).await;
        let raft = raft.map_err(|e| OpenError::Raft(e.to_string()))?;
        let this = Arc::new(Self {
            metrics: raft.metrics(),
            raft,
            log,
            store,
            lessor,
            clock: config.clock,
            settings,
            peers,
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
            disk_health,
            progress: watch::Sender::default(),
            unreachable_leader: Arc::default(),
            unusable_leader: Arc::default(),
            consensus_metrics: ConsensusMetrics::default(),
            grpc_metrics: OnceLock::new(),
            reconfiguring: tokio::sync::Mutex::default(),
            proposals: TaskTracker::new(),
            proposal_waker: Arc::default(),
            write_permits: Semaphore::new(WRITES_KIB_MAX),
            stopping: AtomicBool::new(false),
            closing: CancellationToken::new(),
            tasks: TaskTracker::new(),
            lock: parking_lot::Mutex::new(lock),
        });
        let is_bootstrap = is_new && (!config.join || config.cluster_reset);
        if is_bootstrap {
            this.bootstrap(&mut member).await?;
        }
        this.announce_cluster_id().await?;
        members::spawn_tasks(&this, member);
        this.elect_if_sole_voter(is_bootstrap).await?;
        this.spawn_background_tasks();
        if let Some(dir) = dir {
            this.spawn(reclaim::run(Arc::downgrade(&this), dir, config.auto_compaction.is_some()));
        }
        if let Some(mode) = config.auto_compaction {
            let raft = this.raft.clone();
            let store = this.store.clone();
            let clock = this.clock.clone();
            this.spawn(maintenance::auto_compact(mode, raft, store, clock));
        }
        Ok(this)
    }

    /// Initializes a new cluster with a random ID and `member` as its only voter.
    async fn bootstrap(&self, member: &mut Member) -> Result<(), OpenError> {
        member.cluster = runtime::random().max(1);
        let members = BTreeMap::from([(self.settings.node_id, member.clone())]);
        self.raft.initialize(members).await.map_err(|e| OpenError::Raft(e.to_string()))?;
        Ok(())
    }

    /// Sets the ID that peers must present. Without one, this member would accept any cluster's leader.
    async fn announce_cluster_id(&self) -> Result<(), OpenError> {
        let Some(peers) = &self.peers else { return Ok(()) };
        let id =
            self.raft.with_raft_state(|state| cluster_id(state.membership_state.effective().membership()));
        if let Some(id) = id.await.map_err(|e| OpenError::Raft(e.to_string()))? {
            peers.set_cluster_id(id);
        }
        Ok(())
    }

    /// If this member is the only voter, elects it and waits until its whole log is applied. Otherwise
    /// returns at once, because the other members may be opened later.
    async fn elect_if_sole_voter(&self, is_bootstrap: bool) -> Result<(), OpenError> {
        let failed = |e: &dyn Display| OpenError::Raft(e.to_string());
        let members = self.effective_members().await.map_err(|e| failed(&e))?;
        let voters: Vec<u64> = members.iter().filter(|m| m.is_voter).map(|m| m.id).collect();
        if !is_bootstrap && voters != [self.settings.node_id] {
            if self.peers.is_none() {
                let n = voters.len();
                return Err(OpenError::Raft(format!(
                    "this server is one of {n} servers, but no peer network is configured"
                )));
            }
            return Ok(());
        }
        if !is_bootstrap {
            self.raft.trigger().elect(false).await.map_err(|e| failed(&e))?;
        }
        self.raft
            .wait(Some(LEADERSHIP_TIMEOUT))
            .state(ServerState::Leader, "open")
            .await
            .map_err(|e| failed(&e))?;
        // The new term's first entry comes after everything in the log.
        self.linearize().await.map_err(|e| failed(&e))?;
        self.store.promote_lessor();
        self.discard_foreign_history().await?;
        if is_bootstrap && !self.settings.inline {
            // Once the state file refers to the log, a missing log cannot be mistaken for a new store.
            self.store.flush_within(std::time::Duration::ZERO).map_err(|e| failed(&e))?;
        }
        Ok(())
    }

    fn spawn_background_tasks(&self) {
        let raft = self.raft.clone();
        let store = self.store.clone();
        self.spawn(async move { store.hub().end_all(&raft_stopped(&raft).await, None) });
        self.spawn(self.proposal_waker.clone().run());
        self.spawn(leader_tasks::purge_log_loop(self.raft.clone(), self.store.clone(), self.log.clone()));
        self.spawn(LeaderTasks::new(&self.raft, &self.store, &self.lessor, &self.clock).run());
        if self.settings.inline && !self.settings.ephemeral {
            self.spawn(leader_tasks::flush_loop(self.store.clone(), self.log.clone()));
        }
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let closing = self.closing.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = closing.cancelled() => {}
                () = task => {}
            }
        });
    }

    /// Stops serving, flushes the memtable, and releases the directory and the peer port. A leader first
    /// transfers leadership, if it can, and drains its in-flight writes. Watches end with
    /// [`Error::Closed`](crate::Error::Closed). May be called more than once.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.shutdown_inner())
    }

    async fn shutdown_inner(&self) {
        self.stopping.store(true, Ordering::Release);
        if let Some(peers) = self.peers.clone().filter(|_| !self.closing.is_cancelled()) {
            self.step_down().await;
            peers.drain().await;
        }
        self.closing.cancel();
        self.disk_health.shut_down();
        self.tasks.close();
        self.tasks.wait().await;
        if let Some(peers) = &self.peers {
            peers.net().close().await;
        }
        let purged = self.flush_and_purge().await;
        if let Err(why) = purged {
            tracing::warn!(
                why,
                "failed to flush and purge Raft log; it will be replayed at the next startup"
            );
        }
        if let Err(e) = self.raft.shutdown().await {
            tracing::error!(error = %e, "failed to shut down Raft cleanly");
        }
        let teardown = self.teardown();
        if let Err(e) = blocking(self.settings.inline, move || teardown.close()).await {
            tracing::error!(error = %e, "failed to close datastore");
        }
    }

    /// Transfers leadership, so that the cluster need not wait for an election timeout, and drains in-flight
    /// writes.
    async fn step_down(&self) {
        let is_leader = self.leader() == Some(self.settings.node_id);
        if let Some(to) = self.best_transferee().filter(|_| is_leader) {
            // The other members may be stopping too, leaving no quorum.
            match timeout(TRANSFER_TIMEOUT, self.transfer_leadership(to)).await {
                Ok(Ok(())) => {}
                failed => tracing::warn!(to, ?failed, "failed to transfer leadership"),
            }
        }
        self.proposals.close();
        if timeout(DRAIN_TIMEOUT, self.proposals.wait()).await.is_err() {
            tracing::warn!("timed out waiting for in-flight writes during shutdown");
        }
    }

    /// Brings the state file up to date, so that the next start finds a short log.
    async fn flush_and_purge(&self) -> Result<(), String> {
        if self.settings.ephemeral || self.store.is_closed() {
            return Ok(());
        }
        let store = self.store.clone();
        let flushed = blocking(self.settings.inline, move || store.flush_all()).await;
        flushed.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        let Some(applied) = self.store.view().meta.applied else { return Ok(()) };
        self.raft.trigger().snapshot().await.map_err(|e| e.to_string())?;
        if self.peers.is_some() {
            // Part of the log is retained for lagging members.
            return Ok(());
        }
        let purged = self.raft.wait(Some(PURGE_TIMEOUT));
        let purged = purged.ge(Metric::Purged(Some(applied)), "shutdown").await;
        purged.map(drop).map_err(|e| e.to_string())
    }

    fn teardown(&self) -> Teardown {
        Teardown { store: self.store.clone(), log: self.log.clone(), lock: self.lock.lock().take() }
    }
}

fn settings(config: &EmbeddedConfig) -> Settings {
    Settings {
        node_id: config.node_id,
        // In-memory storage never blocks.
        inline: config.inline || matches!(config.storage, Storage::Memory),
        leader_lease: config.peers.as_ref().map_or(Duration::MAX, |peers| peers.election_timeout.0),
        ephemeral: matches!(config.storage, Storage::Memory),
        quota_bytes: config.quota_bytes,
    }
}

/// The files to close once a store has stopped serving. The directory stays locked until then.
struct Teardown {
    store: Arc<Store>,
    log: Log,
    lock: Option<DataDir>,
}

impl Teardown {
    fn close(self) {
        if let Err(fault) = self.store.close() {
            tracing::error!(%fault, "failed to write {STATE_FILE}; the changes remain in the Raft log");
        }
        self.log.close();
        drop(self.lock);
    }
}

impl Drop for Embedded {
    /// Dropping without a shutdown loses nothing: unflushed writes are in the log. The files are closed in
    /// the background once Raft has stopped.
    fn drop(&mut self) {
        self.closing.cancel();
        self.disk_health.shut_down();
        if let Some(peers) = &self.peers {
            peers.close();
        }
        let teardown = self.teardown();
        let raft = self.raft.clone();
        let inline = self.settings.inline;
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(async move {
                if let Err(e) = raft.shutdown().await {
                    tracing::debug!(error = %e, "Raft was already shut down");
                }
                drop(blocking(inline, move || teardown.close()).await);
            })),
            Err(_) => teardown.close(),
        }
    }
}

fn raft_config(peers: Option<&PeerConfig>) -> Result<Config, OpenError> {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1);
    let (heartbeat, election) = match peers {
        Some(peers) => (peers.heartbeat, peers.election_timeout),
        None => (HEARTBEAT_DEFAULT, ELECTION_TIMEOUT_DEFAULT),
    };
    let config = Config {
        cluster_name: "coracle".into(),
        // A member without peers needs neither heartbeats nor timeouts.
        enable_tick: peers.is_some(),
        enable_elect: peers.is_some(),
        heartbeat_interval: millis(heartbeat),
        election_timeout_min: millis(election.0),
        election_timeout_max: millis(election.1).max(millis(election.0) + 1),
        enable_pre_vote: Some(true),
        // A restarted leader starts a new term, whose first entry commits the whole log. The persisted commit
        // index may cover only part of it.
        enable_leader_restore: Some(false),
        // A member cannot tell a corrupt last commit from a torn write. It discards it, and gets it again.
        allow_log_reversion: Some(true),
        // The state file decides when the log may be purged (see `leader_tasks::purge_log_loop`).
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: if peers.is_some() { LOG_ENTRIES_KEPT } else { 0 },
        // The log reader limits the payload's size; see `raft::log`.
        max_payload_entries: 1_024,
        ..Config::default()
    };
    config.validate().map_err(|e| OpenError::Raft(e.to_string()))
}

//! Cluster membership, leadership, and this member's replication progress.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::BoxFuture;
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use tokio::sync::watch;

use super::{
    Embedded,
    call::{Call, CallResponse},
    change::MembershipChange,
    read::{fatal_error, unexpected_response},
};
use crate::{
    kv::Error,
    raft::{Member, Membership, cluster_id},
};

/// Delay between attempts to publish this member's name and addresses.
const PUBLISH_RETRY: Duration = Duration::from_secs(1);

/// A member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberInfo {
    /// Its id.
    pub id: u64,
    /// Its human-readable name. May be empty until its first start.
    pub name: String,
    /// Where its peers dial it.
    pub peer_address: String,
    /// Where clients reach its etcd API.
    pub client_urls: Vec<String>,
    /// Whether it is a learner: it replicates the log but does not vote until promoted.
    pub is_learner: bool,
    /// Whether it is a voting member.
    pub is_voter: bool,
}

/// A member's current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// Not added to a cluster yet.
    #[default]
    Waiting,
    /// A non-voting member that is catching up.
    Learner,
    /// A voting member other than the leader.
    Voter,
    /// The leader.
    Leader,
    /// Removed from the cluster.
    Removed,
}

/// A member's role and replication progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The current role.
    pub role: Role,
    /// Index of the last log entry that it applied.
    pub applied: u64,
    /// The leader's commit index, as last seen by this member.
    pub committed: u64,
    /// Bytes received of an incoming snapshot; 0 if there is none.
    pub snapshot_bytes: u64,
    /// The approximate total size of that snapshot.
    pub snapshot_bytes_total: u64,
}

impl Embedded {
    /// This member's id.
    #[must_use]
    pub fn member_id(&self) -> u64 {
        self.settings.node_id
    }

    /// The cluster id, generated at bootstrap and shared by all members. 0 while this member waits to be
    /// added.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        let metrics = self.metrics.borrow_watched();
        cluster_id(metrics.membership_config.membership())
            .or_else(|| self.peers.as_ref().map(|peers| peers.cluster_id()))
            .unwrap_or(0)
    }

    /// The current leader's id, if this member knows of one.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.metrics.borrow_watched().current_leader
    }

    /// The raft term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.metrics.borrow_watched().current_term
    }

    /// The members known to this one, sorted by id.
    #[must_use]
    pub fn members(&self) -> Vec<MemberInfo> {
        member_infos(self.metrics.borrow_watched().membership_config.membership())
    }

    /// Reads the members from Raft's state, which [`Self::members`] may lag slightly.
    pub(super) async fn effective_members(&self) -> Result<Vec<MemberInfo>, Error> {
        let infos =
            self.raft.with_raft_state(|state| member_infos(state.membership_state.effective().membership()));
        infos.await.map_err(fatal_error)
    }

    /// Whether this member is the leader, has applied an entry of its own term, and is the only member, so
    /// that no other can have acknowledged a write it lacks. Reading the metrics is safe: a new member is
    /// promoted only after they have shown it as a learner.
    pub(super) fn is_sole_member(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let applied = metrics.last_applied.as_ref().map(|id| *id.leader_id);
        metrics.running_state.is_ok()
            && metrics.state == ServerState::Leader
            && applied == Some(metrics.current_term)
            && metrics.membership_config.membership().nodes().nth(1).is_none()
    }

    /// Subscribes to this member's progress. Updated only if peers are configured.
    #[must_use]
    pub fn watch_member_progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// The index up to which this member has purged its log. A member that is further behind needs a snapshot.
    #[must_use]
    pub fn purged_index(&self) -> Option<u64> {
        self.log.purged().map(|id| id.index)
    }

    /// Adds a learner, generating an id if none is given. May be called on any member.
    ///
    /// # Errors
    /// [`Error::MemberExists`], [`Error::PeerUrlExists`], or a Raft error.
    pub fn member_add<'a>(
        &'a self,
        id: Option<u64>,
        name: &'a str,
        peer_address: &'a str,
    ) -> BoxFuture<'a, Result<MemberInfo, Error>> {
        Box::pin(async move {
            let name = name.to_owned();
            let peer_address = peer_address.to_owned();
            self.request_change(MembershipChange::Add { id: id.unwrap_or(0), name, peer_address }).await
        })
    }

    /// Promotes a learner to voter.
    ///
    /// # Errors
    /// [`Error::LearnerNotReady`] while it lags, [`Error::MemberNotFound`], [`Error::NotLearner`], or a Raft
    /// error.
    pub fn member_promote(&self, id: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.request_change(MembershipChange::Promote(id)).await.map(drop) })
    }

    /// Removes a member permanently: it cannot rejoin with this id.
    ///
    /// # Errors
    /// [`Error::NotEnoughStarted`] if the remaining members would have no quorum, [`Error::MemberNotFound`],
    /// or a Raft error.
    pub fn member_remove(&self, id: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            match self.request_change(MembershipChange::Remove(id)).await {
                // A leader is removed by its successor, which may have done so already when this member retries.
                Err(Error::MemberNotFound) if id == self.settings.node_id => Ok(()),
                other => other.map(drop),
            }
        })
    }

    /// Changes a member's peer address.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`], [`Error::PeerUrlExists`], or a Raft error.
    pub fn member_update<'a>(&'a self, id: u64, peer_address: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.request_change(MembershipChange::Update { id, peer_address: peer_address.to_owned() })
                .await
                .map(drop)
        })
    }

    /// Transfers leadership to member `to`.
    ///
    /// # Errors
    /// [`Error::BadLeaderTransferee`] if it is not a voter, [`Error::MemberNotFound`], or [`Error::Timeout`]
    /// if it does not take over.
    pub fn move_leader(&self, to: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.request_change(MembershipChange::MoveLeader(to)).await.map(drop) })
    }

    /// Waits until this member has joined the cluster, there is a leader, and all writes acknowledged so far
    /// are applied locally.
    ///
    /// # Errors
    /// [`Error::Timeout`], [`Error::MemberRemoved`], [`Error::Closed`].
    pub fn ready(&self, timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.ready_inner(timeout))
    }

    async fn ready_inner(&self, timeout: Duration) -> Result<(), Error> {
        let ready = async {
            loop {
                match self.linearize().await {
                    Err(Error::NoLeader | Error::Timeout | Error::LeaderChanged) => {}
                    other => return other,
                }
            }
        };
        tokio::time::timeout(timeout, ready).await.unwrap_or(Err(Error::Timeout))
    }

    async fn request_change(&self, change: MembershipChange) -> Result<MemberInfo, Error> {
        self.check_open()?;
        match self.call(Call::MembershipChange(change)).await? {
            CallResponse::Member(member) => Ok(member),
            _ => Err(unexpected_response()),
        }
    }

    /// Updates the peer addresses, cluster id, role and progress from Raft's metrics. Returns the Raft state
    /// and term.
    fn observe(&self) -> (ServerState, u64) {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let own_id = self.settings.node_id;
        let mut role = match metrics.state {
            ServerState::Leader => Role::Leader,
            _ if membership.voter_ids().any(|id| id == own_id) => Role::Voter,
            _ if membership.get_node(&own_id).is_some() => Role::Learner,
            _ => Role::Waiting,
        };
        if let Some(peers) = &self.peers {
            for (id, member) in membership.nodes().filter(|(id, _)| **id != own_id) {
                peers.set_address(*id, &member.peer_address);
            }
            if let Some(cluster) = cluster_id(membership) {
                peers.set_cluster_id(cluster);
            }
            if *peers.watch_removed().borrow() {
                role = Role::Removed;
            }
        }
        let applied = metrics.last_applied.map_or(0, |id| id.index);
        let committed = metrics.cluster_committed.map_or(0, |id| id.index).max(applied);
        self.progress.send_if_modified(|progress| {
            let before = *progress;
            progress.role = role;
            progress.applied = applied;
            progress.committed = committed;
            *progress != before
        });
        (metrics.state, metrics.current_term)
    }
}

pub(super) fn member_infos(membership: &Membership) -> Vec<MemberInfo> {
    let info = membership.nodes().map(|(id, member)| {
        let is_voter = membership.voter_ids().any(|voter| voter == *id);
        MemberInfo {
            id: *id,
            name: member.name.clone(),
            peer_address: member.peer_address.clone(),
            client_urls: member.client_urls.clone(),
            is_learner: !is_voter,
            is_voter,
        }
    });
    info.collect()
}

/// Promotes and demotes the lessor as leadership changes: only the leader expires leases. Also counts
/// leader changes.
pub(super) async fn track_leadership(node: Weak<Embedded>) {
    let Some(first) = node.upgrade() else { return };
    let mut metrics = first.raft.metrics();
    let mut removed = first.peers.as_ref().map(|peers| peers.watch_removed());
    drop(first);
    let mut leading = None;
    let mut last_leader = None;
    loop {
        let Some(this) = node.upgrade() else { return };
        metrics.borrow_and_update();
        let (state, term) = this.observe();
        let leader = this.leader();
        if std::mem::replace(&mut last_leader, leader) != leader && leader.is_some() {
            this.consensus_metrics.leader_changes.with([]).inc();
        }
        if removed.as_mut().is_some_and(|removed| *removed.borrow_and_update()) {
            this.lessor.demote();
            this.store.hub().end_all(&Error::MemberRemoved, None);
            return;
        }
        if state == ServerState::Leader && leading != Some(term) {
            if this.catch_up_as_leader().await.is_ok() {
                this.store.promote_lessor();
                leading = Some(term);
            }
        } else if state != ServerState::Leader && leading.take().is_some() {
            this.lessor.demote();
        }
        drop(this);
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { return },
            () = changed(&mut removed) => {}
        }
    }
}

async fn changed(removed: &mut Option<watch::Receiver<bool>>) {
    if let Some(removed) = removed
        && removed.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

/// Publishes this member's name and addresses, retrying until the membership matches them.
pub(super) async fn publish_member_attributes(node: Weak<Embedded>, change: MembershipChange) {
    let MembershipChange::Publish { id, ref name, ref peer_address, ref client_urls } = change else {
        return;
    };
    loop {
        let Some(this) = node.upgrade() else { return };
        if let Ok(known) = this.node(id) {
            let same_name = name.is_empty() || known.name == *name;
            if same_name && known.peer_address == *peer_address && known.client_urls == *client_urls {
                return;
            }
            if let Err(e) = this.request_change(change.clone()).await {
                tracing::debug!(error = %e, "failed to publish member attributes to the cluster");
            }
        }
        drop(this);
        tokio::time::sleep(PUBLISH_RETRY).await;
    }
}

/// Spawns the publish task and, if peers are configured, the peer server, leadership tracking and handover.
pub(super) fn spawn_tasks(node: &Arc<Embedded>, member: Member) {
    if let Some(peers) = node.peers.clone() {
        node.spawn(super::handover::Handover::new(node, peers.clone()).run());
        node.spawn(crate::peer::server::serve(peers, Arc::downgrade(node)));
        node.spawn(track_leadership(Arc::downgrade(node)));
    }
    let Member { name, peer_address, client_urls, .. } = member;
    let id = node.settings.node_id;
    node.spawn(publish_member_attributes(
        Arc::downgrade(node),
        MembershipChange::Publish { id, name, peer_address, client_urls },
    ));
}

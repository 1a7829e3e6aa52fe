//! Who is in the cluster, who leads it, and how far this member is.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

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
    peer::COMMAND_LEVEL,
    raft::{Member, Membership},
};

/// How long to wait before telling the cluster again what this member knows of itself.
const PUBLISH_RETRY: Duration = Duration::from_secs(1);

/// A member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberInfo {
    /// Its id.
    pub id: u64,
    /// What people call it; empty until it was there once.
    pub name: String,
    /// Where its peers dial it.
    pub peer_address: String,
    /// Where clients reach its etcd API.
    pub client_urls: Vec<String>,
    /// It receives everything and counts for nothing, until it is promoted.
    pub is_learner: bool,
    /// It votes.
    pub is_voter: bool,
}

/// What a member is at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// Nobody added it yet.
    #[default]
    Waiting,
    /// It catches up.
    Learner,
    /// It votes and follows.
    Voter,
    /// It leads.
    Leader,
    /// It was a member, and is not any more.
    Removed,
}

/// How far a member is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// What it is.
    pub role: Role,
    /// Index of the last log entry that it applied.
    pub applied: u64,
    /// Last index that it knows the leader to have committed.
    pub committed: u64,
    /// Bytes of a snapshot that have arrived; 0 when none is on its way.
    pub snapshot_bytes: u64,
    /// About how large that snapshot is.
    pub snapshot_bytes_total: u64,
}

impl Embedded {
    /// This member's id.
    #[must_use]
    pub fn member_id(&self) -> u64 {
        self.settings.node_id
    }

    /// The cluster's id: chosen when its first member was made, the same on every member.
    /// 0 while this member waits to be added.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        let metrics = self.metrics.borrow_watched();
        let known = metrics.membership_config.membership().nodes().map(|(_, member)| member.cluster).max();
        known.filter(|id| *id != 0).or_else(|| self.peers.as_ref().map(|peers| peers.cluster())).unwrap_or(0)
    }

    /// The member that leads, as far as this one knows.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.metrics.borrow_watched().current_leader
    }

    /// The raft term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.metrics.borrow_watched().current_term
    }

    /// Everybody in the cluster, by id, as far as this member knows.
    #[must_use]
    pub fn members(&self) -> Vec<MemberInfo> {
        member_infos(self.metrics.borrow_watched().membership_config.membership())
    }

    /// The same as of now, where [`Self::members`] may be an instant behind.
    pub(super) async fn effective_members(&self) -> Result<Vec<MemberInfo>, Error> {
        let infos =
            self.raft.with_raft_state(|state| member_infos(state.membership_state.effective().membership()));
        infos.await.map_err(fatal_error)
    }

    /// What commands every voter understands: the lowest level of them all. Commands of a
    /// higher level must not be proposed.
    #[must_use]
    pub fn command_level(&self) -> u64 {
        let Some(peers) = &self.peers else { return COMMAND_LEVEL };
        let metrics = self.metrics.borrow_watched();
        let voters = metrics.membership_config.membership().voter_ids();
        // Of one that was not heard of, nothing is known but that it is no older than this.
        voters.map(|id| peers.level(id).unwrap_or(1)).min().unwrap_or(1)
    }

    /// Whether no other member can have acknowledged a write that this one has not applied: it leads,
    /// has applied something of its own term, and knows nobody else. Another is made a voter only after
    /// the metrics, which are read here, have shown it as a learner.
    pub(super) fn is_sole_member(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let applied = metrics.last_applied.as_ref().map(|id| *id.leader_id);
        metrics.running_state.is_ok()
            && metrics.state == ServerState::Leader
            && applied == Some(metrics.current_term)
            && metrics.membership_config.membership().nodes().nth(1).is_none()
    }

    /// How far this member is, as it moves. Only what has peers reports anything.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Adds a member as a learner; any member may be asked. Without `id` one is chosen.
    ///
    /// # Errors
    /// [`Error::MemberExists`], [`Error::PeerUrlExists`], and those of consensus.
    pub async fn member_add(
        &self,
        id: Option<u64>,
        name: &str,
        peer_address: &str,
    ) -> Result<MemberInfo, Error> {
        let (name, peer_address) = (name.to_owned(), peer_address.to_owned());
        self.request_change(MembershipChange::Add { id: id.unwrap_or(0), name, peer_address }).await
    }

    /// Makes a learner a voter.
    ///
    /// # Errors
    /// [`Error::LearnerNotReady`] while it lags, [`Error::MemberNotFound`],
    /// [`Error::NotLearner`], and those of consensus.
    pub async fn member_promote(&self, id: u64) -> Result<(), Error> {
        self.request_change(MembershipChange::Promote(id)).await.map(drop)
    }

    /// Takes a member out of the cluster, for good: it cannot come back under this id.
    ///
    /// # Errors
    /// [`Error::NotEnoughStarted`] if those that remain could not decide anything,
    /// [`Error::MemberNotFound`], and those of consensus.
    pub async fn member_remove(&self, id: u64) -> Result<(), Error> {
        match self.request_change(MembershipChange::Remove(id)).await {
            // The leader removes itself by having another one do it, which may have been done
            // when this member asks again.
            Err(Error::MemberNotFound) if id == self.settings.node_id => Ok(()),
            other => other.map(drop),
        }
    }

    /// Says that a member is dialled at another address from now on.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`], [`Error::PeerUrlExists`], and those of consensus.
    pub async fn member_update(&self, id: u64, peer_address: &str) -> Result<(), Error> {
        self.request_change(MembershipChange::Update { id, peer_address: peer_address.to_owned() })
            .await
            .map(drop)
    }

    /// Has another member lead.
    ///
    /// # Errors
    /// [`Error::BadLeaderTransferee`] if it does not vote, [`Error::MemberNotFound`],
    /// [`Error::Timeout`] if it does not take over.
    pub async fn move_leader(&self, to: u64) -> Result<(), Error> {
        self.request_change(MembershipChange::MoveLeader(to)).await.map(drop)
    }

    /// Waits until this member is part of the cluster, somebody leads it, and this member
    /// has everything that was acknowledged by now.
    ///
    /// # Errors
    /// [`Error::Timeout`], [`Error::MemberRemoved`], [`Error::Closed`].
    pub async fn ready(&self, timeout: Duration) -> Result<(), Error> {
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

    /// Records what consensus says by now: addresses, the cluster's id, progress, and
    /// whether this member was removed.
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
            if let Some(cluster) = membership.nodes().map(|(_, member)| member.cluster).max()
                && cluster != 0
            {
                peers.set_cluster(cluster);
            }
            if *peers.removed().borrow() {
                role = Role::Removed;
            }
        }
        let applied = metrics.last_applied.map_or(0, |id| id.index);
        let committed = metrics.cluster_committed.map_or(0, |id| id.index).max(applied);
        self.progress.send_if_modified(|progress| {
            let before = *progress;
            (progress.role, progress.applied, progress.committed) = (role, applied, committed);
            *progress != before
        });
        (metrics.state, metrics.current_term)
    }
}

fn member_infos(membership: &Membership) -> Vec<MemberInfo> {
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

/// Follows who leads: the leader ends leases, and nobody else.
pub(super) async fn track_leadership(node: Weak<Embedded>) {
    let Some(first) = node.upgrade() else { return };
    let (mut metrics, mut removed) =
        (first.raft.metrics(), first.peers.as_ref().map(|peers| peers.removed()));
    drop(first);
    let mut leading = None;
    loop {
        let Some(this) = node.upgrade() else { return };
        metrics.borrow_and_update();
        let (state, term) = this.observe();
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

/// Tells the cluster what this member knows of itself, once, when it has to be told.
pub(super) async fn publish(node: Weak<Embedded>, change: MembershipChange) {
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
                tracing::debug!(error = %e, "the cluster does not know yet what this member is");
            }
        }
        drop(this);
        tokio::time::sleep(PUBLISH_RETRY).await;
    }
}

/// What a member that has peers does as long as it is open.
pub(super) fn spawn_tasks(node: &Arc<Embedded>, member: Member) {
    if let Some(peers) = node.peers.clone() {
        node.spawn(crate::peer::server::serve(peers, Arc::downgrade(node)));
        node.spawn(track_leadership(Arc::downgrade(node)));
    }
    let Member { name, peer_address, client_urls, .. } = member;
    let id = node.settings.node_id;
    node.spawn(publish(
        Arc::downgrade(node),
        MembershipChange::Publish { id, name, peer_address, client_urls },
    ));
}

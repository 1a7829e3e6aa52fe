//! Membership changes and leadership transfer, as executed on the leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use openraft::{
    ChangeMembers, Instant as _,
    async_runtime::watch::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};

use super::{
    Embedded, MemberInfo, TRANSFER_TIMEOUT,
    read::{LeaderError, fatal_error},
};
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_varint},
    command::{Command, Proposal},
    kv::Error,
    peer::wire,
    raft::{Member, TypeConfig, runtime},
};

/// Maximum number of entries a learner may lag behind and still be promoted.
const PROMOTE_LAG_MAX: u64 = 256;
/// A member counts as healthy if it acknowledged a heartbeat within this time.
const HEALTHY_WITHIN: Duration = Duration::from_secs(3);
/// Timeout for notifying a member of its removal.
const NOTIFY_REMOVED_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of leases per checkpoint entry.
const CHECKPOINT_LEASES: usize = 1_000;

/// A membership change or a leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    /// Adds a learner; id 0 lets the leader choose.
    Add { id: u64, name: String, peer_address: String },
    /// Promotes a learner to voter.
    Promote(u64),
    /// Removes a member.
    Remove(u64),
    /// Changes a member's peer address.
    Update { id: u64, peer_address: String },
    /// Transfers leadership to a member.
    MoveLeader(u64),
    /// Publishes a member's own name and addresses.
    Publish { id: u64, name: String, peer_address: String, client_urls: Vec<String> },
}

impl MembershipChange {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (tag, id) = match self {
            Self::Add { id, .. } => (0, id),
            Self::Promote(id) => (1, id),
            Self::Remove(id) => (2, id),
            Self::Update { id, .. } => (3, id),
            Self::MoveLeader(id) => (4, id),
            Self::Publish { id, .. } => (5, id),
        };
        out.push(tag);
        put_varint(out, *id);
        match self {
            Self::Promote(_) | Self::Remove(_) | Self::MoveLeader(_) => {}
            Self::Update { peer_address, .. } => put_bytes(out, peer_address.as_bytes()),
            Self::Add { name, peer_address, .. } => {
                put_bytes(out, name.as_bytes());
                put_bytes(out, peer_address.as_bytes());
            }
            Self::Publish { name, peer_address, client_urls, .. } => {
                put_bytes(out, name.as_bytes());
                put_bytes(out, peer_address.as_bytes());
                put_varint(out, client_urls.len() as u64);
                for url in client_urls {
                    put_bytes(out, url.as_bytes());
                }
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let tag = reader.u8()?;
        let id = reader.varint()?;
        let text = |reader: &mut Reader| -> Result<String, DecodeError> {
            Ok(String::from_utf8_lossy(&reader.bytes()?).into_owned())
        };
        Ok(match tag {
            0 => Self::Add { id, name: text(reader)?, peer_address: text(reader)? },
            1 => Self::Promote(id),
            2 => Self::Remove(id),
            3 => Self::Update { id, peer_address: text(reader)? },
            4 => Self::MoveLeader(id),
            5 => {
                let name = text(reader)?;
                let peer_address = text(reader)?;
                let count = reader.count()?;
                let client_urls = (0..count).map(|_| text(reader)).collect::<Result<_, _>>()?;
                Self::Publish { id, name, peer_address, client_urls }
            }
            _ => return Err(reader.error("unknown membership change type")),
        })
    }
}

type Changes = ChangeMembers<u64, Member>;

impl Embedded {
    /// Executes a change. Fails if this member is not the leader.
    pub(super) async fn change_membership(
        &self,
        change: &MembershipChange,
    ) -> Result<MemberInfo, LeaderError> {
        let _reconfiguring = self.reconfiguring.lock().await;
        let id = match change {
            MembershipChange::Add { id, name, peer_address } => {
                return self.add(*id, name, peer_address).await;
            }
            MembershipChange::Promote(id)
            | MembershipChange::Remove(id)
            | MembershipChange::MoveLeader(id) => *id,
            MembershipChange::Update { id, .. } | MembershipChange::Publish { id, .. } => *id,
        };
        let members = self.effective_members().await?;
        let found = members.iter().find(|member| member.id == id).ok_or(Error::MemberNotFound)?;
        match change {
            MembershipChange::Add { .. } => unreachable!("Add is handled above"),
            MembershipChange::Promote(_) => self.promote(found).await?,
            MembershipChange::Remove(_) => self.remove(found, &members).await?,
            MembershipChange::MoveLeader(_) if !found.is_voter => {
                return Err(Error::BadLeaderTransferee.into());
            }
            MembershipChange::MoveLeader(to) if *to == self.settings.node_id => {}
            MembershipChange::MoveLeader(to) => self.transfer_leadership(*to).await?,
            MembershipChange::Update { peer_address, .. } => {
                if members.iter().any(|member| member.id != id && member.peer_address == *peer_address) {
                    return Err(Error::PeerUrlExists.into());
                }
                let member = Member { peer_address: peer_address.clone(), ..self.effective_node(id).await? };
                self.set_node(id, member).await?;
            }
            MembershipChange::Publish { name, peer_address, client_urls, .. } => {
                let current = self.effective_node(id).await?;
                let member = Member {
                    // An empty name keeps the one the member was added with.
                    name: if name.is_empty() { current.name.clone() } else { name.clone() },
                    peer_address: peer_address.clone(),
                    client_urls: client_urls.clone(),
                    cluster: current.cluster,
                };
                if member != current {
                    self.set_node(id, member).await?;
                }
            }
        }
        let after = self.effective_members().await?;
        Ok(after.into_iter().find(|member| member.id == id).unwrap_or_else(|| found.clone()))
    }

    /// Looks up a member in the membership that Raft's metrics report.
    pub(super) fn node(&self, id: u64) -> Result<Member, Error> {
        let metrics = self.metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&id).cloned().ok_or(Error::MemberNotFound)
    }

    pub(super) async fn effective_node(&self, id: u64) -> Result<Member, Error> {
        let node = self.raft.with_raft_state(move |state| {
            state.membership_state.effective().membership().get_node(&id).cloned()
        });
        node.await.map_err(fatal_error)?.ok_or(Error::MemberNotFound)
    }

    pub(super) async fn set_node(&self, id: u64, member: Member) -> Result<(), LeaderError> {
        self.reconfigure(Changes::SetNodes(BTreeMap::from([(id, member)])), true).await
    }

    async fn reconfigure(&self, changes: Changes, retain: bool) -> Result<(), LeaderError> {
        self.raft.change_membership(changes, retain).await.map(drop).map_err(membership_error)
    }

    async fn add(&self, id: u64, name: &str, peer_address: &str) -> Result<MemberInfo, LeaderError> {
        let members = self.effective_members().await?;
        if members.iter().any(|member| !peer_address.is_empty() && member.peer_address == peer_address) {
            return Err(Error::PeerUrlExists.into());
        }
        let id = if id == 0 { fresh_id(peer_address, &members) } else { id };
        if members.iter().any(|member| member.id == id) {
            return Err(Error::MemberExists.into());
        }
        let member = Member {
            peer_address: peer_address.to_owned(),
            name: name.to_owned(),
            client_urls: Vec::new(),
            cluster: self.cluster_id(),
        };
        self.raft.add_learner(id, member, false).await.map_err(membership_error)?;
        Ok(MemberInfo {
            id,
            name: name.to_owned(),
            peer_address: peer_address.to_owned(),
            is_learner: true,
            ..MemberInfo::default()
        })
    }

    async fn promote(&self, member: &MemberInfo) -> Result<(), LeaderError> {
        if !member.is_learner {
            return Err(Error::NotLearner.into());
        }
        let in_sync = {
            let metrics = self.metrics.borrow_watched();
            let matched = metrics.replication.as_ref().and_then(|all| *all.get(&member.id)?);
            let last = metrics.last_log_index.unwrap_or(0);
            matched.is_some_and(|id| id.index + PROMOTE_LAG_MAX >= last)
        };
        if !in_sync || !self.healthy_members().contains(&member.id) {
            return Err(Error::LearnerNotReady.into());
        }
        self.reconfigure(Changes::AddVoterIds(BTreeSet::from([member.id])), true).await
    }

    async fn remove(&self, member: &MemberInfo, members: &[MemberInfo]) -> Result<(), LeaderError> {
        let id = member.id;
        if member.is_learner {
            self.reconfigure(Changes::RemoveNodes(BTreeSet::from([id])), false).await?;
            self.notify_removed(id);
            return Ok(());
        }
        let healthy = self.healthy_members();
        let rest: Vec<u64> = members.iter().filter(|m| m.is_voter && m.id != id).map(|m| m.id).collect();
        let healthy_count = rest.iter().filter(|id| healthy.contains(*id)).count();
        if rest.is_empty() || healthy_count < rest.len() / 2 + 1 {
            return Err(Error::NotEnoughStarted.into());
        }
        if id == self.settings.node_id {
            // Transfer leadership first; the retry makes the new leader remove this member.
            let to = self.best_transferee().ok_or(Error::NotEnoughStarted)?;
            self.transfer_leadership(to).await?;
            return Err(LeaderError::Retryable);
        }
        self.reconfigure(Changes::RemoveVoters(BTreeSet::from([id])), false).await?;
        self.notify_removed(id);
        Ok(())
    }

    /// Notifies a member of its removal. This is best effort, since the member can also detect it.
    fn notify_removed(&self, id: u64) {
        let Some(peers) = self.peers.clone() else { return };
        self.spawn(async move {
            if let Err(e) = peers.request(id, wire::REMOVED, Vec::new(), NOTIFY_REMOVED_TIMEOUT).await {
                tracing::debug!(member = id, error = %e, "failed to notify removed member");
            }
        });
    }

    /// The members that recently acknowledged a heartbeat, plus this one.
    pub(super) fn healthy_members(&self) -> BTreeSet<u64> {
        let metrics = self.metrics.borrow_watched();
        let heartbeats = metrics.heartbeat.iter().flatten();
        let heartbeats =
            heartbeats.filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < HEALTHY_WITHIN));
        heartbeats.map(|(id, _)| *id).chain([self.settings.node_id]).collect()
    }

    /// The best leadership transferee: the healthy voter whose log is most up to date.
    pub(super) fn best_transferee(&self) -> Option<u64> {
        let healthy = self.healthy_members();
        let metrics = self.metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?;
        let voters = metrics.membership_config.membership().voter_ids();
        let others = voters.filter(|id| *id != self.settings.node_id && healthy.contains(id));
        others.max_by_key(|id| matched.get(id).copied().flatten())
    }

    /// Makes `to` the leader. Leases keep their remaining time.
    pub(super) async fn transfer_leadership(&self, to: u64) -> Result<(), LeaderError> {
        for remaining in self.lessor.checkpoint(Duration::ZERO).chunks(CHECKPOINT_LEASES) {
            let command = Command::LeaseCheckpoint { remaining: remaining.to_vec() };
            self.raft.client_write(Proposal::new(command)).await?;
        }
        let mut metrics = self.raft.metrics();
        self.raft.trigger().transfer_leader(to).await.map_err(RaftError::<TypeConfig>::Fatal).map_err(
            |e| {
                tracing::warn!(error = %e, "failed to transfer leadership");
                Error::Closed
            },
        )?;
        let own_id = self.settings.node_id;
        let moved = metrics.wait_until(|metrics| metrics.current_leader.is_some_and(|id| id != own_id));
        match tokio::time::timeout(TRANSFER_TIMEOUT, moved).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::Closed.into()),
            Err(_) => Err(Error::Timeout.into()),
        }
    }
}

/// Generates an unused, non-zero member id.
fn fresh_id(peer_address: &str, members: &[MemberInfo]) -> u64 {
    loop {
        let mut hasher = DefaultHasher::new();
        (peer_address, runtime::random()).hash(&mut hasher);
        let id = hasher.finish();
        if id != 0 && members.iter().all(|member| member.id != id) {
            return id;
        }
    }
}

fn membership_error(e: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> LeaderError {
    match e {
        RaftError::APIError(ClientWriteError::ChangeMembershipError(e)) => match e {
            // Retry until the other change has completed.
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                LeaderError::Retryable
            }
            ChangeMembershipError::LearnerNotFound(_) => Error::MemberNotFound.into(),
            ChangeMembershipError::EmptyMembership(_) => Error::NotEnoughStarted.into(),
            other => Error::Io(other.to_string()).into(),
        },
        other => other.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn membership_changes_round_trip() {
        let name = "n".to_owned();
        let peer_address = "a:1".to_owned();
        for change in [
            MembershipChange::Add { id: 0, name: name.clone(), peer_address: peer_address.clone() },
            MembershipChange::Promote(1),
            MembershipChange::Remove(2),
            MembershipChange::Update { id: 3, peer_address: peer_address.clone() },
            MembershipChange::MoveLeader(4),
            MembershipChange::Publish {
                id: 5,
                name,
                peer_address,
                client_urls: vec!["u".into(), "v".into()],
            },
        ] {
            let mut out = Vec::new();
            change.encode(&mut out);
            let mut reader = Reader::new("change", out.into());
            assert_eq!(MembershipChange::decode(&mut reader).unwrap(), change);
            reader.expect_end().unwrap();
        }
    }
}

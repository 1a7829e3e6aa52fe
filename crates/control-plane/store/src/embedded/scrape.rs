//! Collects a member's metrics. Only local state is read, so a scrape works without a quorum.

use std::sync::{Arc, Weak, atomic::Ordering};

use coracle_metrics::{Component, Exposition, MetricSet as _, Registration, Registry, Source};
use futures::future::BoxFuture;
use openraft::{Instant as _, ServerState, async_runtime::watch::WatchReceiver};

use super::{Embedded, LEADER_WAIT};
use crate::metrics::{MemberMetrics, member_label};

impl Embedded {
    /// Adds this member's metrics to the `etcd` component of `registry`.
    pub fn register_metrics(self: &Arc<Self>, registry: &Registry) -> Registration {
        registry.register(Component::Etcd, StoreSource(Arc::downgrade(self)))
    }

    /// Whether this member is in contact with a leader that a majority of the voters supports.
    pub(crate) fn has_quorum(&self) -> bool {
        let is_leader_usable = self.leader() != Some(self.unusable_leader.load(Ordering::Relaxed));
        self.leads_quorum() || (self.follows_leader() && is_leader_usable)
    }

    /// Whether this member is the leader, and a majority has recently acknowledged that.
    pub(super) fn leads_quorum(&self) -> bool {
        let raft = self.metrics.borrow_watched();
        let is_sole_voter = || raft.membership_config.membership().voter_ids().eq([self.member_id()]);
        let is_acknowledged = raft.last_quorum_acked.as_ref().is_some_and(|at| at.elapsed() < LEADER_WAIT);
        raft.state == ServerState::Leader && (is_acknowledged || is_sole_voter())
    }

    /// Whether this member has recently heard from a leader. [`Self::leader`] cannot show that, because it
    /// names the last leader until another is elected.
    fn follows_leader(&self) -> bool {
        self.metrics
            .borrow_watched()
            .last_leader_contact
            .as_ref()
            .is_some_and(|at| at.elapsed() < LEADER_WAIT)
    }

    fn member_metrics(&self) -> MemberMetrics {
        let metrics = MemberMetrics::for_scrape();
        metrics.id.with([&member_label(self.member_id())]).set(1);

        let leads = self.leads_quorum();
        let follows = self.follows_leader();
        metrics.is_leader.with([]).set(leads);
        metrics.has_leader.with([]).set(leads || follows);
        metrics.quorum_available.with([]).set(self.has_quorum());

        let members = self.members();
        let voters = members.iter().filter(|member| member.is_voter).count();
        metrics.members.with(["voter"]).set(voters);
        metrics.members.with(["learner"]).set(members.len() - voters);
        let is_learner = members.iter().any(|member| member.id == self.member_id() && member.is_learner);
        metrics.is_learner.with([]).set(is_learner);

        let meta = self.store.meta();
        let applied = meta.applied.map_or(0, |id| id.index);
        let committed = self.metrics.borrow_watched().local_committed.map_or(0, |id| id.index);
        metrics.applied.with([]).add(applied);
        metrics.committed.with([]).add(committed.max(applied));
        metrics.revision.with([]).set(meta.revision);
        metrics.compact_revision.with([]).set(meta.compact_revision);

        metrics.db_bytes.with([]).set(self.db_bytes());
        metrics.db_bytes_in_use.with([]).set(self.db_bytes_in_use());
        if self.settings.quota_bytes > 0 {
            metrics.quota_bytes.with([]).set(self.settings.quota_bytes);
        }
        metrics
    }
}

/// Does not keep the store open.
struct StoreSource(Weak<Embedded>);

impl Source for StoreSource {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(node) = self.0.upgrade() else { return };
            exposition.add(&node.member_metrics());
            // A gauge has no series until it is first used.
            node.consensus_metrics.proposals_pending.with([]);
            exposition.add(&node.consensus_metrics);
            if !node.settings.ephemeral {
                exposition.add(node.disk_health.metrics());
            }
            if let Some(peers) = &node.peers {
                let members: Vec<_> = node.members().iter().map(|member| member_label(member.id)).collect();
                peers.metrics().retain(&members);
                exposition.add(peers.metrics());
            }
            if let Some(grpc) = node.grpc_metrics.get() {
                exposition.add(grpc);
            }
        })
    }
}

//! Transfers leadership away from a leader that can send heartbeats but cannot serve writes.
//!
//! Raft replaces only a silent leader. One whose disk is full or hung, whose peer port is blocked, or whose link is
//! too slow to renew its lease would lead forever. Followers therefore probe the leader, and the leader polls them for
//! the result.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use openraft::{Instant as _, async_runtime::watch::WatchReceiver};

use super::{
    Embedded, LEADER_WAIT,
    health::{MemberStatus, query_status},
};
use crate::{disk_health::DiskHealth, peer::pool::Peers, state_machine::RaftHandle};

/// The pause between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive failed probes after which a follower reports that it is cut off. One could be a busy leader.
const PROBE_FAILURES_MAX: u32 = 2;

/// The task that probes the leader or, on the leader, decides whether to hand over.
pub(super) struct Handover {
    own_id: u64,
    raft: RaftHandle,
    peers: Peers,
    disk_health: DiskHealth,
    unreachable_leader: Arc<AtomicU64>,
    unusable_leader: Arc<AtomicU64>,
}

impl Handover {
    pub(super) fn new(node: &Embedded, peers: Peers) -> Self {
        Self {
            own_id: node.member_id(),
            raft: node.raft.clone(),
            peers,
            disk_health: node.disk_health.clone(),
            unreachable_leader: node.unreachable_leader.clone(),
            unusable_leader: node.unusable_leader.clone(),
        }
    }

    pub(super) async fn run(self) {
        let mut probed = None;
        let mut failures = 0_u32;
        let mut logged_term = None;
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let leader = self.raft.metrics().borrow_watched().current_leader;
            if std::mem::replace(&mut probed, leader) != leader {
                failures = 0;
            }
            let mut lacks_quorum = false;
            match leader {
                Some(id) if id == self.own_id => self.hand_over_if_unfit(&mut logged_term).await,
                Some(id) => match query_status(&self.peers, id).await {
                    Some(status) => (failures, lacks_quorum) = (0, status.lacks_quorum),
                    None => failures = failures.saturating_add(1),
                },
                None => failures = 0,
            }
            let unreachable = leader.filter(|_| failures >= PROBE_FAILURES_MAX);
            self.unreachable_leader.store(unreachable.unwrap_or(0), Ordering::Relaxed);
            let unusable = unreachable.or(leader.filter(|_| lacks_quorum));
            self.unusable_leader.store(unusable.unwrap_or(0), Ordering::Relaxed);
        }
    }

    /// Logs once per term: a member that cannot persist the next term appears to lead until its disk recovers.
    async fn hand_over_if_unfit(&self, logged_term: &mut Option<u64>) {
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        let voters: Vec<u64> = membership.membership().voter_ids().collect();
        let others = voters.into_iter().filter(|id| *id != self.own_id);
        let followers =
            join_all(others.map(|id| async move { (id, query_status(&self.peers, id).await) })).await;

        // If a partition or a pause has just ended, the next heartbeat renews the lease.
        if self.is_unacknowledged() {
            tokio::time::sleep(PROBE_INTERVAL).await;
        }

        let has_disk_error = self.disk_health.problem().is_some();
        let Some((to, reason)) = choose_successor(has_disk_error, self.is_unacknowledged(), &followers)
        else {
            return;
        };
        let term = self.raft.metrics().borrow_watched().current_term;
        if logged_term.replace(term) != Some(term) {
            tracing::warn!(to = format_args!("{to:x}"), reason, "transferring datastore leadership");
        }
        // Lease checkpoints are skipped, since this member may be unable to write them.
        if let Err(error) = self.raft.trigger().transfer_leader(to).await {
            tracing::debug!(%error, "failed to transfer leadership");
        }
    }

    /// Whether a majority has acknowledged this leader, but not within [`LEADER_WAIT`].
    fn is_unacknowledged(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_quorum_acked.as_ref().is_some_and(|at| at.elapsed() >= LEADER_WAIT)
    }
}

/// Returns the voter that should lead instead, and the reason. `followers` are all other voters, with `None`
/// for those that are unreachable.
fn choose_successor(
    has_disk_error: bool,
    is_unacknowledged: bool,
    followers: &[(u64, Option<MemberStatus>)],
) -> Option<(u64, &'static str)> {
    let reachable = || followers.iter().filter_map(|(id, status)| Some((*id, status.as_ref()?)));
    let cut_off = reachable().filter(|(_, status)| status.is_cut_off).count();
    let served = 1 + reachable().count() - cut_off;
    let reason = if has_disk_error {
        "this server cannot write to its disk"
    } else if cut_off > 0 && served * 2 <= followers.len() + 1 {
        "the other servers cannot connect to this server's peer port"
    } else if is_unacknowledged && served * 2 > followers.len() + 1 {
        "the other servers' heartbeat responses reach this server too late"
    } else {
        return None;
    };
    let candidates = reachable().filter(|(_, status)| status.disk_error.is_none());
    candidates.max_by_key(|(_, status)| status.applied).map(|(id, _)| (id, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hands_over_only_if_another_voter_can_do_better() {
        let healthy = |applied| MemberStatus { applied, ..MemberStatus::default() };
        let cut_off = |applied| Some(MemberStatus { is_cut_off: true, ..healthy(applied) });
        let full = || Some(MemberStatus { disk_error: Some("full".into()), ..healthy(9) });
        for (has_disk_error, [second, third], expected) in [
            (false, [Some(healthy(5)), None], None),
            (true, [Some(healthy(5)), Some(healthy(4))], Some(2)),
            (true, [full(), Some(healthy(4))], Some(3)),
            (true, [full(), full()], None),
            (true, [None, None], None),
            (false, [cut_off(5), Some(healthy(5))], None),
            (false, [cut_off(4), cut_off(5)], Some(3)),
            (false, [cut_off(5), None], Some(2)),
        ] {
            let followers = [(2, second), (3, third)];
            let chosen = choose_successor(has_disk_error, false, &followers).map(|(id, _)| id);
            assert_eq!(chosen, expected, "{has_disk_error} {followers:?}");
        }
    }

    #[test]
    fn unacknowledged_leader_hands_over_only_within_a_majority() {
        for (reachable, expected) in [(0, false), (1, false), (2, true), (4, true)] {
            let followers: Vec<_> =
                (1..=4).map(|id| (id, (id <= reachable).then(MemberStatus::default))).collect();
            assert_eq!(
                choose_successor(false, true, &followers).is_some(),
                expected,
                "{reachable} reachable"
            );
        }
    }
}

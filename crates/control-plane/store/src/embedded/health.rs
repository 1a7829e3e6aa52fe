//! The health of the members, which any member can query without a quorum.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};

use super::{Embedded, MemberInfo, call::DONE};
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_varint},
    peer::{pool::Peers, wire},
};

/// How long a member may take to accept a connection and report its status before it counts as unreachable.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A member's health, as seen from this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHealth {
    /// The member.
    pub member: MemberInfo,
    /// Whether it responded.
    pub is_reachable: bool,
    /// How many log entries it has applied fewer than the most advanced member. `None` if it is unreachable.
    pub lag: Option<u64>,
    /// Why it cannot do its work although it is reachable.
    pub problem: Option<String>,
}

/// What a member reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MemberStatus {
    /// The index of its last applied entry.
    pub(super) applied: u64,
    /// Whether it cannot connect to the leader.
    pub(super) is_cut_off: bool,
    /// Why it cannot write to its disk.
    pub(super) disk_error: Option<String>,
    /// Whether it considers itself the leader, but a majority has stopped responding to it.
    pub(super) lacks_quorum: bool,
}

impl Embedded {
    /// Queries all members concurrently, waiting up to two seconds for those that do not respond.
    pub fn member_health(&self) -> BoxFuture<'_, Vec<MemberHealth>> {
        Box::pin(self.member_health_inner())
    }

    async fn member_health_inner(&self) -> Vec<MemberHealth> {
        let members = self.members();
        let alarms = self.alarms();
        let statuses = join_all(members.iter().map(|member| self.status_of(member.id))).await;
        let newest = statuses.iter().flatten().map(|status| status.applied).max().unwrap_or(0);
        let health = members.into_iter().zip(statuses).map(|(member, status)| {
            let is_reachable = status.is_some();
            let lag = status.as_ref().map(|status| newest - status.applied);
            let MemberStatus { is_cut_off, disk_error, .. } = status.unwrap_or_default();
            let alarm = alarms.iter().find(|alarm| alarm.member == member.id);
            let problem = (disk_error.map(|error| format!("cannot write to disk: {error}")))
                .or_else(|| is_cut_off.then(|| "cannot connect to the leader".to_owned()))
                .or_else(|| alarm.map(|alarm| format!("{:?} alarm is active", alarm.kind)));
            MemberHealth { member, is_reachable, lag, problem }
        });
        health.collect()
    }

    async fn status_of(&self, member: u64) -> Option<MemberStatus> {
        match &self.peers {
            Some(peers) if member != self.member_id() => query_status(peers, member).await,
            _ => Some(self.own_status()),
        }
    }

    pub(super) fn own_status(&self) -> MemberStatus {
        MemberStatus {
            applied: self.store.applied_index(),
            // A failure to reach the previous leader is no reason for the new one to hand over.
            is_cut_off: self.leader() == Some(self.unreachable_leader.load(Ordering::Relaxed)),
            disk_error: self.disk_health.problem(),
            lacks_quorum: self.leader() == Some(self.member_id()) && !self.leads_quorum(),
        }
    }
}

/// Requests another member's status; `None` if it is unreachable.
pub(super) async fn query_status(peers: &Peers, member: u64) -> Option<MemberStatus> {
    let request = peers.request(member, wire::STATUS, Bytes::new(), STATUS_TIMEOUT);
    let response = tokio::time::timeout(STATUS_TIMEOUT, request).await.ok()?.ok()?;
    MemberStatus::decode(response).ok()
}

impl MemberStatus {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.applied);
        out.push(u8::from(self.is_cut_off));
        put_bytes(&mut out, self.disk_error.as_deref().unwrap_or_default().as_bytes());
        out.push(u8::from(self.lacks_quorum));
        out
    }

    /// Decodes a response, ignoring fields that later versions append.
    fn decode(response: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("member status", response);
        reader.expect_format(DONE)?;
        let applied = reader.varint()?;
        let is_cut_off = reader.bool()?;
        let error = reader.bytes()?;
        let disk_error = (!error.is_empty()).then(|| String::from_utf8_lossy(&error).into_owned());
        let lacks_quorum = reader.bool()?;
        Ok(Self { applied, is_cut_off, disk_error, lacks_quorum })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_a_status_with_fields_of_later_versions() {
        let disk_error = Some("e".to_owned());
        let status = MemberStatus { applied: 5, is_cut_off: true, disk_error, lacks_quorum: true };
        let mut later = vec![DONE];
        later.extend(status.encode());
        later.push(7);
        assert_eq!(MemberStatus::decode(later.into()).unwrap(), status);
    }
}

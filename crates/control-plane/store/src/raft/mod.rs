//! Consensus: openraft behind wrapper types. The rest of the crate sees [`Proposal`]s
//! go in and [`Reply`]s come out; no openraft type leaves the crate.
//!
//! [`log`] is the log storage, [`wal`] its file, and [`codec`] encodes votes, entries and membership. Entries
//! are applied to [`crate::state_machine`], and [`crate::peer`] is the transport.

pub(crate) mod codec;
mod discarded;
pub(crate) mod log;
mod replay;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) use replay::corrupt_log;
pub(crate) mod runtime;
mod wal;
#[cfg(test)]
mod wal_tests;
mod writer;

use openraft::type_config::alias::*;

use crate::command::{Proposal, Reply};

/// A member's attributes in the Raft membership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Member {
    /// Where its peers reach it; empty while it is the only one.
    pub(crate) peer_address: String,
    /// Its human-readable name.
    pub(crate) name: String,
    /// Where clients reach its etcd API.
    pub(crate) client_urls: Vec<String>,
    /// The cluster id, the same for every member. 0 until it is assigned.
    pub(crate) cluster: u64,
}

openraft::declare_raft_types!(
    /// The types that openraft works with. Terms have at most one leader, as in the Raft
    /// paper, so that an entry is known by term and index.
    pub(crate) TypeConfig:
        D = Proposal,
        R = Reply,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = runtime::Runtime,
);

pub(crate) type LogId = LogIdOf<TypeConfig>;
pub(crate) type Vote = VoteOf<TypeConfig>;
pub(crate) type Entry = EntryOf<TypeConfig>;
pub(crate) type Payload = EntryPayloadOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = StoredMembershipOf<TypeConfig>;

/// The ID of the cluster that a membership describes; `None` if it is empty.
pub(crate) fn cluster_id(membership: &Membership) -> Option<u64> {
    membership.nodes().map(|(_, member)| member.cluster).max().filter(|id| *id != 0)
}

//! Consensus: openraft behind types of our own. The rest of the crate sees [`Proposal`]s
//! go in and [`Reply`]s come out; no openraft type leaves the crate.
//!
//! The log is [`log`], its file is [`wal`], and the bytes of votes, entries and membership are
//! [`codec`]. What the log is applied to is [`crate::state_machine`], and peers are spoken to in
//! [`crate::peer`].

pub(crate) mod codec;
pub(crate) mod legacy;
pub(crate) mod log;
mod replay;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) use replay::damaged_log;
pub(crate) mod runtime;
mod wal;
#[cfg(test)]
mod wal_tests;
mod writer;

use openraft::type_config::alias::*;

use crate::command::{Proposal, Reply};

/// A master, as membership knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Member {
    /// Where its peers reach it; empty while it is the only one.
    pub(crate) peer_address: String,
    /// What people call it.
    pub(crate) name: String,
    /// Where clients reach its etcd API.
    pub(crate) client_urls: Vec<String>,
    /// Id of the cluster, the same for every member. 0 in what format 1 of the data
    /// directory knew, which is given an id when it is opened.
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

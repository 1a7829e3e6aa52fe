//! Multi-server support: joining, member identity and peer connections.
//!
//! A new server sends a [`token`] and its peer address to a running server, and receives a member ID and the
//! cluster's [`Keys`](coracle_pki::Keys) ([`admission`], [`join`]). It saves its [`record`] and never has to
//! join again. It starts as a Raft learner and is promoted once it has caught up ([`member`]).

mod admission;
mod fabric;
mod join;
mod member;
mod membership;
mod peers;
mod record;
mod token;

pub use admission::{MembershipApi, PATH};
pub use join::JoinTarget;
pub use membership::{PeerAddress, Peering};
pub use token::JoinToken;

pub(crate) use fabric::claim_address as claim_fabric_ip;
pub(crate) use join::connect;
pub(crate) use member::wait_until_voter;
pub(crate) use membership::Membership;
pub(crate) use record::MemberRecord;
pub(crate) use token::SERVERS_GROUP;

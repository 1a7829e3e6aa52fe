//! Several masters: how one joins, who it is from then on, and how it reaches the others.
//!
//! A master is admitted by one that serves: it shows a [`token`], tells where its peers reach
//! it, and gets a member id and the cluster's [`Keys`](coracle_pki::Keys) ([`admission`],
//! [`join`]). From then on it is known by its [`record`], and needs nobody's leave again. In
//! the store it is a learner first, and votes once it has caught up ([`member`]).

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

pub(crate) use fabric::claim as claim_fabric_ip;
pub(crate) use join::connect;
pub(crate) use member::wait_until_voter;
pub(crate) use membership::Membership;
pub(crate) use record::MemberRecord;
pub(crate) use token::MASTERS_GROUP;

//! Multi-server support: joining, member identity and peer connections.
//!
//! A new server sends a join token and its peer address to a running server, and receives a member ID and the
//! cluster's [`Keys`](coracle_pki::Keys) (`api`, `join`). It saves its `record` and never has to
//! join again. It starts as a Raft learner and is promoted once it has caught up (`promotion`). A server
//! that loses its store joins again as a new member (`recovery`), through the servers that `tracker` recorded.

mod address;
mod api;
mod identity;
mod join;
mod peers;
mod promotion;
pub(crate) mod quorum;
mod record;
pub(crate) mod recovery;
mod tracker;

pub use api::{MembershipApi, PATH};
pub use identity::{PeerAddress, Peering};
pub use join::JoinTarget;
pub use recovery::{Recovery, StoreCorrupted, is_store_lost};

pub(crate) use address::{PREFIX as FABRIC_CLAIMS_PREFIX, claim_address as claim_fabric_ip};
pub(crate) use identity::MemberIdentity;
pub(crate) use promotion::wait_until_voter;
pub use record::MemberRecord;
pub(crate) use tracker::{MemberTracker, clean_up_if_sole_member};

//! Upgrades of servers and agents: a signed release is downloaded, run on trial, and kept only if it reports
//! ready.
//!
//! The installed binary is never overwritten. Releases are stored in `releases/` in the data directory, and
//! the installed binary launches the current one.
//!
//! | module | what it does |
//! |---|---|
//! | `follower` | in a running server or agent: executes upgrade orders and reports status |
//! | `launcher` | before either starts: selects the binary, and supervises a trial run |
//! | `staging` | stages a release or a rollback as the next trial |
//! | `transfer` | pushes releases to the cluster's registry and pulls them from it |
//! | `release` | signature, digests and versions |
//! | `backup` | backs up the data that a release will migrate |
//! | `state`, `wire` | the formats of the state file and of the API annotations |

mod backup;
mod follower;
mod launcher;
pub(crate) mod release;
pub(crate) mod staging;
pub(crate) mod state;
pub(crate) mod transfer;
pub(crate) mod wire;

pub(crate) use follower::{watch_node_upgrades, watch_server_upgrades};
pub(crate) use launcher::{Launch, launch};

//! Upgrades of masters and agents: a signed release is downloaded, run on trial, and kept only if it reports
//! ready.
//!
//! The installed binary is never overwritten. Releases are stored in `releases/` in the data directory, and
//! the installed binary launches the current one.
//!
//! | module | what it does |
//! |---|---|
//! | `follower` | in a running master or agent: carries out orders, and reports |
//! | `launcher` | before either starts: chooses the program, and supervises one that is on trial |
//! | `staging` | makes a release, or the way back, the next trial |
//! | `transfer` | releases into and out of the cluster's registry |
//! | `release` | signature, digests and versions |
//! | `backup` | the copy of data that a release is going to convert |
//! | `state`, `wire` | what is in the file, and in the API's annotations |

mod backup;
mod follower;
mod launcher;
pub(crate) mod release;
pub(crate) mod staging;
pub(crate) mod state;
pub(crate) mod transfer;
pub(crate) mod wire;

pub(crate) use follower::{watch_master_upgrades, watch_node_upgrades};
pub(crate) use launcher::{Launch, launch};

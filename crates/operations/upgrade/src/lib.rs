//! Upgrades of servers and agents: a signed release is downloaded, run on trial, and kept only if it reports
//! ready.
//!
//! The installed binary is never overwritten. Releases are stored in `releases/` in the data directory, and
//! the installed binary launches the current one.
//!
//! | module | what it does |
//! |---|---|
//! | `reconciler` | in a running server or agent: executes upgrade orders and reports status |
//! | `pods` | checks that a node's pods are ready again under a new binary |
//! | `reporter` | exchanges orders and reports through the machine's MachineUpgrade |
//! | [`local`] | upgrades one machine without a cluster |
//! | `launcher` | before either starts: selects the binary, and supervises a trial run |
//! | `staging` | stages a release or a rollback as the next trial |
//! | `transfer` | pushes releases to the cluster's registry and pulls them from it |
//! | `release` | signature and digests |
//! | `backup` | backs up the data that a release will migrate |
//! | `disk` | checks for free space, and recognizes a full or read-only disk |
//! | `state` | the state file |
//! | `watchdog` | tells systemd that the launcher or the agent is alive |
//!
//! The orders come from `coracle-upgrade-controller`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod backup;
mod disk;
mod launcher;
pub mod local;
mod pods;
mod reconciler;
mod release;
mod reporter;
mod staging;
mod state;
mod transfer;
mod watchdog;

pub use launcher::{Launch, launch};
pub use reconciler::{NodeHealth, PodLister, QuorumCheck, watch_node_upgrades, watch_server_upgrades};
pub use release::BuildVariant;
pub use staging::Target;
pub use state::{Program, is_on_trial};
pub use transfer::{REPOSITORY, publish};
pub use watchdog::Watchdog;

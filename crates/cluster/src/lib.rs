//! Runs a complete cluster in one process: servers, agents and fake nodes.
//!
//! [`Cluster`] implements `coracle up`, the k3s and kube-apiserver replacements, and the end-to-end test fixture.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod auto_deploy;
mod cluster;
mod config;
mod loopback;
mod nodes;

pub use auto_deploy::AutoDeployer;
pub use cluster::Cluster;
pub use config::ClusterConfig;
pub use loopback::{LoopbackBlock, ReserveError};

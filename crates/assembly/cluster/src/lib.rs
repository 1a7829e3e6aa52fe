//! Runs a complete cluster in one process: servers, agents and fake nodes.
//!
//! [`Cluster`] implements `coracle up`, the k3s and kube-apiserver replacements, and the end-to-end test fixture.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod auto_deploy;
mod cluster;
mod component_pods;
mod config;
mod host_proxy;
mod kwok;
mod loopback;
mod node_name;
mod node_spec;
mod nodes;
mod port_mapping;
mod simulated_ingress;
mod simulated_services;
mod standard_class;

pub use auto_deploy::AutoDeployer;
pub use cluster::Cluster;
pub use config::{ClusterConfig, KindCompat};
pub use loopback::{LoopbackBlock, ReserveError};
pub use node_spec::NodeSpec;
pub use port_mapping::PortMapping;

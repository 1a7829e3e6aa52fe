//! Assembles a node from the kubelet, container runtime, network, proxy and gateway.
//!
//! [`Agent`] runs a node with API clients that its caller provides. [`standalone`] adds the connections and
//! certificate renewal that a node needs when its servers run in other processes.
//!
//! Architecture invariant: this crate does not depend on the API server or the store.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod agent;
mod connectivity;
mod keyvalue;
mod node_routes;
mod remote_compile;
mod runtime;
pub mod standalone;
mod tunnel_port;
mod used_services;

pub use agent::{Agent, AgentClients, AgentConfig, open_image_pulls};
pub use connectivity::{Connectivity, check_heartbeat};

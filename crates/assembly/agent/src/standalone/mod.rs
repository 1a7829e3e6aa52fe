//! Node components that run in a separate process from their servers.

mod agent;
mod ca_rotation;
mod machine;
mod runtime;
mod storage;

pub use agent::{StandaloneAgent, StandaloneAgentConfig};
pub use machine::{LanAddress, node_name};
pub use runtime::{StandaloneRuntimeConfig, start_runtime};

//! Node components that run in a separate process from their servers.

mod agent;
mod runtime;

pub use agent::{StandaloneAgent, StandaloneAgentConfig};
pub use runtime::{StandaloneRuntimeConfig, start_runtime};

//! Assembles a control-plane node from the store, API server, controllers and scheduler.
//!
//! [`Server::start`] shows the startup order. The other modules configure those components and connect the
//! console, image registry and [`membership`] API to the API server.
//!
//! Architecture invariant: no module depends on `server`, and nothing here parses command-line flags.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod address_ranges;
mod api_host;
mod apiserver;
mod apps;
pub mod backup;
mod client_metrics;
mod config;
mod console;
pub mod controllers;
mod crash_loop;
mod datastore;
mod duplicate_nodes;
pub mod etcd;
pub mod membership;
mod node_leases;
mod node_routes;
mod overrides;
mod progress;
mod registry;
mod remote_compile;
mod runs;
mod security;
mod server;
mod server_discovery;
mod status;
mod store;
pub mod test_controls;

pub use config::{RegistryConfig, ServerConfig};
pub use console::ConsoleConfig;
pub use coracle_apiserver::simulated;
pub use coracle_keyvalue_server::KEY_VALUE_QUOTA_BYTES;
pub use datastore::Datastore;
pub use overrides::Overrides;
pub use progress::Progress;
pub use security::parse_authentication;
pub use server::Server;

use coracle_metrics::{Definition, MetricSet as _};

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] = &[status::UplinkMetrics::DEFINITIONS];

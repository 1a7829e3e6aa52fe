//! A container runtime for WebAssembly that speaks the Container Runtime Interface: what
//! containerd is to Linux containers, for modules and components.
//!
//! A [`Service`] serves, on one unix socket, `runtime.v1.RuntimeService` and
//! `ImageService` to a kubelet, and `coracle.network.v1.NodeNetwork` to the proxy that programs
//! the node's network. It learns about pods only from CRI fields and from annotations:
//! `io.kubernetes.container.ports`, which real kubelets send as well, and a few that it can do without.
//!
//! # How it fits together
//!
//! - `service` is the CRI gRPC layer; `node` implements its operations; `record` persists their state.
//! - `node::runner` hosts the runs that servers start through `coracle.runs.v1.Runs`.
//! - `image` resolves a container's module, arguments and environment; pulling is in `coracle-images`,
//!   reached through `service::images`.
//! - `isolation` selects where containers run: in this process, or in workers.
//! - `telemetry` connects containers to `coracle-telemetry`.
//!
//! The rest of the runtime is in these crates, each of which builds on those below it:
//!
//! | Crate | Responsibility |
//! |---|---|
//! | `coracle-worker` | Runs each namespace's pods in a confined child process |
//! | `coracle-containers` | Creates and starts containers; serves exec, attach and port forwarding |
//! | `coracle-wasi` | Runs guests and implements their host functions |
//! | `coracle-engine` | Compiles modules and loads their code |
//!
//! # Invariants
//!
//! - The only processes that the runtime starts are compilers and workers. The node trusts neither.
//! - Guests never run on the threads that serve CRI.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod child;
mod error;
mod image;
mod isolation;
mod node;
mod record;
mod server;
mod service;
mod telemetry;

pub use child::run_if_child;
pub use isolation::{ConfinementError, Isolation, WorkerConfig};
pub use record::StateError;
pub use server::{Config, Error, Service};

/// The metrics that a [`Service`] reports.
pub const METRICS: &[&[coracle_metrics::Definition]] = {
    use coracle_metrics::MetricSet as _;
    &[coracle_wasi::account::AccountMetrics::DEFINITIONS, coracle_engine::metrics::ModuleMetrics::DEFINITIONS]
};

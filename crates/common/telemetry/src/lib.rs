//! OpenTelemetry traces and logs, exported over OTLP.
//!
//! Each node runs one [`Service`], and passes its [`Telemetry`] handle to the gateway and the runtime. They get a
//! [`Tracer`] or a [`Logger`] for each resource: the gateway, or one container. Decision 42 describes the design.
//!
//! | layer | modules |
//! |---|---|
//! | the node's handle and export task | `service` |
//! | the current span of a guest | `instance` |
//! | creating spans and log records | `tracer`, `logger`, `propagation` |
//! | passing them from a worker process to the node | `relay` |
//! | reading containers' output from their log files | `log_files` |
//! | batching and sending | `pipeline`, `queue`, `transport` |
//! | `OTEL_*` variables | `config` |
//!
//! # Invariants
//!
//! - Nothing is global, because one process can run several nodes.
//! - Without an endpoint there are no tracers or loggers, so requests do no work.
//! - Recording never waits for the collector. A record that does not fit into its queue is dropped and counted.
//! - Only the node sets resource attributes. Guests choose nothing but their `service.name`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod config;
mod instance;
mod log_files;
mod logger;
mod pipeline;
mod propagation;
mod queue;
mod relay;
mod service;
#[cfg(test)]
mod tests;
mod tracer;
mod transport;

use coracle_metrics::{Definition, MetricSet as _};

pub use config::{Config, ConfigError};
pub use instance::{InstanceTracer, Scope};
pub use logger::{LogRecord, Logger, SEVERITIES};
pub use relay::{Relay, RelaySettings};
pub use service::{ContainerIdentity, ContainerTelemetry, Service, Telemetry};
pub use tracer::{Span, Tracer};
pub use transport::Dialer;

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] = &[queue::QueueMetrics::DEFINITIONS];

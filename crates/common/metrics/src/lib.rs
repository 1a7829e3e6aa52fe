//! Prometheus metrics for all components, on top of `prometheus-client`.
//!
//! A component declares its metrics with [`metrics!`], which also records the definitions that the metrics
//! reference is generated from. It adds them to the [`Registry`] of its server or node, which serves `/metrics`.
//! Values that are cheaper to compute on scrape come from a [`Source`].
//!
//! No metric is global, because one process can run a server and several nodes.
//!
//! ```text
//! use coracle_metrics::{Exposition, buckets, metrics};
//!
//! metrics! {
//!     /// Metrics of an example server.
//!     struct RequestMetrics {
//!         /// Number of completed requests.
//!         requests: Counter("example_requests_total", ["verb"]),
//!         /// Request latency in seconds.
//!         latency: Histogram("example_request_duration_seconds", [], &buckets::DEFAULT),
//!     }
//! }
//!
//! let metrics = RequestMetrics::default();
//! metrics.requests.with(["GET"]).inc();
//! metrics.latency.with([]).observe(0.02);
//! let page = Exposition::of(&metrics).encode();
//! ```

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod buckets;
mod definition;
mod exposition;
mod family;
mod instruments;
mod process;
mod registry;

pub use definition::{Definition, Kind, MetricSet};
pub use exposition::{CONTENT_TYPE, Exposition};
pub use family::{Family, OVERFLOW_LABEL, SERIES_MAX};
pub use instruments::{Counter, Gauge, GaugeGuard, Histogram, Instrument, Value};
pub use registry::{Component, Registration, Registry, Source, UnknownComponent};

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] = &[process::ProcessMetrics::DEFINITIONS];

#[cfg(test)]
mod tests;

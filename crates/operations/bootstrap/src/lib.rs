//! How a machine obtains cluster credentials and keeps them valid.
//!
//! A new node uses a join [`token`] to verify the cluster CA ([`discovery`]) and requests its [`credentials`]
//! through TLS bootstrapping. [`renewal`] replaces certificates before they expire, and [`ca_rotation`] when
//! the cluster's CA changes.
//!
//! Architecture invariant: this crate is an API client. It does not depend on the API server or the store.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod address_ranges;
pub mod ca_rotation;
pub mod certificates;
pub mod credentials;
pub mod discovery;
pub mod expired_certs;
pub mod expiry;
pub mod kubeconfig;
pub mod kubelet_metrics;
pub mod live_credentials;
pub mod registry;
pub mod renewal;
mod repair;
pub mod server_list;
pub mod token;

use coracle_metrics::{Definition, MetricSet as _};

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] = &[
    expiry::CertificateMetrics::DEFINITIONS,
    kubelet_metrics::LifetimeMetrics::DEFINITIONS,
    kubelet_metrics::RenewalMetrics::DEFINITIONS,
];

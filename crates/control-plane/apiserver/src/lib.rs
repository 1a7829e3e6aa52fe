//! The API server, through which all access to the store goes.
//!
//! Modules are named as in `k8s.io/apiserver`. Each depends only on those below it:
//!
//! | module | contents |
//! |---|---|
//! | `server` | the listener, request filters, health, default objects |
//! | `endpoints` | negotiation, Tables, watch frames, HTTP responses; discovery, OpenAPI, reviews, logs |
//! | `aggregator` | API groups proxied to extension servers |
//! | `loopback` | the server's requests to itself |
//! | `registry` | create, get, list, watch, update, patch and delete |
//! | `admission` | mutating and validating plugins |
//! | `authentication` | client certificates, bearer tokens, impersonation |
//! | `audit` | audit policy and log |
//! | `authorization` | RBAC, the Node authorizer, a webhook |
//! | `outbound` | calls to webhooks, extension servers and kubelets |
//! | `resources` | the resource index and version conversion |
//! | `storage` | objects as bytes, in the store and in the watch cache |
//! | [`faults`], `clock` | fault injection and an adjustable clock for tests |
//! | [`simulated`] | Services whose webhooks and APIServices are skipped, because their pods are simulated |
//! | `metrics` | request metrics |
//! | [`request`] | request parsing |
//!
//! In-process callers enter at [`Handle::router`] with a `UserInfo` request extension and
//! skip TLS and authentication, never authorization. Identity is never read from a header.
//!
//! Wire behavior matches kube-apiserver; recorded exchanges with a real one are the reference.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod admission;
mod aggregator;
mod audit;
mod authentication;
mod authorization;
mod clock;
mod endpoints;
pub mod faults;
mod loopback;
mod metrics;
mod outbound;
mod registry;
pub mod request;
mod resources;
mod server;
pub mod simulated;
mod storage;
#[cfg(test)]
mod testing;

pub use server::{Config, Error, Extension, Handle, Service, config, servers};
pub use storage::key::namespace_key_prefix;

/// The metrics that this crate defines.
pub const METRICS: &[&[coracle_metrics::Definition]] = {
    use coracle_metrics::MetricSet as _;
    &[
        metrics::RequestMetrics::DEFINITIONS,
        metrics::FilterMetrics::DEFINITIONS,
        admission::AdmissionMetrics::DEFINITIONS,
        aggregator::AggregationMetrics::DEFINITIONS,
        server::FlowMetrics::DEFINITIONS,
        server::HealthMetrics::DEFINITIONS,
        storage::StoreRequestMetrics::DEFINITIONS,
        storage::UsageMetrics::DEFINITIONS,
    ]
};

/// The datastore prefix of applications' key-value data, which is followed by the namespace and a slash.
pub const KEY_VALUE_DATA_PREFIX: &str = "/coracle/keyvalue/data/";
/// Like [`KEY_VALUE_DATA_PREFIX`], for the size of that data.
pub const KEY_VALUE_USAGE_PREFIX: &str = "/coracle/keyvalue/usage/";

/// The prefix of the store's keys for the objects of a resource.
#[must_use]
pub fn key_prefix(group: &str, plural: &str) -> String {
    storage::key::prefix(group, plural)
}

//! The API client library that all components use; Coracle's counterpart of client-go.
//!
//! - [`connect`]: a `kube::Client` over the API router of the same process or over TLS;
//! - [`Api`]: typed requests;
//! - [`ApiServers`]: which API servers there are, and which is in use;
//! - [`informer`]: one shared, watched store per kind and process;
//! - [`driver`]: the loop that every controller runs in: watch, de-duplicate, plan, apply;
//! - [`events`]: a recorder of Kubernetes Events that never blocks its caller;
//! - [`leader`]: leader election on Leases;
//! - [`node_lease`]: the heartbeats of nodes;
//! - [`manifest`]: reading and applying manifest files;
//! - [`controls`]: the client for an ephemeral cluster's test controls.
//!
//! Architecture invariant: nothing here knows the API server's or the store's code. All of it
//! also works against any other Kubernetes API server.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod api_servers;
pub mod connect;
mod connections;
pub mod controls;
pub mod driver;
pub mod events;
mod failover;
pub mod informer;
pub mod leader;
pub mod manifest;
mod metrics;
pub mod node_lease;

use std::error::Error;

use coracle_metrics::{Definition, MetricSet as _};
use futures::future::BoxFuture;

pub use api::Api;
pub use api_servers::ApiServers;
pub use connect::{
    ClientOptions, in_process, read_kubeconfig, remote, remote_impersonating, remote_with_tls, user_agent,
};
pub use informer::{
    Delta, Informer, Informers, Object, ObjectKey, Selection, Selections, Subscription, await_condition,
    watch_objects,
};
pub use metrics::{ClientMetrics, register_build_info};

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] = &[
    metrics::BuildInfo::DEFINITIONS,
    metrics::RequestMetrics::DEFINITIONS,
    leader::ElectionMetrics::DEFINITIONS,
    driver::metrics::QueueMetrics::DEFINITIONS,
    driver::metrics::ControllerMetrics::DEFINITIONS,
];

/// Formats an error and its causes on one line, omitting hints and the API client's wrapper errors.
#[must_use]
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    let mut causes: Vec<String> = Vec::new();
    for cause in coracle_hint::causes(error) {
        if let Some(request @ (kube::Error::Api(_) | kube::Error::Service(_))) = cause.downcast_ref() {
            causes.push(api_message(request));
            break;
        }
        // Some libraries' errors print their source themselves.
        let message = cause.to_string();
        if !causes.last().is_some_and(|outer| outer.ends_with(&message)) {
            causes.push(message);
        }
    }
    causes.join(": ")
}

/// The API server's status message, or a description of the transport error.
#[must_use]
pub fn api_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        // Its own message is only "ServiceError: client error (Connect)".
        kube::Error::Service(_) => {
            format!(
                "no response from the API server: {}",
                coracle_hint::causes(error).last().unwrap_or(error)
            )
        }
        other => other.to_string(),
    }
}

/// Sends a request and discards the body of the response. The future is boxed so that long-lived callers, such
/// as each node's lease loop, stay small between requests.
///
/// # Errors
/// If there is no response, or its status is an error.
pub fn send(client: &kube::Client, request: http::Request<Vec<u8>>) -> BoxFuture<'_, kube::Result<()>> {
    Box::pin(async move { client.request_text(request).await.map(drop) })
}

#[cfg(test)]
mod tests {
    #[test]
    fn connection_error_reports_root_cause() {
        let rejected = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let error = kube::Error::Service(Box::new(kube::Error::Service(Box::new(rejected))));
        assert_eq!(super::api_message(&error), "no response from the API server: connection refused");
    }

    #[test]
    fn an_error_names_each_cause_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("{0}")]
        struct Context(&'static str, #[source] Box<dyn std::error::Error + Send + Sync>);

        let timed_out = || Box::new(std::io::Error::from(std::io::ErrorKind::TimedOut));
        let request = Box::new(kube::Error::Service(timed_out()));
        for (error, expected) in [
            (Context("hello", request), "hello: no response from the API server: timed out"),
            (Context("a.wasm", timed_out()), "a.wasm: timed out"),
            (Context("a: timed out", timed_out()), "a: timed out"),
        ] {
            assert_eq!(super::error_chain(&error), expected);
        }
    }
}

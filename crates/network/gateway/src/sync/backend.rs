//! What the API server reports about one Service port. Endpoints are a pure function of that and the kubelet's pods.

use std::collections::BTreeMap;

use coracle_routing::gateway::table::ServicePort;
use coracle_routing::local::{LocalPods, Selector};
use coracle_routing::services::Service;
use coracle_routing::services::activation::Activation;
use serde::{Deserialize, Serialize};

use crate::upstream::Endpoints;

/// Backends by [`key`].
pub(super) type Backends = BTreeMap<String, Backend>;

/// The cluster state behind an upstream.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Backend {
    /// `None` if the Service does not exist, or the upstream is a host.
    pub(super) service: Option<Service>,
    /// Set on an autonomous node, where `service` then has no local endpoints.
    pub(super) selector: Option<Selector>,
    pub(super) prefers_local: bool,
    pub(super) is_isolated: bool,
    pub(super) activation: Option<Activation>,
}

impl Backend {
    pub(super) fn into_endpoints(
        self,
        port: &ServicePort,
        pods: Option<&LocalPods>,
        node: &str,
    ) -> Endpoints {
        if port.namespace.is_empty() {
            return Endpoints::from_host(&port.name, port.port, self.is_isolated);
        }
        let Some(mut service) = self.service else { return Endpoints::default() };
        if let Some((selector, pods)) = self.selector.zip(pods) {
            selector.add_endpoints(&mut service, pods, node);
        }
        if self.activation.as_ref().is_some_and(|activation| activation.is_paused) {
            // A terminating pod could be killed in the middle of a request that can wait for the next pod.
            for port in &mut service.ports {
                port.endpoints.retain(|endpoint| endpoint.ready);
            }
        }
        if self.prefers_local {
            service.prefer_local(node);
        }
        let mut endpoints = Endpoints::from_service(&service, port.port, node, self.is_isolated);
        endpoints.activation = self.activation;
        endpoints
    }
}

pub(super) fn key(port: &ServicePort) -> String {
    format!("{}/{}:{}", port.namespace, port.name, port.port)
}

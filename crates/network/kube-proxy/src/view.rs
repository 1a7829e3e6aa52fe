//! The node's view of the cluster. The proxy starts with the view in its checkpoint, and replaces it whenever the
//! informers have a newer one. Routes are a pure function of the view and the kubelet's pods.

use std::collections::BTreeMap;
use std::net::IpAddr;

use coracle_routing::local::{LocalPods, PolicyInputs, Selector};
use coracle_routing::networkpolicy::Rules;
use coracle_routing::services::Routing;
use coracle_util::sealed;
use serde::{Deserialize, Serialize};

use crate::health::plan::HealthCheck;

/// The format that this version writes. A checkpoint in another format is ignored.
const FORMAT: u32 = 1;

/// Everything that the proxy takes from the API server.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct View {
    pub(crate) routing: Routing,
    /// `None` until NetworkPolicies have synced.
    pub(crate) rules: Option<Rules>,
    /// The node's address, once it has one.
    pub(crate) address: Option<IpAddr>,
    pub(crate) health_checks: BTreeMap<u16, HealthCheck>,
    /// Set on an autonomous node.
    pub(crate) local: Option<LocalInputs>,
}

/// What an autonomous node needs to route to its own pods.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LocalInputs {
    /// In the order of the routing's Services. Those with a selector have no local endpoints there.
    pub(crate) selectors: Vec<Option<Selector>>,
    pub(crate) policies: Option<PolicyInputs>,
}

/// The content of the checkpoint file, a sealed JSON object.
#[derive(Serialize, Deserialize)]
struct Saved<V> {
    format: u32,
    view: V,
}

impl View {
    /// Combines the view with the kubelet's pods; `None` unless the node is autonomous.
    pub(crate) fn with_local_pods(&self, pods: &LocalPods, node: &str) -> Option<Self> {
        let local = self.local.as_ref()?;
        let mut routing = self.routing.clone();
        let mut health_checks = self.health_checks.clone();
        for (service, selector) in routing.services.iter_mut().zip(&local.selectors) {
            let Some(selector) = selector else { continue };
            let ready = selector.add_endpoints(service, pods, node);
            let mut checks = health_checks.values_mut();
            if let Some(check) =
                checks.find(|check| check.namespace == service.namespace && check.service == service.name)
            {
                check.local_endpoints = ready;
            }
        }
        routing.prefer_local(node);
        routing.enforce_namespace_shares();
        let rules =
            local.policies.as_ref().map(|policies| policies.rules(pods, node)).or_else(|| self.rules.clone());
        Some(Self { routing, rules, address: self.address, health_checks, local: None })
    }

    /// Encodes a checkpoint. A view without policies has none: it would leave all pods unisolated after a restart.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        self.rules.as_ref()?;
        let json = serde_json::to_vec(&Saved { format: FORMAT, view: self });
        let json = json.inspect_err(|error| tracing::warn!(%error, "failed to encode routing checkpoint"));
        Some(sealed::seal(&json.ok()?))
    }

    /// `None` if the file is corrupt or has another format.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let saved: Saved<Self> = serde_json::from_slice(sealed::verify(bytes).ok()?).ok()?;
        (saved.format == FORMAT).then_some(saved.view)
    }
}

#[cfg(test)]
mod tests {
    use coracle_routing::services::NodeRouting;

    use super::*;

    #[test]
    fn round_trips_and_detects_corruption() {
        assert_eq!(View::default().encode(), None);
        let mut view = View { rules: Some(Rules::default()), ..View::default() };
        view.routing.nodes.push(NodeRouting {
            name: "near".to_owned(),
            pod_cidrs: vec!["10.1.0.0/24".parse().unwrap()],
            tunnel_address: String::new(),
            uid_prefix: String::new(),
            is_device: false,
        });
        let text = String::from_utf8(view.encode().unwrap()).unwrap();
        assert_eq!(View::decode(text.as_bytes()), Some(view));
        assert_eq!(View::decode(text.replace("near", "rear").as_bytes()), None);
    }
}

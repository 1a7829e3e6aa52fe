//! Evaluates NetworkPolicies against the current addresses of local pods. Saved rules would deny a pod that started
//! offline, or give it the access of the previous user of its address.

use std::collections::HashSet;
use std::sync::Arc;

use coracle_objects::object;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use super::pods::LocalPods;
use crate::networkpolicy::{self, Pod, Rules};

/// The objects from which one node's rules are computed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PolicyInputs {
    #[serde(with = "coracle_json::vec")]
    policies: Vec<NetworkPolicy>,
    #[serde(with = "coracle_json::vec")]
    namespaces: Vec<Namespace>,
    pods: Vec<Pod>,
}

impl PolicyInputs {
    /// Retains only the pods of `node` and the peers in its `rules`, so that unrelated pods cause no disk writes.
    #[must_use]
    pub fn new(
        policies: &[Arc<NetworkPolicy>],
        namespaces: &[Arc<Namespace>],
        pods: &[&Pod],
        node: &str,
        rules: &Rules,
    ) -> Self {
        let peers: HashSet<_> = rules.peers.iter().flat_map(|peers| &peers.addresses).collect();
        let pods = pods.iter().copied();
        let pods = pods
            .filter(|pod| pod.node == node || pod.addresses.iter().any(|address| peers.contains(address)));
        let used: HashSet<_> = pods.clone().map(|pod| pod.namespace.as_str()).collect();
        Self {
            policies: policies
                .iter()
                .map(|policy| NetworkPolicy {
                    metadata: reduced(&policy.metadata),
                    spec: policy.spec.clone(),
                })
                .collect(),
            namespaces: namespaces
                .iter()
                .filter(|namespace| used.contains(object::name(&namespace.metadata)))
                .map(|namespace| Namespace { metadata: reduced(&namespace.metadata), ..Namespace::default() })
                .collect(),
            pods: pods.cloned().collect(),
        }
    }

    /// The rules of `node`, whose kubelet overrides what the API server reported.
    #[must_use]
    pub fn rules(&self, local: &LocalPods, node: &str) -> Rules {
        let in_use: HashSet<_> = local.values().filter_map(|pod| pod.address).collect();
        let reported = self.pods.iter().filter(|pod| pod.node != node || !local.contains_key(&pod.uid));
        let mut pods: Vec<Pod> = reported.cloned().collect();
        for pod in &mut pods {
            pod.addresses.retain(|address| !in_use.contains(address));
        }
        pods.extend(
            local
                .values()
                .map(|pod| Pod { addresses: Vec::from_iter(pod.address), ..Pod::from(&*pod.object) }),
        );
        networkpolicy::rules(&self.policies, &self.namespaces, &Vec::from_iter(&pods), node)
    }
}

fn reduced(meta: &ObjectMeta) -> ObjectMeta {
    let name = meta.name.clone();
    let namespace = meta.namespace.clone();
    let labels = meta.labels.clone();
    ObjectMeta { name, namespace, labels, ..ObjectMeta::default() }
}

//! Decides which endpoints of a Service a device needs, so that their number does not grow with the fleet.
//!
//! An autonomous node derives the local endpoints of a Service with a selector from its own pods, and uses remote ones
//! only if it has none that are ready.

use std::cmp::Reverse;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use coracle_objects::object;
use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

/// One EndpointSlice stands in for all of a Service's while it has this many ready endpoints: half of a full one.
const SAMPLE_READY_MIN: usize = 50;
/// How many slices stand in for a Service that has no such slice.
const SAMPLE_SLICES_MAX: usize = 3;

/// The slices that a node follows instead of all of a large Service's.
pub(super) struct Sample {
    pub(super) names: Vec<String>,
    /// With fewer ready endpoints in them, the node chooses again.
    ready_min: usize,
}

impl Sample {
    /// Chooses among all `slices` of a Service, unless `node` needs all. Nodes choose differently, which spreads their
    /// load.
    pub(super) fn choose(service: &Service, slices: &[Arc<EndpointSlice>], node: &str) -> Option<Self> {
        let mut ranked: Vec<(&str, usize)> =
            slices.iter().map(|slice| (object::name(&slice.metadata), ready_count(service, slice))).collect();
        ranked.retain(|(_, ready)| *ready > 0);
        ranked.sort_by_key(|&(name, ready)| {
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((node, name));
            Reverse((ready.min(SAMPLE_READY_MIN), hash))
        });
        let &(best, ready) = ranked.first()?;
        if ready >= SAMPLE_READY_MIN {
            return Some(Self { names: vec![best.to_owned()], ready_min: SAMPLE_READY_MIN });
        }
        if ranked.len() <= SAMPLE_SLICES_MAX {
            return None;
        }

        ranked.truncate(SAMPLE_SLICES_MAX);
        let total: usize = ranked.iter().map(|(_, ready)| ready).sum();
        let names = ranked.into_iter().map(|(name, _)| name.to_owned()).collect();
        Some(Self { names, ready_min: total.div_ceil(2) })
    }

    /// Whether the chosen ones among `slices` still have enough ready endpoints.
    pub(super) fn is_sufficient(&self, service: &Service, slices: &[Arc<EndpointSlice>]) -> bool {
        let chosen = slices
            .iter()
            .filter(|slice| self.names.iter().any(|name| name.as_str() == object::name(&slice.metadata)));
        chosen.map(|slice| ready_count(service, slice)).sum::<usize>() >= self.ready_min
    }
}

/// Whether the kubelet supplies the local endpoints of `service`, and a client needs only one endpoint.
pub(super) fn is_load_balanced(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.selector.as_ref().is_some_and(|selector| !selector.is_empty())
            && spec.cluster_ip.as_deref().is_some_and(|address| !matches!(address, "" | "None"))
    })
}

/// Whether the traffic policies of `service` rule out remote endpoints for all clients.
pub(super) fn has_local_policy(service: &Service) -> bool {
    let is_local = |policy: &Option<String>| policy.as_deref() == Some("Local");
    let is_exposed = |spec: &ServiceSpec| {
        matches!(spec.type_.as_deref(), Some("NodePort" | "LoadBalancer"))
            || spec.external_ips.as_ref().is_some_and(|addresses| !addresses.is_empty())
    };
    service.spec.as_ref().is_some_and(|spec| {
        is_local(&spec.internal_traffic_policy)
            && (is_local(&spec.external_traffic_policy) || !is_exposed(spec))
    })
}

/// The number of ready endpoints in `slice` that serve every port of `service`.
fn ready_count(service: &Service, slice: &EndpointSlice) -> usize {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_ref()).map(Vec::len);
    if slice.address_type != "IPv4" || slice.ports.as_ref().map(Vec::len) != ports {
        return 0;
    }
    let is_ready = |endpoint: &&Endpoint| {
        endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
    };
    slice.endpoints.iter().flatten().filter(is_ready).count()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::{Value, json};

    use super::*;

    fn service(spec: &Value) -> Service {
        serde_json::from_value(json!({"spec": spec})).unwrap()
    }

    fn slice(name: &str, ready: usize, ports: usize) -> Arc<EndpointSlice> {
        let endpoint = |index: usize| json!({"addresses": [], "conditions": {"ready": index < ready}});
        let endpoints: Vec<Value> = (0..100).map(endpoint).collect();
        let ports = vec![json!({}); ports];
        let slice = json!({"metadata": {"name": name}, "addressType": "IPv4", "ports": ports, "endpoints": endpoints});
        Arc::new(serde_json::from_value(slice).unwrap())
    }

    #[test]
    fn headless_and_manual_services_need_all_endpoints() {
        for (spec, expected) in [
            (json!({"clusterIP": "10.47.0.7", "selector": {"a": "b"}}), true),
            (json!({"clusterIP": "None", "selector": {"a": "b"}}), false),
            (json!({"clusterIP": "10.47.0.7"}), false),
        ] {
            assert_eq!(is_load_balanced(&service(&spec)), expected, "{spec}");
        }
    }

    #[test]
    fn a_local_policy_must_cover_all_clients() {
        for (kind, internal, external, expected) in [
            ("ClusterIP", "Local", "", true),
            ("ClusterIP", "Cluster", "", false),
            ("NodePort", "Local", "Cluster", false),
            ("NodePort", "Cluster", "Local", false),
            ("NodePort", "Local", "Local", true),
        ] {
            let spec =
                json!({"type": kind, "internalTrafficPolicy": internal, "externalTrafficPolicy": external});
            assert_eq!(has_local_policy(&service(&spec)), expected, "{spec}");
        }
    }

    #[test]
    fn nodes_spread_over_the_slices_that_can_serve_them() {
        let service = service(&json!({"ports": [{"port": 80}, {"port": 81}]}));
        let slices =
            [slice("unready", 49, 2), slice("one-port", 100, 1), slice("a", 50, 2), slice("b", 100, 2)];
        let choose = |node: u32| Sample::choose(&service, &slices, &node.to_string()).unwrap().names.concat();
        let chosen: BTreeSet<String> = (0..64).map(choose).collect();
        assert_eq!(Vec::from_iter(chosen), ["a", "b"]);
        assert!(Sample::choose(&service, &slices[..2], "node").is_none());
    }

    #[test]
    fn a_few_slices_stand_in_until_half_of_their_endpoints_are_gone() {
        let service = service(&json!({"ports": [{"port": 80}]}));
        let slices = [slice("a", 10, 1), slice("b", 40, 1), slice("c", 20, 1), slice("d", 30, 1)];
        let sample = Sample::choose(&service, &slices, "node").unwrap();
        assert_eq!(sample.names, ["b", "d", "c"]);
        assert!(sample.is_sufficient(&service, &slices[2..]));
        assert!(!sample.is_sufficient(&service, &slices[..2]));
    }
}

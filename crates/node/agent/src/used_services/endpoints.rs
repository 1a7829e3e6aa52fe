//! Decides which endpoints of a Service a device needs, so that their number does not grow with the fleet.
//!
//! An autonomous node derives the local endpoints of a Service with a selector from its own pods, and uses remote ones
//! only if it has none that are ready.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use coracle_objects::object;
use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

/// One EndpointSlice stands in for all of a Service's while it has this many ready endpoints: half of a full one.
const SAMPLE_READY_MIN: usize = 50;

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

/// The name of the one slice that `node` needs of a large Service. Nodes choose differently, which spreads their load.
pub(super) fn sample<'a>(service: &Service, slices: &'a [Arc<EndpointSlice>], node: &str) -> Option<&'a str> {
    let ports = service.spec.as_ref()?.ports.as_ref()?.len();
    let is_ready = |endpoint: &&Endpoint| {
        endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
    };
    let sufficient = slices.iter().filter(|slice| {
        slice.address_type == "IPv4"
            && slice.ports.as_ref().is_some_and(|served| served.len() == ports)
            && slice.endpoints.iter().flatten().filter(is_ready).count() >= SAMPLE_READY_MIN
    });
    let names = sufficient.map(|slice| object::name(&slice.metadata));
    names.max_by_key(|name| BuildHasherDefault::<DefaultHasher>::default().hash_one((node, *name)))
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
        let chosen: BTreeSet<_> =
            (0..64).map(|node: u32| sample(&service, &slices, &node.to_string())).collect();
        assert_eq!(chosen, BTreeSet::from([Some("a"), Some("b")]));
        assert_eq!(sample(&service, &slices[..2], "node"), None);
    }
}

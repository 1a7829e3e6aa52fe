//! `default/kubernetes`: how pods reach the API.
//!
//! The Service has the first address of the service range. Its endpoints are the servers' fabric addresses,
//! since pods cannot reach the host network. An annotation on the slice lists the corresponding host
//! addresses, in the same order.

use serde_json::{Value, json};

use super::RequiredObject;
use crate::registry::{ServiceRanges, ip_family};
use crate::server::bootstrap::ServerLeases;

/// Port of the API inside the cluster's network, whatever the ports on the hosts are.
const FABRIC_PORT: u16 = 6443;
/// The annotation with which the proxy maps the servers' fabric addresses to host addresses.
const HOST_ADDRESS: &str = "network.coracle.dev/host-address";

/// The Service.
pub(super) fn service(ranges: ServiceRanges) -> RequiredObject {
    let first = ranges.first_address();
    let service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": "kubernetes",
            "namespace": "default",
            "labels": { "component": "apiserver", "provider": "kubernetes" },
        },
        "spec": {
            "type": "ClusterIP",
            "clusterIP": first,
            "clusterIPs": [first],
            "ipFamilies": [ip_family(first)],
            "ipFamilyPolicy": "SingleStack",
            "sessionAffinity": "None",
            "ports": [{ "name": "https", "protocol": "TCP", "port": 443, "targetPort": FABRIC_PORT }],
        },
    });
    RequiredObject::create_only("", "services", service)
}

/// Endpoints and EndpointSlice.
pub(super) fn endpoints(servers: &ServerLeases) -> [RequiredObject; 2] {
    let ports = json!([{ "name": "https", "protocol": "TCP", "port": FABRIC_PORT }]);
    let addresses: Vec<Value> = servers.keys().map(|ip| json!({ "ip": ip })).collect();
    let endpoints = json!({
        "apiVersion": "v1",
        "kind": "Endpoints",
        "metadata": {
            "name": "kubernetes",
            "namespace": "default",
            "labels": { "endpointslice.kubernetes.io/skip-mirror": "true" },
        },
        "subsets": [{ "addresses": addresses, "ports": ports }],
    });
    let hosts: Vec<String> = servers.values().map(ToString::to_string).collect();
    let ready: Vec<Value> =
        servers.keys().map(|ip| json!({ "addresses": [ip], "conditions": { "ready": true } })).collect();
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": "kubernetes",
            "namespace": "default",
            "labels": { "kubernetes.io/service-name": "kubernetes" },
            "annotations": { HOST_ADDRESS: hosts.join(",") },
        },
        "addressType": "IPv4",
        "endpoints": ready,
        "ports": ports,
    });
    [
        RequiredObject {
            reconcile: reconcile_endpoints,
            ..RequiredObject::create_only("", "endpoints", endpoints)
        },
        RequiredObject {
            reconcile: reconcile_slice,
            ..RequiredObject::create_only("discovery.k8s.io", "endpointslices", slice)
        },
    ]
}

fn reconcile_endpoints(stored: &Value, desired: &Value) -> Option<Value> {
    reconcile_fields(stored, desired, &["subsets"])
}

fn reconcile_slice(stored: &Value, desired: &Value) -> Option<Value> {
    reconcile_fields(stored, desired, &["endpoints", "ports"])
}

/// Overwrites `fields` and merges in the desired labels and annotations, keeping users' own. `None` if
/// nothing changes.
fn reconcile_fields(stored: &Value, desired: &Value, fields: &[&str]) -> Option<Value> {
    let mut updated = stored.clone();
    for field in fields {
        updated[*field] = desired[*field].clone();
    }
    for field in ["labels", "annotations"] {
        for (name, value) in desired["metadata"][field].as_object().into_iter().flatten() {
            updated["metadata"][field][name] = value.clone();
        }
    }
    (updated != *stored).then_some(updated)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(all: &[(&str, &str)]) -> ServerLeases {
        all.iter().map(|(ip, host)| (ip.parse().unwrap(), host.parse().unwrap())).collect()
    }

    #[test]
    fn endpoints_track_servers_idempotently() {
        let one = servers(&[("10.127.255.1", "127.0.0.1:1")]);
        let two = servers(&[("10.127.255.1", "127.0.0.1:1"), ("10.127.255.2", "127.0.0.1:2")]);
        for (before, after) in endpoints(&one).iter().zip(&endpoints(&two)) {
            assert_eq!((before.reconcile)(&before.value, &before.value), None);
            assert_eq!((before.reconcile)(&before.value, &after.value).as_ref(), Some(&after.value));
            assert_eq!((before.reconcile)(&after.value, &before.value).as_ref(), Some(&before.value));
        }
        let [_, slice] = endpoints(&two);
        assert_eq!(slice.value["metadata"]["annotations"][HOST_ADDRESS], "127.0.0.1:1,127.0.0.1:2");
    }

    #[test]
    fn updates_changed_port() {
        let [_, before] = endpoints(&servers(&[("10.127.255.1", "127.0.0.1:1")]));
        let [_, after] = endpoints(&servers(&[("10.127.255.1", "127.0.0.1:2")]));
        assert_eq!((before.reconcile)(&before.value, &after.value), Some(after.value));
    }

    #[test]
    fn repairs_drift_and_preserves_user_additions() {
        for desired in endpoints(&servers(&[("10.127.255.1", "127.0.0.1:1")])) {
            let mut stored = desired.value.clone();
            stored["metadata"]["labels"] = json!({ "theirs": "1" });
            for ports in ["/subsets/0/ports/0/port", "/ports/0/port"] {
                if let Some(port) = stored.pointer_mut(ports) {
                    *port = 1.into();
                }
            }
            let mut expected = desired.value.clone();
            expected["metadata"]["labels"]["theirs"] = "1".into();
            assert_eq!((desired.reconcile)(&stored, &desired.value), Some(expected));
        }
    }
}

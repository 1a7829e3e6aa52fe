//! `kube-system/kube-dns`: the cluster DNS Service.
//!
//! It has no endpoints: each node serves DNS on its address (`coracle-pod-network`), unless users add endpoints or
//! a selector. It looks like kubeadm's, so that NetworkPolicies, monitoring and people find it. Like an
//! add-on, it is created only at startup, so users can replace it.

use coracle_objects::cluster_defaults::name_server_ip;
use ipnet::Ipv4Net;
use serde_json::json;

use super::RequiredObject;

/// The Service; `None` if the range is too small for its address.
pub(super) fn service(service_cidr: Ipv4Net) -> Option<RequiredObject> {
    let address = name_server_ip(service_cidr);
    let service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": "kube-dns",
            "namespace": "kube-system",
            "labels": {
                "k8s-app": "kube-dns",
                "kubernetes.io/cluster-service": "true",
                "kubernetes.io/name": "CoreDNS",
            },
        },
        "spec": {
            "type": "ClusterIP",
            "clusterIP": address,
            "clusterIPs": [address],
            "ports": [
                { "name": "dns", "protocol": "UDP", "port": 53, "targetPort": 53 },
                { "name": "dns-tcp", "protocol": "TCP", "port": 53, "targetPort": 53 },
            ],
        },
    });
    let has_address = service_cidr.contains(&address) && address != service_cidr.broadcast();
    has_address.then(|| RequiredObject::create_only("", "services", service))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_service_uses_tenth_address() {
        let address =
            |range: &str| service(range.parse().unwrap()).map(|one| one.value["spec"]["clusterIP"].clone());
        assert_eq!(address("10.0.0.0/16"), Some("10.0.0.10".into()));
        assert_eq!(address("10.96.0.0/12"), Some("10.96.0.10".into()));
        assert_eq!(address("10.0.0.0/29"), None);
    }
}

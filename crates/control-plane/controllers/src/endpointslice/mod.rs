//! EndpointSlice: watches Services, pods, EndpointSlices and Endpoints.

pub(crate) mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_serving_offline;
use coracle_objects::pod::node_name;
use coracle_objects::{device, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Endpoints, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use self::plan::{ENDPOINTS_MANAGED_BY, MANAGED_BY, MANAGER, SERVICE_NAME, Snapshot};
use crate::{batching, selectors};

pub(crate) const NAME: &str = "endpointslice-controller";

/// The index of slices by Service, as `namespace/name`.
const BY_SERVICE: &str = "service";
/// The index of `hostNetwork` pods by node name.
const BY_HOST: &str = "host-network-node";
/// The label of a node's zone.
const ZONE: &str = "topology.kubernetes.io/zone";

pub(crate) struct EndpointSlices {
    services: Informer<Service>,
    pods: Informer<Pod>,
    slices: Informer<EndpointSlice>,
    endpoints: Informer<Endpoints>,
    nodes: Informer<Node>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<EndpointSlices> {
    let services = informers.get::<Service>();
    let pods = informers.get::<Pod>();
    let slices = informers.get::<EndpointSlice>();
    let endpoints = informers.get::<Endpoints>();
    let nodes = informers.get::<Node>();
    selectors::index_by_selector(&services);
    selectors::index_by_label(&pods);
    pods.add_index(BY_HOST, |pod| match node_name(pod) {
        Some(node) if uses_host_network(pod) => vec![node.to_owned()],
        _ => Vec::new(),
    });
    slices.add_index(BY_SERVICE, |slice| {
        service_of(slice, MANAGER).map(|key| key.to_string()).into_iter().collect()
    });
    let controller = EndpointSlices {
        services: services.clone(),
        pods: pods.clone(),
        slices: slices.clone(),
        endpoints: endpoints.clone(),
        nodes: nodes.clone(),
    };
    let known = services.clone();
    let all_services = services.clone();
    let all_pods = pods.clone();
    let [for_nodes, for_pods, for_slices, for_endpoints] = [0; 4].map(|_| slices.clone());
    Driver::new(client.clone(), controller)
        .watch(&nodes, move |change, queue| {
            if let Delta::Updated { old, new } = change
                && device::is_device(old) == device::is_device(new)
                && device::public_address(old) == device::public_address(new)
            {
                return;
            }
            for pod in all_pods.by_index(BY_HOST, object::name(&change.object().metadata)) {
                enqueue_services(&all_services, &for_nodes, &Delta::Added(pod), queue);
            }
        })
        .watch(&services, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&pods, move |change, queue| enqueue_services(&known, &for_pods, change, queue))
        .watch(&slices, move |change, queue| {
            if let Some(key) = service_of(change.object(), MANAGER) {
                enqueue_batched(&for_slices, key, queue);
            }
        })
        .watch(&endpoints, move |change, queue| {
            let labels = change.object().metadata.labels.as_ref();
            if labels.is_some_and(|labels| labels.contains_key(ENDPOINTS_MANAGED_BY)) {
                enqueue_batched(&for_endpoints, ObjectKey::of(&**change.object()), queue);
            }
        })
}

/// The slice's Service, if the slice is managed by `manager`.
pub(crate) fn service_of(slice: &EndpointSlice, manager: &str) -> Option<ObjectKey> {
    let labels = slice.metadata.labels.as_ref()?;
    if labels.get(MANAGED_BY).map(String::as_str) != Some(manager) {
        return None;
    }
    let namespace = slice.metadata.namespace.clone().unwrap_or_default();
    Some(ObjectKey::new(namespace, labels.get(SERVICE_NAME)?.clone()))
}

/// Enqueues the Services that select the old or new pod, if the change affects endpoints.
fn enqueue_services(
    services: &Informer<Service>,
    slices: &Informer<EndpointSlice>,
    change: &Delta<Pod>,
    queue: &Queue<ObjectKey>,
) {
    if let Delta::Updated { old, new } = change
        && is_same_endpoint(old, new)
    {
        return;
    }
    let namespace = change.object().metadata.namespace.as_deref().unwrap_or_default();
    let pods = change.old().into_iter().chain([change.object()]).filter(|pod| has_address(pod));
    for labels in pods.filter_map(|pod| pod.metadata.labels.as_ref()) {
        for service in selectors::services_selecting(services, namespace, labels) {
            let key = ObjectKey::of(&*service);
            if batching::was_serving(change) {
                queue.add(key);
            } else {
                enqueue_batched(slices, key, queue);
            }
        }
    }
}

/// Enqueues a Service, with a delay only if many ready endpoints can take its traffic meanwhile.
fn enqueue_batched(slices: &Informer<EndpointSlice>, service: ObjectKey, queue: &Queue<ObjectKey>) {
    let slices = slices.by_index(BY_SERVICE, &service.to_string());
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let ready =
        endpoints.filter(|endpoint| endpoint.conditions.as_ref().and_then(|all| all.ready) == Some(true));
    batching::enqueue(queue, service, ready.take(batching::UNBATCHED_PODS_MAX + 1).count());
}

/// Whether a pod has an IP address, without which it is not an endpoint.
fn has_address(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.pod_ip.is_some() || status.pod_ips.is_some())
}

fn uses_host_network(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true))
}

/// Whether traffic may be sent to a pod's address. Admission confines a device's other pods to its pod CIDR, but the
/// address of a `hostNetwork` pod is whatever the device reports.
fn has_trusted_address(nodes: &Informer<Node>, pod: &Pod) -> bool {
    if !uses_host_network(pod) {
        return true;
    }
    // A missing Node may have been a device that was just revoked.
    let Some(node) = node_name(pod).and_then(|name| nodes.get(None, name)) else { return false };
    if !device::is_device(&node) {
        return true;
    }

    let published = device::public_address(&node);
    let mut addresses = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
    addresses.all(|address| published.is_some_and(|published| address.ip.parse() == Ok(published)))
}

/// The zones of these pods' nodes, by node name.
fn zones(nodes: &Informer<Node>, pods: &[Arc<Pod>]) -> BTreeMap<String, String> {
    let zone = |pod: &Arc<Pod>| {
        let name = node_name(pod)?;
        let node = nodes.get(None, name)?;
        let zone = node.metadata.labels.as_ref()?.get(ZONE)?;
        Some((name.to_owned(), zone.clone()))
    };
    pods.iter().filter_map(zone).collect()
}

/// Whether a pod's update leaves its endpoints as they are. As in kube-controller-manager, the phase is not compared:
/// a pod that is not ready when it finishes stays listed until the next reconcile.
fn is_same_endpoint(old: &Pod, new: &Pod) -> bool {
    let addresses = |pod: &Pod| {
        let status = pod.status.as_ref();
        status.map(|status| (status.pod_ip.clone(), status.pod_ips.clone()))
    };
    let location = |pod: &Pod| {
        let spec = pod.spec.as_ref();
        spec.map(|spec| (spec.node_name.clone(), spec.hostname.clone(), spec.subdomain.clone()))
    };
    old.metadata.labels == new.metadata.labels
        && object::is_deleting(&old.metadata) == object::is_deleting(&new.metadata)
        && object::is_ready(old) == object::is_ready(new)
        && is_serving_offline(old) == is_serving_offline(new)
        && addresses(old) == addresses(new)
        && location(old) == location(new)
}

impl Controller for EndpointSlices {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "endpoint_slice"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let service = self.services.get_key(key);
        let selector = service.as_ref().and_then(|service| service.spec.as_ref()?.selector.as_ref());
        let mut pods = selector
            .filter(|selector| !selector.is_empty())
            .map(|selector| selectors::pods_with_labels(&self.pods, &key.namespace, selector))
            .unwrap_or_default();
        pods.retain(|pod| has_trusted_address(&self.nodes, pod));
        Ok(Some(Snapshot {
            zones: zones(&self.nodes, &pods),
            pods,
            slices: self.slices.by_index(BY_SERVICE, &key.to_string()),
            endpoints: self.endpoints.get_key(key),
            service,
        }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::Fixture;

    // Threat model: Device addresses
    #[tokio::test(start_paused = true)]
    async fn host_network_pods_of_devices_need_the_public_address() {
        let annotations = json!({ device::PUBLIC_ADDRESS: "192.0.2.1" });
        let edge = json!({ "name": "edge", "labels": { device::LABEL: "true" }, "annotations": annotations });
        let agent = json!({ "name": "agent" });
        let fixture = Fixture::new(&[edge, agent].map(|metadata| ("nodes", json!({ "metadata": metadata }))));
        let nodes = fixture.informers.get::<Node>();
        nodes.synced().await;
        for (node, address, expected) in [
            ("edge", "192.0.2.1", true),
            ("edge", "192.0.2.66", false),
            ("agent", "192.0.2.66", true),
            ("deleted", "192.0.2.66", false),
        ] {
            let spec = json!({ "nodeName": node, "hostNetwork": true, "containers": [] });
            let pod = json!({ "metadata": {}, "spec": spec, "status": { "podIPs": [{ "ip": address }] } });
            let pod = serde_json::from_value(pod).unwrap();
            assert_eq!(has_trusted_address(&nodes, &pod), expected, "{node} {address}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn looks_up_zones_only_for_nodes_of_pods() {
        let node =
            |name: &str| ("nodes", json!({ "metadata": { "name": name, "labels": { ZONE: "east" } } }));
        let fixture = Fixture::new(&[node("used"), node("other")]);
        let nodes = fixture.informers.get::<Node>();
        nodes.synced().await;
        let pods = ["used", "unknown"].map(|name| {
            let pod = json!({ "metadata": {}, "spec": { "nodeName": name, "containers": [] } });
            Arc::new(serde_json::from_value::<Pod>(pod).unwrap())
        });
        assert_eq!(zones(&nodes, &pods), BTreeMap::from([("used".to_owned(), "east".to_owned())]));
    }
}

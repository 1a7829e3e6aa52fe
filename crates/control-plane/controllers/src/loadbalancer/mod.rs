//! LoadBalancer Services: watches them, their EndpointSlices, and nodes. All share one key, since they compete for ports
//! and addresses.

pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_routing::services::{SERVICE_NAME, service_of_slice, slice_index_keys};
use ipnet::Ipv4Net;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use self::plan::{Snapshot, is_relevant, node_address};

pub(crate) const NAME: &str = "service-lb-controller";

/// The only key; also the name and the only bucket of the index of the Services concerned.
const ALL: &str = "load-balancers";

pub(crate) struct LoadBalancers {
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    nodes: Informer<Node>,
    range: Option<Ipv4Net>,
}

pub(crate) fn driver(
    client: &kube::Client,
    informers: &Informers,
    range: Option<Ipv4Net>,
) -> Driver<LoadBalancers> {
    let services = informers.get::<Service>();
    let slices = informers.get::<EndpointSlice>();
    let nodes = informers.get::<Node>();
    services.add_index(ALL, |service| is_relevant(service).then(|| ALL.to_owned()).into_iter().collect());
    let controller =
        LoadBalancers { services: services.clone(), slices: slices.clone(), nodes: nodes.clone(), range };
    let balanced = services.filtered(is_relevant);
    let known = balanced.clone();
    Driver::new(client.clone(), controller)
        .workers(1)
        .watch(&balanced, |_, queue| queue.add(ALL))
        .watch(&nodes, |change, queue| match change {
            Delta::Updated { old, new } if node_address(old) == node_address(new) => {}
            Delta::Added(node) | Delta::Deleted(node) if node_address(node).is_none() => {}
            _ => queue.add(ALL),
        })
        .watch(&slices, move |change, queue| {
            let service = service_of_slice(change.object())
                .and_then(|(namespace, name)| known.get(Some(namespace), name));
            if service.is_some_and(|service| is_local(&service)) {
                queue.add(ALL);
            }
        })
}

/// Whether the Service has `externalTrafficPolicy: Local`.
fn is_local(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))
}

impl Controller for LoadBalancers {
    type Key = &'static str;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "service"
    }

    fn event_source(&self) -> &'static str {
        "service-controller"
    }

    async fn snapshot(&self, _: &&'static str) -> Result<Option<Snapshot>, SnapshotError> {
        let mut services = Vec::new();
        for service in self.services.by_index(ALL, ALL) {
            let mut slices = Vec::new();
            if is_local(&service) {
                // Only clusters with such a Service pay for the index.
                self.slices.add_index(SERVICE_NAME, slice_index_keys);
                slices = self.slices.by_index(SERVICE_NAME, &ObjectKey::of(&*service).to_string());
            }
            services.push((service, slices));
        }
        Ok((!services.is_empty()).then(|| Snapshot { services, nodes: self.nodes.list(), range: self.range }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}

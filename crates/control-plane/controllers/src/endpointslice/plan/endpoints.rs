//! The old Endpoints object, which `kubectl get endpoints` and older clients read.

use std::collections::BTreeMap;

use coracle_objects::action::{Plan, Write};
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{Backend, ENDPOINTS_MANAGED_BY, ENDPOINTS_MANAGER, Port, Snapshot};

/// Maximum addresses in one Endpoints object. The rest are truncated, which an annotation records.
const ADDRESSES_MAX: usize = 1000;
/// Annotation on truncated Endpoints.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// Creates or updates the Endpoints to list `backends`, if needed.
pub(super) fn reconcile(snapshot: &Snapshot, service: &Service, backends: &[Backend<'_>], plan: &mut Plan) {
    let (subsets, truncated) = subsets(service, backends);
    let mut labels = super::labels(service);
    labels.insert(ENDPOINTS_MANAGED_BY.to_owned(), ENDPOINTS_MANAGER.to_owned());
    let subsets = (!subsets.is_empty()).then_some(subsets);
    let Some(existing) = snapshot.endpoints.as_deref() else {
        let metadata = ObjectMeta {
            name: service.metadata.name.clone(),
            namespace: service.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: truncated.then(over_capacity),
            ..ObjectMeta::default()
        };
        plan.write(Write::create(&Endpoints { metadata, subsets }));
        return;
    };
    let mut next = existing.clone();
    next.metadata.labels = Some(labels);
    next.subsets = subsets;
    if let Some(annotations) = next.metadata.annotations.as_mut() {
        annotations.remove(OVER_CAPACITY);
    }
    if truncated {
        next.metadata.annotations.get_or_insert_default().extend(over_capacity());
    }
    let filled = |endpoints: &Endpoints| endpoints.subsets.clone().unwrap_or_default();
    let same = filled(&next) == filled(existing)
        && next.metadata.labels == existing.metadata.labels
        && next.metadata.annotations == existing.metadata.annotations;
    if !same {
        plan.write(Write::update(&next));
    }
}

fn over_capacity() -> BTreeMap<String, String> {
    [(OVER_CAPACITY.to_owned(), "truncated".to_owned())].into()
}

/// The subsets, ordered by their ports, and whether the addresses were truncated.
fn subsets(service: &Service, backends: &[Backend<'_>]) -> (Vec<EndpointSubset>, bool) {
    let listed = service.spec.as_ref().and_then(|spec| spec.ip_families.as_ref());
    let wants_v6 = listed.and_then(|all| all.first()).is_some_and(|family| family == "IPv6");
    let has_ports = service.spec.as_ref().is_some_and(|spec| spec.ports.is_some());
    // A terminating pod is ready only with `publishNotReadyAddresses`.
    let published = backends.iter().filter(|backend| backend.ready || !backend.terminating);
    let reachable = published.filter(|backend| !has_ports || !backend.ports.is_empty());
    let mut members: Vec<(String, &Backend<'_>)> = reachable
        .filter_map(|backend| {
            let address = backend.addresses.iter().find(|address| address.is_ipv6() == wants_v6)?;
            Some((address.to_string(), backend))
        })
        .collect();
    let truncated = members.len() > ADDRESSES_MAX;
    members.truncate(ADDRESSES_MAX);
    members.sort_by(|a, b| a.0.cmp(&b.0));

    let subsets = group_ports(&members).into_iter().map(|(ports, indexes)| {
        let side = |is_ready: bool| {
            let chosen =
                indexes.iter().map(|index| &members[*index]).filter(|(_, backend)| backend.ready == is_ready);
            let addresses: Vec<_> = chosen.map(|(ip, backend)| address(ip, backend)).collect();
            (!addresses.is_empty()).then_some(addresses)
        };
        EndpointSubset {
            addresses: side(true),
            not_ready_addresses: side(false),
            ports: (!ports.is_empty()).then(|| ports.into_iter().cloned().map(subset_port).collect()),
        }
    });
    (subsets.collect(), truncated)
}

/// Groups the ports that the same members serve, with the indexes of those members. Each port is in one group.
fn group_ports<'a>(members: &[(String, &'a Backend<'_>)]) -> BTreeMap<Vec<&'a Port>, Vec<usize>> {
    let mut by_port: BTreeMap<Option<&Port>, Vec<usize>> = BTreeMap::new();
    for (index, (_, backend)) in members.iter().enumerate() {
        if backend.ports.is_empty() {
            by_port.entry(None).or_default().push(index);
        }
        for port in &backend.ports {
            by_port.entry(Some(port)).or_default().push(index);
        }
    }

    let mut by_members: BTreeMap<Vec<usize>, Vec<&Port>> = BTreeMap::new();
    for (port, indexes) in by_port {
        by_members.entry(indexes).or_default().extend(port);
    }
    by_members.into_iter().map(|(indexes, ports)| (ports, indexes)).collect()
}

fn address(ip: &str, backend: &Backend<'_>) -> EndpointAddress {
    EndpointAddress {
        ip: ip.to_owned(),
        node_name: backend.node(),
        target_ref: Some(backend.reference()),
        hostname: backend.hostname.clone(),
    }
}

fn subset_port(port: Port) -> EndpointPort {
    EndpointPort {
        name: Some(port.name).filter(|name| !name.is_empty()),
        port: port.number,
        protocol: Some(port.protocol),
        app_protocol: port.app_protocol,
    }
}

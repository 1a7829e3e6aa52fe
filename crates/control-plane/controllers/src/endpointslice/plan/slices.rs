//! Distributing endpoints over slices with as few changes as possible.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use coracle_objects::well_known::LAST_CHANGE_TRIGGER_TIME;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{Backend, MANAGED_BY, MANAGER, Port, SERVICE_NAME, Snapshot};

/// Endpoints in one slice at most (kube-controller-manager's default).
pub(super) const ENDPOINTS_PER_SLICE_MAX: usize = 100;

/// What all endpoints of a slice share: address family and ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    family: &'static str,
    ports: Vec<Port>,
}

/// Adds the writes that make the Service's slices list `backends`.
pub(super) fn reconcile(snapshot: &Snapshot, service: &Service, backends: &[Backend<'_>], plan: &mut Plan) {
    let mut desired = desired_endpoints(snapshot, service, backends);
    if desired.is_empty() {
        // An empty placeholder slice shows that the Service was reconciled and has no endpoints.
        let family = families(service).first().copied().unwrap_or("IPv4");
        desired.insert(Group { family, ports: Vec::new() }, Vec::new());
    }
    let mut existing: BTreeMap<Group, Vec<&Arc<EndpointSlice>>> = BTreeMap::new();
    for slice in &snapshot.slices {
        if object::is_deleting(&slice.metadata) {
            continue;
        }
        match group_of(slice).filter(|group| desired.contains_key(group)) {
            Some(group) => existing.entry(group).or_default().push(slice),
            None => plan.write(Write::delete(&**slice)),
        }
    }
    let trigger = trigger_time(snapshot, service, backends);
    let mut to_create = Vec::new();
    for (group, endpoints) in desired {
        let slices = existing.remove(&group).unwrap_or_default();
        distribute(service, &group, endpoints, &slices, trigger, plan, &mut to_create);
    }
    for slice in to_create {
        plan.write(Write::create(&with_trigger_time(slice, trigger)));
    }
}

fn desired_endpoints(
    snapshot: &Snapshot,
    service: &Service,
    backends: &[Backend<'_>],
) -> BTreeMap<Group, Vec<Endpoint>> {
    let mut desired: BTreeMap<Group, Vec<Endpoint>> = BTreeMap::new();
    for family in families(service) {
        for backend in backends {
            let of_family: Vec<String> = backend
                .addresses
                .iter()
                .filter(|address| family_of(address) == family)
                .map(IpAddr::to_string)
                .take(1)
                .collect();
            if of_family.is_empty() {
                continue;
            }
            let group = Group { family, ports: backend.ports.clone() };
            desired.entry(group).or_default().push(endpoint(snapshot, service, backend, of_family));
        }
    }
    desired
}

fn endpoint(
    snapshot: &Snapshot,
    service: &Service,
    backend: &Backend<'_>,
    addresses: Vec<String>,
) -> Endpoint {
    let node_name = backend.node();
    let zone = node_name.as_ref().and_then(|node| snapshot.zones.get(node)).cloned();
    let hints = if backend.ready { hints(service, zone.as_ref(), node_name.as_ref()) } else { None };
    Endpoint {
        addresses,
        hints,
        conditions: Some(EndpointConditions {
            ready: Some(backend.ready),
            serving: Some(backend.serving),
            terminating: Some(backend.terminating),
        }),
        hostname: backend.hostname.clone(),
        node_name,
        target_ref: Some(backend.reference()),
        zone,
        ..Endpoint::default()
    }
}

/// The hints that `spec.trafficDistribution` calls for.
fn hints(service: &Service, zone: Option<&String>, node: Option<&String>) -> Option<EndpointHints> {
    let node = match service.spec.as_ref()?.traffic_distribution.as_deref()? {
        "PreferClose" | "PreferSameZone" => None,
        "PreferSameNode" => node,
        _ => return None,
    };
    let hints = EndpointHints {
        for_zones: zone.map(|name| vec![ForZone { name: name.clone() }]),
        for_nodes: node.map(|name| vec![ForNode { name: name.clone() }]),
    };
    (hints != EndpointHints::default()).then_some(hints)
}

/// Assigns `endpoints` to slices: existing ones stay put, others fill free space, then new slices.
fn distribute(
    service: &Service,
    group: &Group,
    endpoints: Vec<Endpoint>,
    slices: &[&Arc<EndpointSlice>],
    trigger: Option<Timestamp>,
    plan: &mut Plan,
    to_create: &mut Vec<EndpointSlice>,
) {
    let mut unassigned: BTreeMap<String, Endpoint> =
        endpoints.into_iter().map(|endpoint| (identity(&endpoint), endpoint)).collect();
    let mut kept: Vec<Vec<Endpoint>> = slices
        .iter()
        .map(|slice| {
            let known = slice.endpoints.iter().flatten();
            known.filter_map(|endpoint| unassigned.remove(&identity(endpoint))).collect()
        })
        .collect();
    // A slice that changes anyway is filled before one that need not change.
    let mut order: Vec<usize> = (0..slices.len()).collect();
    order.sort_by_key(|&at| is_same(slices[at], &kept[at]));
    let mut unassigned = unassigned.into_values();
    for &at in &order {
        let free = ENDPOINTS_PER_SLICE_MAX.saturating_sub(kept[at].len());
        kept[at].extend(unassigned.by_ref().take(free));
    }
    let labels = slice_labels(service);
    let mut remaining = kept.iter().filter(|endpoints| !endpoints.is_empty()).count();
    let mut has_placeholder = false;
    for (slice, endpoints) in slices.iter().zip(kept) {
        // The last slice stays although it is empty.
        if endpoints.is_empty() && (remaining > 0 || has_placeholder) {
            plan.write(Write::delete(&***slice));
            continue;
        }
        has_placeholder |= endpoints.is_empty();
        if !is_same(slice, &endpoints) || slice.metadata.labels.as_ref() != Some(&labels) {
            let mut changed = EndpointSlice::clone(slice);
            changed.endpoints = Some(endpoints);
            changed.metadata.labels = Some(labels.clone());
            plan.write(Write::update(&with_trigger_time(changed, trigger)));
        }
    }
    let rest: Vec<Endpoint> = unassigned.collect();
    for chunk in rest.chunks(ENDPOINTS_PER_SLICE_MAX) {
        remaining += 1;
        to_create.push(new_slice(service, group, chunk.to_vec()));
    }
    if remaining == 0 && !has_placeholder {
        to_create.push(new_slice(service, group, Vec::new()));
    }
}

/// The time of the earliest change that the slices do not show yet: the creation of the Service, or a pod's readiness
/// transition. As in Kubernetes, other changes have no time.
fn trigger_time(snapshot: &Snapshot, service: &Service, backends: &[Backend<'_>]) -> Option<Timestamp> {
    if snapshot.slices.is_empty() {
        return service.metadata.creation_timestamp.as_ref().map(|time| time.0);
    }
    let endpoints = snapshot.slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let serving: BTreeSet<&str> = endpoints
        .filter(|endpoint| {
            endpoint.conditions.as_ref().is_some_and(|conditions| conditions.serving == Some(true))
        })
        .filter_map(|endpoint| endpoint.target_ref.as_ref()?.uid.as_deref())
        .collect();
    backends
        .iter()
        .filter(|backend| backend.serving != serving.contains(object::uid(&backend.pod.metadata)))
        .filter_map(|backend| object::pod_condition(backend.pod, "Ready")?.last_transition_time.as_ref())
        .map(|time| time.0)
        .min()
}

fn with_trigger_time(mut slice: EndpointSlice, trigger: Option<Timestamp>) -> EndpointSlice {
    if let Some(time) = trigger {
        let annotations = slice.metadata.annotations.get_or_insert_default();
        annotations.insert(LAST_CHANGE_TRIGGER_TIME.to_owned(), time.to_string());
    } else if let Some(annotations) = &mut slice.metadata.annotations {
        annotations.remove(LAST_CHANGE_TRIGGER_TIME);
    }
    slice
}

/// An endpoint's key: its pod's uid and its addresses.
fn identity(endpoint: &Endpoint) -> String {
    let uid = endpoint.target_ref.as_ref().and_then(|target| target.uid.as_deref());
    format!("{}/{}", uid.unwrap_or_default(), endpoint.addresses.join(","))
}

fn is_same(slice: &EndpointSlice, endpoints: &[Endpoint]) -> bool {
    slice.endpoints.as_deref().unwrap_or_default() == endpoints
}

fn new_slice(service: &Service, group: &Group, endpoints: Vec<Endpoint>) -> EndpointSlice {
    EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", object::name(&service.metadata))),
            namespace: service.metadata.namespace.clone(),
            labels: Some(slice_labels(service)),
            owner_references: Some(vec![object::controller_reference(service)]),
            ..ObjectMeta::default()
        },
        address_type: group.family.to_owned(),
        endpoints: Some(endpoints),
        ports: (!group.ports.is_empty()).then(|| group.ports.iter().map(slice_port).collect()),
    }
}

fn slice_labels(service: &Service) -> object::Labels {
    let mut labels = super::labels(service);
    labels.insert(SERVICE_NAME.to_owned(), object::name(&service.metadata).to_owned());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    labels
}

fn slice_port(port: &Port) -> EndpointPort {
    EndpointPort {
        name: Some(port.name.clone()),
        port: Some(port.number),
        protocol: Some(port.protocol.clone()),
        app_protocol: port.app_protocol.clone(),
    }
}

fn group_of(slice: &EndpointSlice) -> Option<Group> {
    let family = match slice.address_type.as_str() {
        "IPv4" => "IPv4",
        "IPv6" => "IPv6",
        _ => return None,
    };
    let ports = slice.ports.iter().flatten().map(|port| {
        Some(Port {
            name: port.name.clone().unwrap_or_default(),
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
            number: port.port?,
            app_protocol: port.app_protocol.clone(),
        })
    });
    Some(Group { family, ports: ports.collect::<Option<Vec<Port>>>()? })
}

fn families(service: &Service) -> Vec<&'static str> {
    let listed = service.spec.as_ref().and_then(|spec| spec.ip_families.as_ref());
    let known = listed.into_iter().flatten().filter_map(|family| match family.as_str() {
        "IPv4" => Some("IPv4"),
        "IPv6" => Some("IPv6"),
        _ => None,
    });
    let known: Vec<&'static str> = known.collect();
    if known.is_empty() { vec!["IPv4"] } else { known }
}

fn family_of(address: &IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

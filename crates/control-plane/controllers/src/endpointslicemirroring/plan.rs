//! EndpointSliceMirroring: mirrors the manually managed Endpoints of a Service without a selector into
//! slices, which routing uses.
//!
//! Addresses with the same ports share one slice per address family. Services with a selector belong to the
//! EndpointSlice controller. Leader election records and Endpoints labeled [`SKIP`] are not mirrored.
//!
//! It must never touch slices that others manage.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::object;
use coracle_objects::work::{WorkLimit, decoded_size};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use k8s_openapi::api::discovery::v1::{self as discovery, Endpoint, EndpointConditions, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::endpointslice::plan::{MANAGED_BY, SERVICE_NAME};

/// This controller's name on its slices.
pub const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// The label of Endpoints that are not to be mirrored.
pub const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The annotation that marks Endpoints as a leader election record.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
/// Endpoints annotations that are not copied to slices.
const SKIPPED_ANNOTATIONS: [&str; 2] = [
    coracle_objects::well_known::LAST_CHANGE_TRIGGER_TIME,
    "kubectl.kubernetes.io/last-applied-configuration",
];
/// Maximum addresses mirrored per set of ports (kube-controller-manager's default).
const ADDRESSES_MAX: usize = 1000;
/// The total decoded size of the slices' metadata, which each copies from the Endpoints. Further sets of ports are
/// not mirrored.
const METADATA_BYTES_MAX: usize = 4 << 20;

/// What the mirrored slices of a Service depend on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The Service, if there is one.
    pub service: Option<Arc<Service>>,
    /// The Endpoints of its name.
    pub endpoints: Option<Arc<Endpoints>>,
    /// The Service's slices that this controller manages.
    pub slices: Vec<Arc<EndpointSlice>>,
}

/// Plans one reconcile of a Service's mirrored slices.
#[must_use]
pub fn plan(snapshot: &Snapshot, _now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let service = snapshot.service.as_deref();
    let mirrored = snapshot.endpoints.as_deref().filter(|endpoints| is_mirrored(service, endpoints));
    let desired = mirrored.map(|endpoints| slices(endpoints, &mut plan)).unwrap_or_default();
    let mut existing: Vec<&EndpointSlice> = snapshot.slices.iter().map(|slice| &**slice).collect();
    existing.retain(|slice| !object::is_deleting(&slice.metadata));
    let index_by_key: HashMap<_, usize> = existing
        .iter()
        .enumerate()
        .map(|(at, slice)| ((slice.address_type.as_str(), ports(slice)), at))
        .collect();
    let mut left: Vec<Option<&EndpointSlice>> = existing.iter().copied().map(Some).collect();
    let mut others = Vec::new();
    for slice in desired {
        let same = index_by_key.get(&(slice.address_type.as_str(), ports(&slice))).copied();
        match same.and_then(|at| left[at].take()) {
            Some(same) => update(same, slice, &mut plan),
            None => others.push(slice),
        }
    }
    let mut left: Vec<&EndpointSlice> = left.into_iter().flatten().collect();
    for slice in others {
        match left.iter().position(|one| one.address_type == slice.address_type) {
            Some(at) => update(left.swap_remove(at), slice, &mut plan),
            None => plan.write(Write::create(&slice)),
        }
    }
    for slice in left {
        plan.write(Write::delete(slice));
    }
    plan
}

fn is_mirrored(service: Option<&Service>, endpoints: &Endpoints) -> bool {
    let labels = endpoints.metadata.labels.as_ref();
    let is_skipped = labels.and_then(|labels| labels.get(SKIP)).is_some_and(|value| value == "true");
    let is_record = object::annotation(&endpoints.metadata, LEADER).is_some();
    let selector = |service: &Service| service.spec.as_ref().and_then(|spec| spec.selector.clone());
    let is_selectorless =
        service.is_some_and(|service| selector(service).is_none_or(|selector| selector.is_empty()));
    !is_skipped && !is_record && is_selectorless
}

/// Updates a slice if it differs from the desired one.
fn update(existing: &EndpointSlice, desired: EndpointSlice, plan: &mut Plan) {
    let mut next = existing.clone();
    next.metadata.labels = desired.metadata.labels;
    next.metadata.annotations = desired.metadata.annotations;
    next.endpoints = desired.endpoints;
    let is_same = next.metadata.labels == existing.metadata.labels
        && next.metadata.annotations == existing.metadata.annotations
        && next.endpoints == existing.endpoints
        && ports_of(desired.ports.as_deref()) == ports(existing);
    if !is_same {
        next.ports = desired.ports;
        plan.write(Write::update(&next));
    }
}

/// A port's comparison key: name, protocol, number and `appProtocol`.
type Port<'a> = (&'a str, &'a str, Option<i32>, Option<&'a str>);

fn ports(slice: &EndpointSlice) -> Vec<Port<'_>> {
    ports_of(slice.ports.as_deref())
}

fn ports_of(ports: Option<&[discovery::EndpointPort]>) -> Vec<Port<'_>> {
    ports.unwrap_or_default().iter().map(port_of).collect()
}

fn port_of(port: &discovery::EndpointPort) -> Port<'_> {
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    (port.name.as_deref().unwrap_or_default(), protocol, port.port, port.app_protocol.as_deref())
}

/// The slices that mirror these Endpoints.
fn slices(endpoints: &Endpoints, plan: &mut Plan) -> Vec<EndpointSlice> {
    let mut by_ports: BTreeMap<Vec<_>, (&[EndpointPort], Vec<&EndpointSubset>)> = BTreeMap::new();
    for subset in endpoints.subsets.iter().flatten() {
        let ports = subset.ports.as_deref().unwrap_or_default();
        let key: Vec<_> =
            ports.iter().map(|port| (&port.name, &port.protocol, port.port, &port.app_protocol)).collect();
        by_ports.entry(key).or_insert((ports, Vec::new())).1.push(subset);
    }
    let mut slices = Vec::new();
    let mut skipped = 0;
    let mut limit = WorkLimit::new(METADATA_BYTES_MAX);
    let metadata_bytes = decoded_size(&slice_metadata(endpoints));
    for (ports, subsets) in by_ports.into_values() {
        if !limit.charge(metadata_bytes) {
            let message =
                "Some subsets were not mirrored: use fewer distinct sets of ports, labels or annotations";
            plan.event(object::reference(endpoints), Severity::Warning, "TooManySubsetsToMirror", message);
            break;
        }
        let ready = subsets.iter().flat_map(|subset| subset.addresses.iter().flatten());
        let unready = subsets.iter().flat_map(|subset| subset.not_ready_addresses.iter().flatten());
        let all = ready.map(|address| (address, true)).chain(unready.map(|address| (address, false)));
        let mut seen = HashSet::new();
        let mut families: BTreeMap<&str, Vec<Endpoint>> = BTreeMap::new();
        for (address, is_ready) in all.filter(|(address, _)| seen.insert(address.ip.as_str())) {
            let Ok(ip) = address.ip.parse::<IpAddr>() else { continue };
            if families.values().map(Vec::len).sum::<usize>() == ADDRESSES_MAX {
                skipped += 1;
                continue;
            }
            let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
            families.entry(family).or_default().push(endpoint(address, is_ready));
        }
        slices.extend(families.into_iter().map(|(family, all)| slice(endpoints, ports, family, all)));
    }
    if skipped > 0 {
        let message = format!(
            "A max of {ADDRESSES_MAX} addresses can be mirrored to EndpointSlices per Endpoints subset. {skipped} addresses were skipped"
        );
        let regarding = object::reference(endpoints);
        plan.event(regarding, Severity::Warning, "TooManyAddressesToMirror", message);
    }
    slices
}

fn endpoint(address: &EndpointAddress, is_ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions { ready: Some(is_ready), ..EndpointConditions::default() }),
        hostname: address.hostname.clone().filter(|name| !name.is_empty()),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

fn slice(
    source: &Endpoints,
    ports: &[EndpointPort],
    family: &str,
    endpoints: Vec<Endpoint>,
) -> EndpointSlice {
    let port = |port: &EndpointPort| discovery::EndpointPort {
        name: Some(port.name.clone().unwrap_or_default()),
        port: Some(port.port),
        protocol: port.protocol.clone(),
        app_protocol: port.app_protocol.clone(),
    };
    EndpointSlice {
        metadata: slice_metadata(source),
        address_type: family.to_owned(),
        endpoints: Some(endpoints),
        ports: (!ports.is_empty()).then(|| ports.iter().map(port).collect()),
    }
}

/// The metadata of a mirrored slice, which inherits the labels and annotations of its Endpoints.
fn slice_metadata(source: &Endpoints) -> ObjectMeta {
    let name = object::name(&source.metadata);
    let mut labels = source.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.to_owned(), name.to_owned());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    let mut annotations = source.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| !SKIPPED_ANNOTATIONS.contains(&key.as_str()));
    ObjectMeta {
        generate_name: Some(format!("{name}-")),
        namespace: source.metadata.namespace.clone(),
        labels: Some(labels),
        annotations: Some(annotations).filter(|all| !all.is_empty()),
        owner_references: Some(vec![object::controller_reference(source)]),
        ..ObjectMeta::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{at, meta};

    fn endpoints(subsets: Value) -> Endpoints {
        Endpoints { metadata: meta("web"), subsets: serde_json::from_value(subsets).unwrap() }
    }

    fn snapshot(endpoints: Endpoints, selector: &[(&str, &str)]) -> Snapshot {
        let spec = json!({"selector": BTreeMap::from_iter(selector.iter().copied())});
        let service = Service {
            metadata: meta("web"),
            spec: serde_json::from_value(spec).unwrap(),
            ..Service::default()
        };
        let service = Some(Arc::new(service));
        Snapshot { service, endpoints: Some(Arc::new(endpoints)), slices: Vec::new() }
    }

    /// Plans, applies the writes to the snapshot and returns their verbs.
    fn apply(snapshot: &mut Snapshot) -> Vec<&'static str> {
        let plan = plan(snapshot, at(0));
        let mut verbs = Vec::new();
        for (number, write) in plan.writes().enumerate() {
            verbs.push(write.verb());
            let name = write.name().to_owned();
            let (Write::Create { object, .. } | Write::Update { object, .. }) = write else {
                snapshot.slices.retain(|slice| object::name(&slice.metadata) != name);
                continue;
            };
            let mut slice: EndpointSlice = serde_json::from_value(object.clone()).unwrap();
            slice.metadata.name.get_or_insert_with(|| format!("web-{number}"));
            snapshot.slices.retain(|existing| existing.metadata.name != slice.metadata.name);
            snapshot.slices.push(Arc::new(slice));
        }
        verbs
    }

    #[test]
    fn subsets_become_slices_by_ports_and_family() {
        let subsets = json!([
            {"addresses": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}], "ports": [{"port": 80, "protocol": "TCP"}]},
            {"notReadyAddresses": [{"ip": "10.0.0.2"}], "ports": [{"port": 80, "protocol": "TCP"}]},
            {"addresses": [{"ip": "10.0.0.1"}], "ports": [{"name": "dns", "port": 53, "protocol": "UDP"}]},
        ]);
        let mut state = snapshot(endpoints(subsets), &[]);
        assert_eq!(apply(&mut state), ["create", "create", "create"]);
        let first = &state.slices[0];
        assert_eq!(first.metadata.labels.as_ref().unwrap()[SERVICE_NAME], "web");
        let ready = first.endpoints.iter().flatten().map(|one| one.conditions.as_ref().unwrap().ready);
        assert_eq!(ready.collect::<Vec<_>>(), [Some(true), Some(false)]);
        assert!(apply(&mut state).is_empty(), "nothing is left to do");
    }

    #[test]
    fn slice_tracks_endpoints_until_deletion() {
        let with = |ip: &str, port: i32| json!([{"addresses": [{"ip": ip}], "ports": [{"port": port}]}]);
        let mut state = snapshot(endpoints(with("10.0.0.1", 80)), &[]);
        assert_eq!(apply(&mut state), ["create"]);
        for changed in [with("10.0.0.2", 80), with("10.0.0.2", 81)] {
            state.endpoints = Some(Arc::new(endpoints(changed)));
            assert_eq!(apply(&mut state), ["update"]);
            assert!(apply(&mut state).is_empty());
        }
        state.endpoints = None;
        assert_eq!(apply(&mut state), ["delete"]);
    }

    #[test]
    fn some_endpoints_are_not_mirrored() {
        let one = || endpoints(json!([{"addresses": [{"ip": "10.0.0.1"}]}]));
        assert!(apply(&mut snapshot(one(), &[("app", "web")])).is_empty(), "a selector");
        let mut skipped = one();
        skipped.metadata.labels = Some([(SKIP.to_owned(), "true".to_owned())].into());
        assert!(apply(&mut snapshot(skipped, &[])).is_empty());
        let mut record = one();
        record.metadata.annotations = Some([(LEADER.to_owned(), "{}".to_owned())].into());
        assert!(apply(&mut snapshot(record, &[])).is_empty());
        let mut alone = snapshot(one(), &[]);
        alone.service = None;
        assert!(apply(&mut alone).is_empty(), "no Service");
    }
}

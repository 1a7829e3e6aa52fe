//! `discovery.k8s.io/v1 EndpointSlice`.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, lifecycle, metadata, naming};
use crate::view::{at, has, list, list_mut, map, text};

/// Endpoints that a slice may hold.
const ENDPOINTS_MAX: usize = 1000;
/// Addresses that an endpoint may have.
const ADDRESSES_MAX: usize = 100;
/// Ports that a slice may have.
const PORTS_MAX: usize = 20_000;
/// Maximum number of `deprecatedTopology` labels per endpoint.
const TOPOLOGY_MAX: usize = 16;
/// Maximum number of zone hints, and of node hints, per endpoint.
const HINTS_MAX: usize = 8;
const FAMILIES: [&str; 3] = ["FQDN", "IPv4", "IPv6"];
const PROTOCOLS: [&str; 3] = ["SCTP", "TCP", "UDP"];

/// `discovery.k8s.io/v1 EndpointSlice`.
pub(super) struct EndpointSlice;

impl Kind for EndpointSlice {
    fn prepare_create(&self, object: &mut Value) {
        // Only the beta version had it.
        for endpoint in list_mut(object, "endpoints").iter_mut().filter_map(Value::as_object_mut) {
            endpoint.remove("deprecatedTopology");
        }
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        if at(new, "endpoints") != at(old, "endpoints") {
            self.prepare_create(new);
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        address_type_and_ports(object, errors);
        endpoints(object, errors);
    }

    fn validate_changed(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        address_type_and_ports(new, errors);
        if at(new, "endpoints") != at(old, "endpoints") {
            endpoints(new, errors);
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "addressType", errors);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        if text(object, "addressType") == "FQDN" {
            vec!["spec.addressType: FQDN endpoints are deprecated".to_owned()]
        } else {
            Vec::new()
        }
    }

    fn warnings_on_update(&self, _new: &Value, _old: &Value) -> Vec<String> {
        Vec::new()
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn counts_undone_changes(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        lifecycle::content_differs(new, old) || meta::labels(new) != meta::labels(old)
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::Metadata, ValidationStep::Fields, ValidationStep::Changes]
    }
}

/// Validates the fields that all endpoints of a slice share.
fn address_type_and_ports(object: &Value, errors: &mut FieldErrors) {
    let family = text(object, "addressType");
    if family.is_empty() {
        errors.push(FieldError::required("addressType", ""));
    } else if !FAMILIES.contains(&family) {
        errors.push(FieldError::not_supported("addressType", family, &FAMILIES));
    }
    ports(list(object, "ports"), errors);
}

fn endpoints(object: &Value, errors: &mut FieldErrors) {
    let endpoints = list(object, "endpoints");
    let path = FieldPath::new("endpoints");
    if endpoints.len() > ENDPOINTS_MAX {
        errors.push(FieldError::too_many(path, endpoints.len(), ENDPOINTS_MAX));
        return;
    }
    for (i, endpoint) in endpoints.iter().enumerate() {
        self::endpoint(endpoint, text(object, "addressType"), &path.index(i), errors);
    }
}

fn endpoint(endpoint: &Value, family: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    endpoint_addresses(endpoint, family, &path.child("addresses"), errors);
    if has(endpoint, "nodeName") {
        let node = text(endpoint, "nodeName");
        check::report_invalid(node, names::dns1123_subdomain(node), &path.child("nodeName"), errors);
    }
    let at_topology = path.child("deprecatedTopology");
    let topology = map(endpoint, "deprecatedTopology").map_or(0, serde_json::Map::len);
    if topology > TOPOLOGY_MAX {
        errors.push(FieldError::too_many(at_topology, topology, TOPOLOGY_MAX));
    }
    metadata::validate_label_map(at(endpoint, "deprecatedTopology"), &at_topology, errors);
    if has(endpoint, "hostname") {
        let host = text(endpoint, "hostname");
        check::report_invalid(host, names::dns1123_label(host), &path.child("hostname"), errors);
    }
    let at_hints = path.child("hints");
    let zones = list(endpoint, "hints.forZones");
    let nodes = list(endpoint, "hints.forNodes");
    if hints(zones, names::label_value, &at_hints.child("forZones"), errors) {
        hints(nodes, names::dns1123_subdomain, &at_hints.child("forNodes"), errors);
    }
}

fn endpoint_addresses(endpoint: &Value, family: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let addresses = list(endpoint, "addresses");
    match addresses.len() {
        0 => errors.push(FieldError::required(path, "must contain at least 1 address")),
        n if n > ADDRESSES_MAX => errors.push(FieldError::too_many(path, n, ADDRESSES_MAX)),
        _ => {}
    }
    for i in 0..addresses.len() {
        address(endpoint, i, family, path, errors);
    }
}

/// Validates the address at `index` in the list at `path`. A wrong IP family is reported on the whole list,
/// as in kube-apiserver.
fn address(endpoint: &Value, index: usize, family: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let address = list(endpoint, "addresses").get(index).and_then(Value::as_str).unwrap_or_default();
    let item = path.index(index);
    match family {
        "IPv4" | "IPv6" => {
            let messages = names::canonical_ip(address);
            if !messages.is_empty() {
                check::report_invalid(address, messages, &item, errors);
                return;
            }
            if address.contains(':') != (family == "IPv6") {
                errors.push(FieldError::invalid(path, address, format!("must be an {family} address")));
            }
            check::endpoint_ip(address, endpoint, &item, errors);
        }
        "FQDN" => naming::validate_fqdn(address, &item, errors),
        // An unknown address type was already reported.
        _ => {}
    }
}

/// Validates zone or node hints. Returns `false` if there are too many, which ends hint validation.
fn hints(
    hints: &[Value],
    rule: fn(&str) -> Vec<String>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) -> bool {
    if hints.len() > HINTS_MAX {
        errors.push(FieldError::too_many(path, hints.len(), HINTS_MAX));
        return false;
    }
    for (i, hint) in hints.iter().enumerate() {
        let name = text(hint, "name");
        let item = path.index(i);
        if hints[..i].iter().any(|other| text(other, "name") == name) {
            errors.push(FieldError::duplicate(item.child("name"), name));
        }
        check::report_invalid(name, rule(name), &item.child("name"), errors);
    }
    true
}

fn ports(ports: &[Value], errors: &mut FieldErrors) {
    let path = FieldPath::new("ports");
    if ports.len() > PORTS_MAX {
        errors.push(FieldError::too_many(path, ports.len(), PORTS_MAX));
        return;
    }
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, port) in ports.iter().enumerate() {
        let item = path.index(i);
        let name = text(port, "name");
        if !name.is_empty() {
            check::report_invalid(name, names::dns1123_label(name), &item.child("name"), errors);
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(item.child("name"), name));
        }
        let protocol = text(port, "protocol");
        if !PROTOCOLS.contains(&protocol) {
            errors.push(FieldError::not_supported(item.child("protocol"), protocol, &PROTOCOLS));
        }
        if has(port, "appProtocol") {
            let protocol = text(port, "appProtocol");
            check::report_invalid(
                protocol,
                names::qualified_name(protocol),
                &item.child("appProtocol"),
                errors,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn paths(object: Value, old: Option<&Value>) -> Vec<String> {
        let mut errors = FieldErrors::new();
        match old {
            None => EndpointSlice.validate(&object, &mut errors),
            Some(old) => EndpointSlice.validate_changed(&object, old, &mut errors),
        }
        errors.into_iter().map(|error| error.path).collect()
    }

    #[test]
    fn validates_endpoints_last_and_only_on_change() {
        let nodes: Vec<Value> = (0..9).map(|i| json!({"name": format!("n{i}")})).collect();
        let slice = json!({"addressType": "IPv6", "ports": [{"port": 99999, "protocol": "Pigeon"}], "endpoints": [
            {"addresses": ["foo", "192.0.2.5", "::1", "2001:DB8::1"]},
            {"addresses": ["2001:db8::1"], "hints": {"forNodes": [{"name": "Bad_N"}]}},
            {"addresses": ["2001:db8::1"], "hints": {"forZones": nodes, "forNodes": [{"name": "Bad_N"}]}}]});
        let expected = [
            "ports[0].protocol",
            "endpoints[0].addresses[0]",
            "endpoints[0].addresses",
            "endpoints[0].addresses[2]",
            "endpoints[0].addresses[3]",
            "endpoints[1].hints.forNodes[0].name",
            "endpoints[2].hints.forZones",
        ];
        assert_eq!(paths(slice.clone(), None), expected);
        assert_eq!(paths(slice.clone(), Some(&slice)), expected[..1]);
    }

    #[test]
    fn topology_uses_dedicated_fields() {
        let mut slice = json!({"endpoints": [{"deprecatedTopology": {"a": "b"}}]});
        let old = slice.clone();
        EndpointSlice.prepare_update(&mut slice, &old);
        assert_eq!(slice, old);
        EndpointSlice.prepare_create(&mut slice);
        assert_eq!(slice, json!({"endpoints": [{}]}));
    }
}

//! `core/v1 Endpoints`.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check};
use crate::view::{has, int, list, text};

/// `core/v1 Endpoints`.
pub(super) struct Endpoints;

impl Kind for Endpoints {
    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        subsets(object, errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        // Endpoints that predate a rule can still be relabeled.
        if new.get("subsets") != old.get("subsets") {
            subsets(new, errors);
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::MetadataChanges, ValidationStep::Metadata, ValidationStep::Changes]
    }
}

fn subsets(object: &Value, errors: &mut FieldErrors) {
    let path = FieldPath::new("subsets");
    for (i, subset) in list(object, "subsets").iter().enumerate() {
        let item = path.index(i);
        if list(subset, "addresses").is_empty() && list(subset, "notReadyAddresses").is_empty() {
            errors.push(FieldError::required(item, "must specify `addresses` or `notReadyAddresses`"));
        }
        for kind in ["addresses", "notReadyAddresses"] {
            let at_addresses = item.child(kind);
            for (j, address) in list(subset, kind).iter().enumerate() {
                subset_address(address, &at_addresses.index(j), errors);
            }
        }
        let at_ports = item.child("ports");
        let ports = list(subset, "ports");
        for (j, port) in ports.iter().enumerate() {
            subset_port(port, ports.len() > 1, &at_ports.index(j), errors);
        }
    }
}

fn subset_address(address: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let ip = text(address, "ip");
    check::ip(ip, &HashSet::new(), &path.child("ip"), errors);
    let hostname = text(address, "hostname");
    if !hostname.is_empty() {
        check::report_invalid(hostname, names::dns1123_label(hostname), &path.child("hostname"), errors);
    }
    if has(address, "nodeName") {
        let node = text(address, "nodeName");
        check::report_invalid(node, names::dns1123_subdomain(node), &path.child("nodeName"), errors);
    }
    check::endpoint_ip(ip, address, &path.child("ip"), errors);
}

fn subset_port(port: &Value, must_be_named: bool, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let name = text(port, "name");
    if !name.is_empty() {
        check::report_invalid(name, names::dns1123_label(name), &path.child("name"), errors);
    } else if must_be_named {
        errors.push(FieldError::required(path.child("name"), ""));
    }
    check::port(int(port, "port").unwrap_or_default(), &path.child("port"), errors);
    check::required_one_of(port, "protocol", &["SCTP", "TCP", "UDP"], path, errors);
    if has(port, "appProtocol") {
        let protocol = text(port, "appProtocol");
        check::report_invalid(protocol, names::qualified_name(protocol), &path.child("appProtocol"), errors);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn addresses_and_ports_are_checked() {
        let rows = [
            (
                json!([{"addresses": [{"ip": "10.9.0.1"}], "ports": [{"port": 80, "protocol": "TCP"}]}]),
                vec![],
            ),
            (
                json!([{"addresses": [{"ip": "127.0.0.1", "targetRef": {"kind": "Pod", "name": "p"}}]}]),
                vec![],
            ),
            (json!([{"ports": []}]), vec!["subsets[0]"]),
            (
                json!([{"addresses": [{"ip": "127.0.0.1"}, {"ip": "x"}, {"ip": "10.9.0.1", "hostname": "No_"}]}]),
                vec![
                    "subsets[0].addresses[0].ip",
                    "subsets[0].addresses[1].ip",
                    "subsets[0].addresses[1].ip",
                    "subsets[0].addresses[2].hostname",
                ],
            ),
            (
                json!([{"addresses": [{"ip": "10.9.0.1"}],
                    "ports": [{"port": 0, "protocol": "TCP"}, {"port": 1, "name": "x", "protocol": "TCP"}]}]),
                vec!["subsets[0].ports[0].name", "subsets[0].ports[0].port"],
            ),
        ];
        for (subsets, expected) in rows {
            let mut errors = FieldErrors::new();
            Endpoints.validate_create(&json!({ "subsets": subsets }), &mut errors);
            let paths: Vec<&str> = errors.iter().map(|e| e.path.as_str()).collect();
            assert_eq!(paths, expected, "{subsets}");
        }
    }
}

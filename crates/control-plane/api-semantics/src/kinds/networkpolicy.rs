//! `networking.k8s.io/v1 NetworkPolicy`.

use std::collections::HashSet;

use coracle_api::names::{self, Cidr};
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::{Value, json};

use super::{Kind, ValidationStep, check, selector};
use crate::view::{at, has, int, list, text};

/// The values of `policyTypes`.
const TYPES: [&str; 2] = ["Ingress", "Egress"];
/// The rule lists, each with the field that holds a rule's peers.
const DIRECTIONS: [(&str, &str); 2] = [("ingress", "from"), ("egress", "to")];

/// `networking.k8s.io/v1 NetworkPolicy`.
pub(super) struct NetworkPolicy;

impl Kind for NetworkPolicy {
    fn default(&self, object: &mut Value) {
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
        let egress = spec.get("egress").and_then(Value::as_array).is_some_and(|e| !e.is_empty());
        let types = if egress { json!(["Ingress", "Egress"]) } else { json!(["Ingress"]) };
        crate::view::set_default(spec, "policyTypes", || types);
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        validate(at(object, "spec"), &HashSet::new(), errors);
    }

    fn validate_changed(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        validate(at(new, "spec"), &cidrs(old), errors);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut out = Vec::new();
        for (kind, side) in DIRECTIONS {
            for (i, rule) in list(object, &format!("spec.{kind}")).iter().enumerate() {
                for (j, peer) in list(rule, side).iter().enumerate() {
                    let at_field = format!("spec.{kind}[{i}].{side}[{j}].ipBlock");
                    out.extend(names::cidr_warnings(text(peer, "ipBlock.cidr"), format!("{at_field}.cidr")));
                    for (k, except) in list(peer, "ipBlock.except").iter().enumerate() {
                        let except = except.as_str().unwrap_or_default();
                        out.extend(names::cidr_warnings(except, format!("{at_field}.except[{k}]")));
                    }
                }
            }
        }
        out
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::FIELDS_TWICE
    }
}

/// Returns the CIDRs in a policy. An update may keep them even if they are no longer valid.
fn cidrs(policy: &Value) -> HashSet<&str> {
    let rules = DIRECTIONS
        .iter()
        .flat_map(|(kind, side)| list(at(policy, "spec"), kind).iter().flat_map(|rule| list(rule, side)));
    let blocks = rules.map(|peer| at(peer, "ipBlock"));
    blocks
        .flat_map(|block| [at(block, "cidr")].into_iter().chain(list(block, "except")))
        .filter_map(Value::as_str)
        .collect()
}

/// Validates a policy's spec; `existing` holds the CIDRs of the old object.
fn validate(spec: &Value, existing: &HashSet<&str>, errors: &mut FieldErrors) {
    let path = FieldPath::new("spec");
    selector::validate(at(spec, "podSelector"), &path.child("podSelector"), errors);
    for (kind, side) in DIRECTIONS {
        let lists = path.child(kind);
        for (i, rule) in list(spec, kind).iter().enumerate() {
            let item = lists.index(i);
            let at_ports = item.child("ports");
            for (j, port) in list(rule, "ports").iter().enumerate() {
                self::port(port, &at_ports.index(j), errors);
            }
            let at_peers = item.child(side);
            for (j, peer) in list(rule, side).iter().enumerate() {
                self::peer(peer, existing, &at_peers.index(j), errors);
            }
        }
    }
    policy_types(list(spec, "policyTypes"), &path.child("policyTypes"), errors);
}

fn policy_types(types: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if types.len() > TYPES.len() {
        let detail = "may not specify more than two policyTypes";
        errors.push(FieldError::invalid(path, types.to_vec(), detail));
        return;
    }
    for (i, one) in types.iter().enumerate() {
        let one = one.as_str().unwrap_or_default();
        if !TYPES.contains(&one) {
            errors.push(FieldError::not_supported(path.index(i), one, &TYPES));
        }
    }
}

fn port(port: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::one_of(port, "protocol", &["TCP", "UDP", "SCTP"], path, errors);
    let start = at(port, "port");
    let end = int(port, "endPort");
    let at_field = path.child("endPort");
    if let (Some(end), false) = (end, start.is_number()) {
        let what = if start.is_null() { "not specified" } else { "non-numeric" };
        errors.push(FieldError::invalid(
            at_field,
            end,
            format!("may not be specified when `port` is {what}"),
        ));
    }
    if !start.is_null() {
        check::port_or_name(start, &path.child("port"), errors);
    }
    if let (Some(end), Some(start)) = (end, start.as_i64()) {
        if end < start {
            errors.push(FieldError::invalid(at_field, start, "must be greater than or equal to `port`"));
        }
        check::port(end, &at_field, errors);
    }
}

fn peer(peer: &Value, existing: &HashSet<&str>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let selectors = ["podSelector", "namespaceSelector"];
    for name in selectors {
        selector::validate(at(peer, name), &path.child(name), errors);
    }
    let has_selector = selectors.iter().any(|name| has(peer, name));
    if has(peer, "ipBlock") {
        ip_block(at(peer, "ipBlock"), existing, &path.child("ipBlock"), errors);
        if has_selector {
            errors.push(FieldError::forbidden(path, "may not specify both ipBlock and another peer"));
        }
    } else if !has_selector {
        errors.push(FieldError::required(path, "must specify a peer"));
    }
}

fn ip_block(block: &Value, existing: &HashSet<&str>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let cidr = check::required(block, "cidr", path, errors);
    if cidr.is_empty() {
        return;
    }
    check::cidr(cidr, existing, &path.child("cidr"), errors);
    let Some(whole) = Cidr::parse(cidr) else { return };
    let excepts = path.child("except");
    for (i, except) in list(block, "except").iter().enumerate() {
        let except = except.as_str().unwrap_or_default();
        check::cidr(except, existing, &excepts.index(i), errors);
        if Cidr::parse(except).is_some_and(|part| !whole.strictly_contains(part)) {
            errors.push(FieldError::invalid(excepts.index(i), except, "must be a strict subset of `cidr`"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_only_new_cidrs_strictly() {
        let policy = |cidr: &str| json!({"spec": {"ingress": [{"from": [{"ipBlock": {"cidr": cidr}}]}]}});
        let reported = |cidr: &str, old: &str| {
            let mut errors = FieldErrors::new();
            NetworkPolicy.validate_changed(&policy(cidr), &policy(old), &mut errors);
            errors.iter().map(|e| e.path.clone()).collect::<Vec<_>>()
        };
        assert!(reported("192.0.2.0/24", "::/0").is_empty());
        assert_eq!(reported("192.0.2.5/24", "::/0"), ["spec.ingress[0].from[0].ipBlock.cidr"]);
        assert!(reported("192.0.2.5/24", "192.0.2.5/24").is_empty());
    }
}

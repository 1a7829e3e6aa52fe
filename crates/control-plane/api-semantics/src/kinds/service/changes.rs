//! Validation of Service updates. The cluster IPs are not immutable if the type is or was `ExternalName`.

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::{is_external_name, is_headless, is_load_balancer, needs_health_check, rules};
use crate::check::IMMUTABLE;
use crate::view::{at, list, text};

const SET_ONCE: &str = "may not change once set";

/// Rejects changes to immutable fields.
pub(super) fn validate(new: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let had_none = is_external_name(new) || is_external_name(old) || (is_headless(new) && is_headless(old));
    if !had_none {
        only_secondary_added_or_removed(new, old, "clusterIPs", path, errors);
        if is_headless(new) == is_headless(old) {
            only_secondary_added_or_removed(new, old, "ipFamilies", path, errors);
        }
    }
    let class = text(new, "loadBalancerClass");
    if is_load_balancer(new) && is_load_balancer(old) && class != text(old, "loadBalancerClass") {
        errors.push(FieldError::invalid(path.child("loadBalancerClass"), class, SET_ONCE));
    }
    rules::validate_load_balancer_class(new, path, errors);
    let port = "healthCheckNodePort";
    if needs_health_check(new) && needs_health_check(old) && at(new, port) != at(old, port) {
        errors.push(FieldError::forbidden(path.child(port), IMMUTABLE));
    }
}

/// The only permitted change to the list `name` is one between single-stack and dual-stack.
fn only_secondary_added_or_removed(
    new: &Value,
    old: &Value,
    name: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let after = list(new, name);
    let before = list(old, name);
    let fixed = if after.len() == before.len() { before.len() } else { before.len().min(1) };
    for i in (0..fixed).filter(|i| after.get(*i) != before.get(*i)) {
        errors.push(FieldError::invalid(path.child(name).index(i), at(new, name).clone(), SET_ONCE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn cluster_ips_and_health_check_port_are_immutable() {
        let plain = json!({"type": "ClusterIP", "clusterIPs": ["10.0.0.1"]});
        let balancer = |port: u16| {
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "clusterIPs": ["10.0.0.1"],
                "healthCheckNodePort": port})
        };
        let rows = [
            (plain.clone(), plain.clone(), vec![]),
            (json!({"clusterIPs": ["10.0.0.2"]}), plain.clone(), vec!["spec.clusterIPs[0]"]),
            (json!({"clusterIPs": ["None"]}), plain.clone(), vec!["spec.clusterIPs[0]"]),
            (json!({"type": "ExternalName"}), plain.clone(), vec![]),
            (balancer(30_001), balancer(30_000), vec!["spec.healthCheckNodePort"]),
            (balancer(30_001), plain, vec![]),
        ];
        for (new, old, expected) in rows {
            let mut errors = FieldErrors::new();
            validate(&new, &old, &FieldPath::new("spec"), &mut errors);
            let paths: Vec<&str> = errors.iter().map(|e| e.path.as_str()).collect();
            assert_eq!(paths, expected, "{new}");
        }
    }
}

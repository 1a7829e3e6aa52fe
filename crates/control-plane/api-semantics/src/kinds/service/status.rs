//! Validation of a Service's load balancer status.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::is_load_balancer;
use crate::check;
use crate::view::{at, has, list, text};

const INGRESS: &str = "status.loadBalancer.ingress";

/// Validates a status update.
pub(super) fn validate(new: &Value, old: &Value, errors: &mut FieldErrors) {
    let status = FieldPath::new("status");
    let balancer = status.child("loadBalancer");
    let path = balancer.child("ingress");
    let points = list(new, INGRESS);
    if !is_load_balancer(at(new, "spec")) && !points.is_empty() {
        let detail = "may only be used when `spec.type` is 'LoadBalancer'";
        errors.push(FieldError::forbidden(path, detail));
        return;
    }
    let existing: HashSet<&str> = list(old, INGRESS).iter().map(|point| text(point, "ip")).collect();
    for (i, point) in points.iter().enumerate() {
        self::ingress_point(point, &existing, &path.index(i), errors);
    }
}

fn ingress_point(point: &Value, existing: &HashSet<&str>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let ip = text(point, "ip");
    let host = text(point, "hostname");
    let at_mode = path.child("ipMode");
    if !ip.is_empty() {
        check::ip(ip, existing, &path.child("ip"), errors);
    }
    match (has(point, "ipMode"), ip.is_empty()) {
        (false, false) => {
            errors.push(FieldError::required(at_mode, "must be specified when `ip` is set"));
        }
        (true, true) => {
            errors.push(FieldError::forbidden(at_mode, "may not be specified when `ip` is not set"));
        }
        (true, false) => check::one_of(point, "ipMode", &["Proxy", "VIP"], path, errors),
        (false, true) => {}
    }
    if !host.is_empty() {
        let at_field = path.child("hostname");
        check::report_invalid(host, names::dns1123_subdomain(host), &at_field, errors);
        check::not_an_ip(host, &at_field, errors);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_load_balancers_have_ingress_status() {
        let service = |ty: &str, points: Value| json!({"spec": {"type": ty}, "status": {"loadBalancer": {"ingress": points}}});
        let rows = [
            ("ClusterIP", json!([]), vec![]),
            ("ClusterIP", json!([{"ip": "x"}]), vec!["status.loadBalancer.ingress"]),
            ("LoadBalancer", json!([{"ip": "192.0.2.1", "ipMode": "VIP"}, {"hostname": "a.b"}]), vec![]),
            ("LoadBalancer", json!([{"ip": "010.0.0.1", "ipMode": "VIP"}]), vec![]),
            (
                "LoadBalancer",
                json!([{"ip": "x", "ipMode": "Tunnel"}, {"ip": "192.0.2.1"}, {"ipMode": "VIP"}, {"hostname": "192.0.2.1"}]),
                vec![
                    "status.loadBalancer.ingress[0].ip",
                    "status.loadBalancer.ingress[0].ipMode",
                    "status.loadBalancer.ingress[1].ipMode",
                    "status.loadBalancer.ingress[2].ipMode",
                    "status.loadBalancer.ingress[3].hostname",
                ],
            ),
        ];
        let old = service("LoadBalancer", json!([{"ip": "010.0.0.1"}]));
        for (ty, points, expected) in rows {
            let mut errors = FieldErrors::new();
            validate(&service(ty, points.clone()), &old, &mut errors);
            let paths: Vec<&str> = errors.iter().map(|e| e.path.as_str()).collect();
            assert_eq!(paths, expected, "{points}");
        }
    }
}

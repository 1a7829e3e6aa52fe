//! Warnings about Services.

use coracle_api::{meta, names};
use serde_json::Value;

use super::rules::HINTS;
use super::{is_external_name, is_headless};
use crate::view::{at, has, list, text};

/// Warnings about a Service, in kube-apiserver's order.
pub(super) fn for_spec(object: &Value) -> Vec<String> {
    let spec = at(object, "spec");
    let mut out = Vec::new();
    if meta::annotation(object, HINTS).is_some() {
        out.push(format!(
            "annotation {HINTS} is deprecated, please use service.kubernetes.io/topology-mode instead"
        ));
    }
    let is_name = is_external_name(spec);
    let is_headless = is_headless(spec);
    addresses(spec, "clusterIPs", &mut out);
    if is_headless {
        for name in ["loadBalancerIP", "externalIPs"].into_iter().filter(|name| has(spec, name)) {
            out.push(format!("spec.{name} is ignored for headless services"));
        }
        if text(spec, "sessionAffinity") != "None" {
            out.push("spec.SessionAffinity is ignored for headless services".to_owned());
        }
    }
    addresses(spec, "externalIPs", &mut out);
    let has_external_ips = !list(spec, "externalIPs").is_empty();
    if has_external_ips && !is_headless && !is_name {
        out.push(
            "spec.externalIPs is deprecated and may no longer be implemented in some clusters".to_owned(),
        );
    }
    out.extend(names::ip_warning(text(spec, "loadBalancerIP"), "spec.loadBalancerIP"));
    for (i, range) in list(spec, "loadBalancerSourceRanges").iter().filter_map(Value::as_str).enumerate() {
        out.extend(names::cidr_warnings(range, format!("spec.loadBalancerSourceRanges[{i}]")));
    }
    if is_name && has_external_ips {
        out.push("spec.externalIPs is ignored when spec.type is \"ExternalName\"".to_owned());
    }
    if !is_name && !text(spec, "externalName").is_empty() {
        out.push("spec.externalName is ignored when spec.type is not \"ExternalName\"".to_owned());
    }
    if text(spec, "trafficDistribution") == "PreferClose" {
        out.push(
            "spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"".to_owned(),
        );
    }
    out
}

/// Warnings about the status of a Service.
pub(super) fn for_status(object: &Value) -> Vec<String> {
    let points = list(object, "status.loadBalancer.ingress").iter().enumerate();
    points
        .filter_map(|(i, point)| {
            names::ip_warning(text(point, "ip"), format!("status.loadBalancer.ingress[{i}]"))
        })
        .collect()
}

fn addresses(spec: &Value, name: &str, out: &mut Vec<String>) {
    for (i, ip) in list(spec, name).iter().filter_map(Value::as_str).enumerate() {
        out.extend(names::ip_warning(ip, format!("spec.{name}[{i}]")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn warnings_come_in_order() {
        let rows = [
            (json!({"type": "ClusterIP", "sessionAffinity": "None", "clusterIPs": ["10.0.0.1"]}), vec![]),
            (
                json!({"type": "LoadBalancer", "externalIPs": ["2001:db8:0::1"], "externalName": "a.b",
                    "loadBalancerIP": "FD00::1", "loadBalancerSourceRanges": ["2001:db8:0::/64"],
                    "trafficDistribution": "PreferClose"}),
                vec![
                    "spec.externalIPs[0]: ",
                    "spec.externalIPs is deprecated",
                    "spec.loadBalancerIP: ",
                    "spec.loadBalancerSourceRanges[0]: ",
                    "spec.externalName is ignored",
                    "spec.trafficDistribution: ",
                ],
            ),
            (
                json!({"type": "ClusterIP", "clusterIPs": ["None"], "externalIPs": ["192.0.2.1"], "loadBalancerIP": "192.0.2.1"}),
                vec!["spec.loadBalancerIP is", "spec.externalIPs is ignored", "spec.SessionAffinity"],
            ),
            (
                json!({"type": "ExternalName", "externalIPs": ["192.0.2.1"]}),
                vec!["spec.externalIPs is ignored"],
            ),
        ];
        for (spec, expected) in rows {
            let reported = for_spec(&json!({ "spec": spec }));
            assert_eq!(reported.len(), expected.len(), "{reported:?}");
            assert!(
                reported.iter().zip(expected).all(|(reported, start)| reported.starts_with(start)),
                "{reported:?}"
            );
        }
        let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": "FD00::1"}, {"hostname": "a"}]}}});
        assert_eq!(for_status(&status).len(), 1);
    }
}

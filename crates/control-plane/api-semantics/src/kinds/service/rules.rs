//! Validation of a Service's spec.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::{Value, json};

use super::{
    addresses, has_node_ports, is_exposed, is_external_name, is_headless, is_load_balancer,
    needs_health_check,
};
use crate::view::{at, has, int, list, text};
use crate::{check, metadata};

const TYPES: [&str; 4] = ["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
const NOT_FOR_EXTERNAL_NAME: &str = "may not be set for ExternalName services";
const ONLY_FOR_LOAD_BALANCER: &str = "may only be used when `type` is 'LoadBalancer'";
/// The maximum session affinity timeout, in seconds.
const AFFINITY_S_MAX: i64 = 86_400;
/// The old name of the annotation [`MODE`].
pub(super) const HINTS: &str = "service.kubernetes.io/topology-aware-hints";
const MODE: &str = "service.kubernetes.io/topology-mode";
/// The legacy annotation that `spec.loadBalancerSourceRanges` replaces.
const RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// Validates a Service. IPs that `old` had may stay even if invalid; it is `Null` on create.
pub(super) fn validate(object: &Value, old: &Value, errors: &mut FieldErrors) {
    let spec = at(object, "spec");
    let before = at(old, "spec");
    let path = FieldPath::new("spec");
    topology(object, errors);
    if list(spec, "ports").is_empty() && !is_headless(spec) && !is_external_name(spec) {
        errors.push(FieldError::required(path.child("ports"), ""));
    }
    type_requirements(spec, &path, errors);
    ports(spec, &path, errors);
    metadata::validate_label_map(at(spec, "selector"), &path.child("selector"), errors);
    affinity(spec, &path, errors);
    if !is_external_name(spec) {
        addresses::validate(spec, before, errors);
    }
    let external = path.child("externalIPs");
    let existing: HashSet<&str> = list(before, "externalIPs").iter().filter_map(Value::as_str).collect();
    for (i, ip) in list(spec, "externalIPs").iter().enumerate() {
        let ip = ip.as_str().unwrap_or_default();
        let item = external.index(i);
        let errors_before = errors.len();
        check::ip(ip, &existing, &item, errors);
        if errors.len() == errors_before {
            check::report_invalid(ip, names::non_special_ip(ip), &item, errors);
        }
    }
    check::one_of(spec, "type", &TYPES, &path, errors);
    port_conflicts(spec, &path, errors);
    source_ranges(object, old, &path, errors);
    if has(spec, "allocateLoadBalancerNodePorts") && !is_load_balancer(spec) {
        errors
            .push(FieldError::forbidden(path.child("allocateLoadBalancerNodePorts"), ONLY_FOR_LOAD_BALANCER));
    }
    validate_load_balancer_class(spec, &path, errors);
    traffic(spec, &path, errors);
}

/// The old and new topology annotations must agree.
fn topology(object: &Value, errors: &mut FieldErrors) {
    let hints = meta::annotation(object, HINTS);
    let mode = meta::annotation(object, MODE);
    if let (Some(hints), Some(mode)) = (hints, mode)
        && hints != mode
    {
        let detail = format!("must match annotations[{HINTS}] when both are specified");
        errors.push(FieldError::invalid(format!("metadata.annotations[{MODE}]"), mode, detail));
    }
}

fn type_requirements(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if has_node_ports(spec) && is_headless(spec) {
        let detail = format!("may not be set to 'None' for {} services", text(spec, "type"));
        errors.push(FieldError::invalid(path.child("clusterIPs").index(0), "None", detail));
    }
    if is_external_name(spec) {
        for name in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            if has(spec, name) {
                errors.push(FieldError::forbidden(path.child(name), NOT_FOR_EXTERNAL_NAME));
            }
        }
        let name = text(spec, "externalName");
        let name = name.strip_suffix('.').unwrap_or(name);
        if name.is_empty() {
            errors.push(FieldError::required(path.child("externalName"), ""));
        } else {
            check::report_invalid(name, names::dns1123_subdomain(name), &path.child("externalName"), errors);
        }
    }
}

fn ports(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("ports");
    let all = list(spec, "ports");
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, port) in all.iter().enumerate() {
        let item = path.index(i);
        let name = text(port, "name");
        if name.is_empty() && all.len() > 1 {
            errors.push(FieldError::required(item.child("name"), ""));
        } else if !name.is_empty() {
            check::report_invalid(name, names::dns1123_label(name), &item.child("name"), errors);
            if seen.contains(&name) {
                errors.push(FieldError::duplicate(item.child("name"), name));
            }
            seen.insert(name);
        }
        check::port(int(port, "port").unwrap_or_default(), &item.child("port"), errors);
        check::required_one_of(port, "protocol", &["SCTP", "TCP", "UDP"], &item, errors);
        check::port_or_name(at(port, "targetPort"), &item.child("targetPort"), errors);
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

fn affinity(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::required_one_of(spec, "sessionAffinity", &["ClientIP", "None"], path, errors);
    if text(spec, "sessionAffinity") != "ClientIP" {
        return;
    }
    let config = path.child("sessionAffinityConfig");
    let client = config.child("clientIP");
    let seconds = int(spec, "sessionAffinityConfig.clientIP.timeoutSeconds").unwrap_or_default();
    if !(1..=AFFINITY_S_MAX).contains(&seconds) {
        let detail = format!("must be greater than 0 and less than {AFFINITY_S_MAX}");
        errors.push(FieldError::invalid(client.child("timeoutSeconds"), seconds, detail));
    }
}

/// Rejects duplicate ports, and node ports on a `ClusterIP` Service.
fn port_conflicts(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("ports");
    let all = list(spec, "ports");
    let node_port = |port: &Value| int(port, "nodePort").unwrap_or_default();
    let is_cluster_ip = text(spec, "type") == "ClusterIP";
    for (i, _) in all.iter().enumerate().filter(|(_, p)| is_cluster_ip && node_port(p) != 0) {
        let detail = "may not be used when `type` is 'ClusterIP'";
        errors.push(FieldError::forbidden(path.index(i).child("nodePort"), detail));
    }
    for i in check::duplicate_indices(all.iter().map(|port| (node_port(port), text(port, "protocol")))) {
        if node_port(&all[i]) != 0 {
            errors.push(FieldError::duplicate(path.index(i).child("nodePort"), node_port(&all[i])));
        }
    }
    for i in check::duplicate_indices(all.iter().map(|port| (int(port, "port"), text(port, "protocol")))) {
        let shown = json!({"Name": "", "Protocol": text(&all[i], "protocol"), "AppProtocol": null,
            "Port": int(&all[i], "port"), "TargetPort": 0, "NodePort": 0});
        errors.push(FieldError::duplicate(path.index(i), shown));
    }
}

/// Validates a load balancer's source ranges, ignoring surrounding whitespace.
fn source_ranges(object: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let trimmed = |range: &Value| range.as_str().unwrap_or_default().trim().to_owned();
    let spec = at(object, "spec");
    let at_field = path.child("LoadBalancerSourceRanges");
    let ranges = list(spec, "loadBalancerSourceRanges");
    if !ranges.is_empty() {
        if !is_load_balancer(spec) {
            errors.push(FieldError::forbidden(at_field, ONLY_FOR_LOAD_BALANCER));
        }
        let existing: HashSet<String> =
            list(old, "spec.loadBalancerSourceRanges").iter().map(trimmed).collect();
        for (i, range) in
            ranges.iter().map(trimmed).enumerate().filter(|(_, range)| !existing.contains(range))
        {
            check::cidr(&range, &HashSet::new(), &at_field.index(i), errors);
        }
        return;
    }
    let Some(annotation) = meta::annotation(object, RANGES) else { return };
    let metadata = FieldPath::new("metadata");
    let annotations = metadata.child("annotations");
    let at_field = annotations.key(RANGES);
    if !is_load_balancer(spec) {
        errors.push(FieldError::forbidden(at_field, ONLY_FOR_LOAD_BALANCER));
    }
    let is_new = meta::annotation(old, RANGES) != Some(annotation);
    for range in annotation.split(',').filter(|_| is_new && !annotation.trim().is_empty()).map(str::trim) {
        check::cidr(range, &HashSet::new(), &at_field, errors);
    }
}

/// Only load balancers have a class.
pub(super) fn validate_load_balancer_class(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let class = text(spec, "loadBalancerClass");
    let at_field = path.child("loadBalancerClass");
    if !has(spec, "loadBalancerClass") {
        return;
    }
    if is_load_balancer(spec) {
        check::report_invalid(class, names::qualified_name(class), &at_field, errors);
    } else {
        errors.push(FieldError::forbidden(at_field, ONLY_FOR_LOAD_BALANCER));
    }
}

/// Validates the traffic policies, `healthCheckNodePort` and `trafficDistribution`.
fn traffic(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let policy = text(spec, "externalTrafficPolicy");
    let at_field = path.child("externalTrafficPolicy");
    if is_exposed(spec) {
        check::required_one_of(spec, "externalTrafficPolicy", &["Cluster", "Local"], path, errors);
    } else if !policy.is_empty() {
        let detail = "may only be set for externally-accessible services";
        errors.push(FieldError::invalid(at_field, policy, detail));
    }
    let health = int(spec, "healthCheckNodePort").unwrap_or_default();
    let at_field = path.child("healthCheckNodePort");
    match (needs_health_check(spec), health) {
        (false, 0) => {}
        (false, _) => {
            let detail =
                "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
            errors.push(FieldError::invalid(at_field, health, detail));
        }
        (true, 0) => errors.push(FieldError::required(at_field, "")),
        (true, _) => check::port(health, &at_field, errors),
    }
    check::one_of(spec, "internalTrafficPolicy", &["Cluster", "Local"], path, errors);
    if !has(spec, "internalTrafficPolicy") && (has_node_ports(spec) || text(spec, "type") == "ClusterIP") {
        errors.push(FieldError::required(path.child("internalTrafficPolicy"), ""));
    }
    let known = ["PreferClose", "PreferSameNode", "PreferSameZone"];
    check::one_of(spec, "trafficDistribution", &known, path, errors);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_checked() {
        let good = json!({"type": "ClusterIP", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
            "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"], "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack",
            "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}]});
        let with = |extra: Value| {
            let mut spec = good.clone();
            spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            spec
        };
        let rows = [
            (json!({}), vec![]),
            (json!({"ports": []}), vec!["spec.ports"]),
            (json!({"clusterIP": "x", "clusterIPs": ["x"]}), vec!["spec.clusterIPs[0]"]),
            (
                json!({"sessionAffinity": "ClientIP"}),
                vec!["spec.sessionAffinityConfig.clientIP.timeoutSeconds"],
            ),
            (json!({"externalTrafficPolicy": "Local"}), vec!["spec.externalTrafficPolicy"]),
            (json!({"loadBalancerClass": "a b"}), vec!["spec.loadBalancerClass"]),
            (json!({"loadBalancerSourceRanges": ["10.0.0.0/8"]}), vec!["spec.LoadBalancerSourceRanges"]),
            (
                json!({"externalIPs": ["127.0.0.1", "::ffff:192.0.2.1"], "externalTrafficPolicy": "Cluster"}),
                vec!["spec.externalIPs[0]", "spec.externalIPs[1]"],
            ),
            (json!({"type": "NodePort"}), vec!["spec.externalTrafficPolicy"]),
            (json!({"type": "Carrier"}), vec!["spec.type"]),
            (
                json!({"internalTrafficPolicy": "", "trafficDistribution": ""}),
                vec!["spec.internalTrafficPolicy", "spec.trafficDistribution"],
            ),
            (
                json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 10250, "protocol": "TCP", "targetPort": 1}]}),
                vec!["spec.healthCheckNodePort"],
            ),
            (
                json!({"type": "LoadBalancer", "externalTrafficPolicy": "Cluster", "loadBalancerSourceRanges": [" 10.0.0.0/8", "10.0.0.1/8"]}),
                vec!["spec.LoadBalancerSourceRanges[1]"],
            ),
        ];
        for (extra, expected) in rows {
            let mut errors = FieldErrors::new();
            validate(&json!({"spec": with(extra.clone())}), &Value::Null, &mut errors);
            let paths: Vec<&str> = errors.iter().map(|e| e.path.as_str()).collect();
            assert_eq!(paths, expected, "{extra}");
        }
    }

    #[test]
    fn annotations_are_checked_like_fields() {
        let errors_before = |annotations: Value, old: Value| {
            let service = |annotations: Value| json!({"metadata": {"annotations": annotations}, "spec": {"type": "LoadBalancer", "clusterIPs": ["None"]}});
            let mut errors = FieldErrors::new();
            validate(&service(annotations), &service(old), &mut errors);
            errors
                .iter()
                .filter(|e| e.path.starts_with("metadata"))
                .map(|e| e.path.clone())
                .collect::<Vec<_>>()
        };
        assert!(
            errors_before(
                json!({ RANGES: "10.0.0.0/8, 192.0.2.0/24", HINTS: "auto", MODE: "auto" }),
                json!({})
            )
            .is_empty()
        );
        assert_eq!(
            errors_before(json!({ HINTS: "auto", MODE: "none" }), json!({})),
            [format!("metadata.annotations[{MODE}]")]
        );
        assert_eq!(
            errors_before(json!({ RANGES: "x" }), json!({})),
            [format!("metadata.annotations[{RANGES}]")]
        );
        assert!(errors_before(json!({ RANGES: "x" }), json!({ RANGES: "x" })).is_empty());
    }
}

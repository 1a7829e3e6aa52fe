//! Prepares a Service update: keeps node ports that the request omits, and drops fields that the new type
//! does not use. Such a field stays if the request also changed it, so that validation rejects it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use super::addresses::is_unchanged;
use super::{has_node_ports, is_exposed, is_external_name, is_load_balancer, needs_health_check};
use crate::view::{at, flag, has, int, list, list_mut, object_mut, text};

const ALLOCATED: &str = "allocateLoadBalancerNodePorts";
const HEALTH: &str = "healthCheckNodePort";

/// Gives each port without a node port that of the old port with the same name.
pub(super) fn keep_node_ports(new: &mut Value, old: &Value) {
    let allocates = |spec: &Value| {
        has_node_ports(spec) && (!is_load_balancer(spec) || !has(spec, ALLOCATED) || flag(spec, ALLOCATED))
    };
    if allocates(new) && allocates(old) {
        let taken: BTreeSet<i64> = node_ports(new).intersection(&node_ports(old)).copied().collect();
        let named: BTreeMap<&str, i64> =
            list(old, "ports").iter().map(|port| (text(port, "name"), node_port(port))).collect();
        for port in list_mut(new, "ports").iter_mut().filter(|port| node_port(port) == 0) {
            let before = named.get(text(port, "name")).filter(|number| **number != 0);
            let free = before.filter(|number| !taken.contains(number)).copied();
            if let (Some(number), Some(port)) = (free, port.as_object_mut()) {
                port.insert("nodePort".to_owned(), json!(number));
            }
        }
    }
    if needs_health_check(new) && needs_health_check(old) && int(new, HEALTH).unwrap_or_default() == 0 {
        crate::view::restore_field(new, old, HEALTH);
    }
}

/// Drops fields that the old type used and the new one does not.
pub(super) fn drop_unused(service: &mut Value, old: &Value) {
    let old = at(old, "spec");
    let Some(spec) = service.get_mut("spec") else { return };
    let no_longer = |had: fn(&Value) -> bool, spec: &Value| had(old) && !had(spec);
    let mut unused: Vec<&[&str]> = Vec::new();
    if no_longer(|spec: &Value| !is_external_name(spec), spec) {
        unused.extend([&["clusterIP", "clusterIPs"][..], &["ipFamilies"], &["ipFamilyPolicy"]]);
    }
    if no_longer(needs_health_check, spec) {
        unused.push(&[HEALTH]);
    }
    if no_longer(is_load_balancer, spec) {
        unused.extend([&[ALLOCATED][..], &["loadBalancerClass"]]);
    }
    if no_longer(is_exposed, spec) {
        unused.push(&["externalTrafficPolicy"]);
    }
    if no_longer(has_node_ports, spec) && node_ports(spec).is_subset(&node_ports(old)) {
        for port in list_mut(spec, "ports").iter_mut().filter_map(Value::as_object_mut) {
            port.remove("nodePort");
        }
    }
    if let Some(spec) = spec.as_object_mut() {
        for names in unused {
            if names.iter().all(|name| is_unchanged(spec, old, name)) {
                for name in names {
                    spec.remove(*name);
                }
            }
        }
    }
    let is_balancer = is_load_balancer(spec);
    if let (false, Some(status)) = (is_balancer, object_mut(service, "status")) {
        status.insert("loadBalancer".to_owned(), Value::Object(Map::new()));
    }
}

fn node_port(port: &Value) -> i64 {
    int(port, "nodePort").unwrap_or_default()
}

fn node_ports(spec: &Value) -> BTreeSet<i64> {
    list(spec, "ports").iter().map(node_port).filter(|number| *number != 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preserves_node_ports_by_port_name() {
        let spec = |ports: Value| json!({"type": "NodePort", "ports": ports});
        let old = spec(
            json!([{"name": "a", "port": 80, "nodePort": 30_080}, {"name": "b", "port": 81, "nodePort": 30_081}]),
        );
        let rows = [
            (json!([{"name": "a", "port": 90}]), vec![30_080]),
            (json!([{"name": "c", "port": 80}]), vec![0]),
            (
                json!([{"name": "a", "port": 80}, {"name": "b", "port": 81, "nodePort": 30_080}]),
                vec![0, 30_080],
            ),
            (json!([{"name": "a", "port": 80, "nodePort": 30_090}]), vec![30_090]),
        ];
        for (ports, expected) in rows {
            let mut new = spec(ports);
            keep_node_ports(&mut new, &old);
            assert_eq!(list(&new, "ports").iter().map(node_port).collect::<Vec<_>>(), expected, "{new}");
        }
        let mut unwanted =
            json!({"type": "LoadBalancer", ALLOCATED: false, "ports": [{"name": "a", "port": 80}]});
        keep_node_ports(&mut unwanted, &old);
        assert_eq!(node_port(&unwanted["ports"][0]), 0);
    }

    #[test]
    fn type_change_clears_unused_fields() {
        let address = json!({"clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"]});
        let with = |extra: Value| {
            let mut spec = address.clone();
            spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            spec
        };
        let balancer = with(
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerClass": "a/b",
            HEALTH: 30_001, ALLOCATED: true, "ports": [{"port": 80, "nodePort": 30_080}]}),
        );
        let turned = |old: &Value, changes: Value| {
            let mut new = old.clone();
            new.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            let mut new =
                json!({"spec": new, "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
            drop_unused(&mut new, &json!({"spec": old}));
            new
        };
        let rows = [
            (
                turned(&balancer, json!({"type": "NodePort"})),
                with(
                    json!({"type": "NodePort", "externalTrafficPolicy": "Local", "ports": [{"port": 80, "nodePort": 30_080}]}),
                ),
            ),
            (
                turned(&balancer, json!({"type": "ClusterIP"})),
                with(json!({"type": "ClusterIP", "ports": [{"port": 80}]})),
            ),
            (
                turned(&balancer, json!({"type": "ClusterIP", "externalIPs": ["192.0.2.1"]})),
                with(
                    json!({"type": "ClusterIP", "externalIPs": ["192.0.2.1"], "externalTrafficPolicy": "Local",
                    "ports": [{"port": 80}]}),
                ),
            ),
            (
                turned(&balancer, json!({"type": "ExternalName", "loadBalancerClass": "c/d"})),
                json!({"type": "ExternalName", "loadBalancerClass": "c/d", "ports": [{"port": 80}]}),
            ),
        ];
        for (new, spec) in rows {
            assert_eq!(new, json!({"spec": spec, "status": {"loadBalancer": {}}}));
        }
        let outside = with(
            json!({"type": "ClusterIP", "externalIPs": ["192.0.2.1"], "externalTrafficPolicy": "Cluster"}),
        );
        let inside = turned(&outside, json!({"externalIPs": []}));
        assert!(!has(&inside, "spec.externalTrafficPolicy"));
    }
}

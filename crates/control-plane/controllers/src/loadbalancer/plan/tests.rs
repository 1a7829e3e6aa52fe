//! Tests of address and port assignment.

use coracle_objects::action::Action;
use serde_json::{Value, json};

use super::*;
use crate::testing::{at, meta};

fn node(name: &str, address: &str, ready: &str) -> Arc<Node> {
    let status = json!({
        "conditions": [{"type": "Ready", "status": ready}],
        "addresses": [{"type": "InternalIP", "address": address}],
    });
    Arc::new(serde_json::from_value(json!({"metadata": meta(name), "status": status})).unwrap())
}

fn cluster(range: Option<&str>) -> Snapshot {
    let nodes =
        vec![node("n1", "10.1.0.1", "True"), node("n2", "10.1.0.2", "True"), node("n3", "10.1.0.3", "False")];
    Snapshot { services: Vec::new(), nodes, range: range.map(|range| range.parse().unwrap()) }
}

/// Adds a Service. Age follows the name's alphabetical order: `a` is the oldest.
fn add(snapshot: &mut Snapshot, name: &str, ports: &str, mut spec: Value) {
    let port = |text: &str| {
        let (port, protocol) = text.split_once('/').unwrap_or((text, "TCP"));
        json!({"port": port.parse::<u16>().unwrap(), "protocol": protocol})
    };
    spec["ports"] = ports.split(' ').map(port).collect();
    spec["type"] = "LoadBalancer".into();
    let service = serde_json::from_value(json!({"metadata": meta(name), "spec": spec})).unwrap();
    snapshot.services.push((Arc::new(service), Vec::new()));
}

/// Applies a plan, checks that no second one is needed, and returns its warnings.
fn settle(snapshot: &mut Snapshot) -> Vec<String> {
    let mut warnings = Vec::new();
    for action in plan(snapshot, at(0)).actions {
        match action {
            Action::Write(Write::Update { target, object, .. }) => {
                let mut services = snapshot.services.iter_mut();
                let found = services.find(|(service, _)| object::name(&service.metadata) == target.name);
                found.unwrap().0 = Arc::new(serde_json::from_value(object).unwrap());
            }
            Action::Event { severity: Severity::Warning, message, .. } => warnings.push(message),
            _ => {}
        }
    }
    assert_eq!(plan(snapshot, at(1)).actions, []);
    warnings
}

/// For each Service, its addresses and the ports that are served.
fn assignments(snapshot: &Snapshot) -> Vec<String> {
    let show = |service: &Service| {
        let addresses = ingress(service).iter().filter_map(|entry| entry.ip.clone());
        let ports = ingress(service).iter().take(1).flat_map(|entry| entry.ports.iter().flatten());
        let ports = ports.filter(|port| port.error.is_none()).map(|port| port.port.to_string());
        addresses.chain(ports).collect::<Vec<_>>().join(" ")
    };
    snapshot.services.iter().map(|(service, _)| show(service)).collect()
}

#[test]
fn port_stays_with_holder_then_passes_to_oldest_service() {
    let mut snapshot = cluster(None);
    add(&mut snapshot, "c", "80", json!({}));
    assert_eq!(settle(&mut snapshot), [""; 0]);
    add(&mut snapshot, "b", "80 80/UDP 81/SCTP", json!({}));
    add(&mut snapshot, "a", "80", json!({}));
    let in_use = "port 80/TCP is in use by Service ns/c";
    assert_eq!(settle(&mut snapshot), [in_use, &format!("{in_use}; port 81/SCTP is neither TCP nor UDP")]);
    assert_eq!(assignments(&snapshot), ["10.1.0.1 10.1.0.2 80", "10.1.0.1 10.1.0.2 80", ""]);
    snapshot.services.remove(0);
    settle(&mut snapshot);
    assert_eq!(assignments(&snapshot)[1], "10.1.0.1 10.1.0.2 80");
    assert_eq!(condition(&snapshot.services[1].0), None);
}

#[test]
fn selects_serving_nodes() {
    let slice = json!({"addressType": "IPv4", "endpoints": [
        {"addresses": ["10.128.0.1"], "nodeName": "n1", "conditions": {"ready": false}},
        {"addresses": ["10.128.0.2"], "nodeName": "n2"},
    ]});
    for (spec, expected, warnings) in [
        (json!({"externalTrafficPolicy": "Local"}), "10.1.0.2 80", 0),
        (json!({"loadBalancerIP": "10.1.0.1"}), "10.1.0.1 80", 0),
        (json!({"loadBalancerIP": "10.1.0.3"}), "", 1),
        (json!({"loadBalancerClass": "example.com/other"}), "", 0),
    ] {
        let mut snapshot = cluster(None);
        add(&mut snapshot, "a", "80", spec);
        snapshot.services[0].1.push(Arc::new(serde_json::from_value(slice.clone()).unwrap()));
        assert_eq!(settle(&mut snapshot).len(), warnings);
        assert_eq!(assignments(&snapshot), [expected]);
    }
}

#[test]
fn pool_addresses_are_retained_requested_and_exhausted() {
    let mut snapshot = cluster(Some("192.0.2.0/30"));
    add(&mut snapshot, "z", "80", json!({"loadBalancerIP": "192.0.2.2"}));
    add(&mut snapshot, "y", "80", json!({}));
    settle(&mut snapshot);
    add(&mut snapshot, "a", "80", json!({}));
    add(&mut snapshot, "b", "80", json!({"loadBalancerIP": "192.0.2.1"}));
    add(&mut snapshot, "c", "80", json!({"loadBalancerIP": "192.0.3.1"}));
    let expected = [
        "no free address in range 192.0.2.0/30",
        "loadBalancerIP 192.0.2.1 is in use by Service ns/y",
        "loadBalancerIP 192.0.3.1 is not in the range 192.0.2.0/30",
    ];
    assert_eq!(settle(&mut snapshot), expected);
    assert_eq!(assignments(&snapshot), ["192.0.2.2 80", "192.0.2.1 80", "", "", ""]);
}

#[test]
fn a_cluster_without_nodes_assigns_nothing() {
    for range in [None, Some("192.0.2.0/24")] {
        let mut snapshot = Snapshot { nodes: Vec::new(), ..cluster(range) };
        add(&mut snapshot, "a", "80", json!({}));
        assert_eq!(plan(&snapshot, at(0)).actions, []);
    }
    let mut snapshot = cluster(None);
    add(&mut snapshot, "a", "80", json!({}));
    settle(&mut snapshot);
    snapshot.nodes.clear();
    settle(&mut snapshot);
    assert_eq!(assignments(&snapshot), [""]);
}

#[test]
fn a_service_of_another_type_loses_the_condition() {
    let mut snapshot = cluster(None);
    add(&mut snapshot, "a", "80/SCTP", json!({}));
    settle(&mut snapshot);
    Arc::make_mut(&mut snapshot.services[0].0).spec.as_mut().unwrap().type_ = Some("ClusterIP".into());
    assert!(is_relevant(&snapshot.services[0].0));
    settle(&mut snapshot);
    assert!(!is_relevant(&snapshot.services[0].0));
}

//! Tests of connectivity under NetworkPolicies.

use serde_json::{Value, json};

use super::*;

/// Name and namespace, labels, address, node, and the number of the port `main`.
const PODS: [(&str, &str, &str, &str, &str, i32); 5] = [
    ("web", "shop", "web", "10.128.0.2", "a", 8080),
    ("web-new", "shop", "web", "10.128.0.3", "a", 9090),
    ("db", "shop", "db", "10.128.64.2", "b", 5432),
    ("ops", "ops", "tool", "10.128.64.3", "b", 22),
    ("ops-db", "ops", "db", "10.128.0.4", "a", 5432),
];

fn pod(name: &str, namespace: &str, app: &str, address: &str, node: &str, port: i32) -> core::Pod {
    let ports = json!([{"name": "main", "containerPort": port}]);
    serde_json::from_value(json!({
        "metadata": {"name": name, "namespace": namespace, "uid": name, "labels": {"app": app}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": ports}]},
        "status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}]},
    }))
    .unwrap()
}

fn policy(namespace: &str, spec: &Value) -> NetworkPolicy {
    serde_json::from_value(json!({"metadata": {"name": "p", "namespace": namespace}, "spec": spec})).unwrap()
}

fn decide(policies: &[NetworkPolicy], extra: &[core::Pod], node: &str) -> Rules {
    let namespaces = ["shop", "ops"].map(|name| -> core::Namespace {
        serde_json::from_value(json!({"metadata": {"name": name, "labels": {"team": name}}})).unwrap()
    });
    let pods = PODS.map(|(name, namespace, app, address, node, port)| {
        Pod::from(&pod(name, namespace, app, address, node, port))
    });
    let extra: Vec<Pod> = extra.iter().map(Pod::from).collect();
    let pods: Vec<&Pod> = pods.iter().chain(&extra).collect();
    rules(policies, &namespaces, &pods, node)
}

/// Whether a direction's rules allow traffic with a peer at a destination port.
fn passes(
    rules: &Rules,
    direction: Option<&Vec<Allowance>>,
    peer: &str,
    protocol: Protocol,
    port: u16,
) -> bool {
    let is_meant =
        |range: &PortRange| range.protocol == protocol && (range.first..=range.last).contains(&port);
    direction.is_none_or(|allowances| {
        allowances.iter().any(|one| {
            rules.peers[one.peers as usize].contains(&peer.parse().unwrap())
                && (one.ports.is_empty() || one.ports.iter().any(is_meant))
        })
    })
}

#[test]
fn selectors_match_dns_server_as_coredns_pod() {
    let system = json!({"name": "kube-system", "labels": {"kubernetes.io/metadata.name": "kube-system"}});
    let namespaces: [core::Namespace; 1] = [serde_json::from_value(json!({"metadata": system})).unwrap()];
    let web = Pod::from(&pod("web", "shop", "web", "10.128.0.2", "a", 8080));
    let server = Pod::name_server([10, 0, 0, 10].into());
    let dns = json!({
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
        "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
    });
    for (rule, expected) in [
        (json!({"to": [dns], "ports": [{"protocol": "UDP", "port": 53}]}), true),
        (json!({"to": [dns], "ports": [{"protocol": "UDP", "port": "dns"}]}), true),
        (json!({"ports": [{"protocol": "UDP", "port": 53}]}), true),
        (json!({"to": [dns], "ports": [{"protocol": "TCP", "port": 53}]}), false),
        (json!({"to": [{"podSelector": {}}]}), false),
    ] {
        let policy = policy("shop", &json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [rule]}));
        let decided = rules(&[policy], &namespaces, &[&web, &server], "a");
        let egress = decided.pods[0].egress.as_ref();
        assert_eq!(passes(&decided, egress, "10.0.0.10", Protocol::Udp, 53), expected, "{rule}");
    }
}

/// For each row: whether the policy lets an address connect to `web` (8080) over TCP.
#[test]
fn ingress() {
    const DB: &str = "10.128.64.2";
    const OPS: &str = "10.128.64.3";
    const OPS_DB: &str = "10.128.0.4";
    const OUTSIDE: &str = "203.0.113.7";
    let from = |peer: Value| json!({"podSelector": {}, "ingress": [{"from": [peer]}]});
    let at = |port: Value| json!({"podSelector": {}, "ingress": [{"ports": [port]}]});
    let block = json!({"ipBlock": {"cidr": "203.0.113.0/24", "except": ["203.0.113.0/30"]}});
    let both = json!({"namespaceSelector": {"matchLabels": {"team": "ops"}}, "podSelector": {"matchLabels": {"app": "db"}}});
    let one_of_two = json!([{"namespaceSelector": {"matchLabels": {"team": "ops"}}}, {"podSelector": {"matchLabels": {"app": "db"}}}]);
    let rows: [(&str, Value, &[&str]); 17] = [
        ("no rule", json!({"podSelector": {}}), &[]),
        ("an empty rule", json!({"podSelector": {}, "ingress": [{}]}), &[DB, OPS, OPS_DB, OUTSIDE]),
        ("of others", json!({"podSelector": {"matchLabels": {"app": "db"}}}), &[DB, OPS, OPS_DB, OUTSIDE]),
        ("egress only", json!({"podSelector": {}, "policyTypes": ["Egress"]}), &[DB, OPS, OPS_DB, OUTSIDE]),
        ("pods of the namespace", from(json!({"podSelector": {}})), &[DB]),
        ("labels", from(json!({"podSelector": {"matchLabels": {"app": "tool"}}})), &[]),
        ("a namespace", from(json!({"namespaceSelector": {"matchLabels": {"team": "ops"}}})), &[OPS, OPS_DB]),
        ("every namespace", from(json!({"namespaceSelector": {}})), &[DB, OPS, OPS_DB]),
        ("both", from(both), &[OPS_DB]),
        ("one of two", json!({"podSelector": {}, "ingress": [{"from": one_of_two}]}), &[DB, OPS, OPS_DB]),
        ("a range", from(block), &[OUTSIDE]),
        (
            "an exception",
            from(json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}})),
            &[OUTSIDE],
        ),
        ("a port", at(json!({"port": 8080})), &[DB, OPS, OPS_DB, OUTSIDE]),
        ("another port", at(json!({"port": 80})), &[]),
        ("ports", at(json!({"port": 8000, "endPort": 8100})), &[DB, OPS, OPS_DB, OUTSIDE]),
        ("a name", at(json!({"port": "main"})), &[DB, OPS, OPS_DB, OUTSIDE]),
        ("another protocol", at(json!({"protocol": "UDP"})), &[]),
    ];
    for (what, spec, let_in) in rows {
        let rules = decide(&[policy("shop", &spec)], &[], "a");
        let web = rules.pods.iter().find(|pod| pod.uid == "web").unwrap();
        for peer in [DB, OPS, OPS_DB, OUTSIDE] {
            let passes = passes(&rules, web.ingress.as_ref(), peer, Protocol::Tcp, 8080);
            assert_eq!(passes, let_in.contains(&peer), "{what}: {peer}");
        }
    }
}

#[test]
fn egress_resolves_named_ports_per_pod() {
    let spec = json!({"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Egress"], "egress": [
        {"to": [{"podSelector": {}}], "ports": [{"port": "main"}, {"port": 53, "protocol": "UDP"}]}]});
    let rules = decide(&[policy("shop", &spec)], &[], "a");
    let web = &rules.pods[0];
    assert_eq!((web.uid.as_str(), &web.ingress), ("web", &None));
    for (peer, protocol, port, want) in [
        ("10.128.64.2", Protocol::Tcp, 5432, true),
        ("10.128.64.2", Protocol::Tcp, 9090, false),
        ("10.128.0.3", Protocol::Tcp, 9090, true),
        ("10.128.0.3", Protocol::Tcp, 5432, false),
        ("10.128.0.3", Protocol::Udp, 53, true),
        ("10.128.0.4", Protocol::Tcp, 5432, false),
        ("10.128.0.4", Protocol::Udp, 53, false),
    ] {
        assert_eq!(passes(&rules, web.egress.as_ref(), peer, protocol, port), want, "{peer} {port}");
    }
}

#[test]
fn policies_are_additive() {
    let allow = |app: &str| {
        let peer = json!({"podSelector": {"matchLabels": {"app": app}}});
        policy("shop", &json!({"podSelector": {}, "ingress": [{"from": [peer]}]}))
    };
    let nothing = policy("shop", &json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}));
    let rules = decide(&[allow("db"), nothing, allow("web")], &[], "a");
    let web = &rules.pods[0];
    for (peer, want) in [("10.128.64.2", true), ("10.128.0.3", true), ("10.128.64.3", false)] {
        assert_eq!(passes(&rules, web.ingress.as_ref(), peer, Protocol::Tcp, 1), want, "{peer}");
        assert!(!passes(&rules, web.egress.as_ref(), peer, Protocol::Tcp, 1), "{peer}");
    }
}

#[test]
fn node_gets_rules_for_its_pods_with_policies() {
    assert_eq!(decide(&[], &[], "a"), Rules::default());
    let none_selected = policy("shop", &json!({"podSelector": {"matchLabels": {"app": "none"}}}));
    let rules = decide(&[none_selected], &[], "a");
    assert_eq!(rules.namespaces, ["shop"]);
    let free = |name: &str| PodRules {
        namespace: "shop".to_owned(),
        name: name.to_owned(),
        uid: name.to_owned(),
        ..PodRules::default()
    };
    assert_eq!(rules.pods, [free("web"), free("web-new")]);
    assert!(rules.peers.is_empty());
}

#[test]
fn host_network_and_terminated_pods_are_not_peers() {
    let mut host = pod("host", "shop", "web", "192.0.2.1", "a", 1);
    host.spec.as_mut().unwrap().host_network = Some(true);
    let mut ended = pod("ended", "shop", "web", "10.128.0.9", "a", 1);
    ended.status.as_mut().unwrap().phase = Some("Succeeded".to_owned());
    let mut mirror = pod("mirror", "shop", "web", "10.128.0.8", "a", 1);
    mirror.metadata.annotations = Some([(MIRROR.to_owned(), "hash".to_owned())].into());
    let spec = json!({"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]});
    let rules = decide(&[policy("shop", &spec)], &[host, ended, mirror], "a");
    let uids: Vec<&str> = rules.pods.iter().map(|pod| pod.uid.as_str()).collect();
    assert_eq!(uids, ["ended", "hash", "web", "web-new"]);
    let peers: Vec<String> = rules.peers[0].addresses.iter().map(ToString::to_string).collect();
    assert_eq!(peers, ["10.128.0.2", "10.128.0.3", "10.128.0.8", "10.128.64.2"]);
}

#[test]
fn invalid_cidr_allows_nothing() {
    for block in [json!({"cidr": "10.0.0.0/33"}), json!({"cidr": "10.0.0.0/8", "except": ["10.0.0.0"]})] {
        let spec = json!({"podSelector": {}, "ingress": [{"from": [{"ipBlock": block}]}]});
        let rules = decide(&[policy("shop", &spec)], &[], "a");
        assert!(!passes(&rules, rules.pods[0].ingress.as_ref(), "10.1.1.1", Protocol::Tcp, 1), "{block}");
    }
}

// Threat model: Blocked routing updates
#[test]
fn oversized_policy_allows_less_and_does_not_affect_others() {
    let extra: Vec<_> =
        (0..200).map(|n| pod(&format!("p{n}"), "shop", "web", "10.128.1.1", "a", 80)).collect();
    let huge = policy("shop", &json!({"ingress": vec![json!({}); 5000], "egress": [{}]}));
    let rules = decide(&[huge, policy("ops", &json!({"ingress": [{}]}))], &extra, "a");
    assert_eq!(rules.truncated, [("shop".to_owned(), "p".to_owned())]);
    let other = &rules.pods[0];
    let limited = &rules.pods[1];
    assert!(passes(&rules, other.ingress.as_ref(), "10.128.0.2", Protocol::Tcp, 80));
    assert!(limited.ingress.as_ref().unwrap().len() < 2000);
    assert!(!passes(&rules, limited.egress.as_ref(), "10.128.0.2", Protocol::Tcp, 80));
}

//! Allocation of Service IPs, IP families and ports.

use coracle_api::status::Status;
use serde_json::json;

use super::*;

fn allocators() -> Allocators {
    Allocators::new("10.0.0.0/24".parse().unwrap(), 30_000..=30_031)
}

fn service(spec: Value) -> Value {
    json!({ "spec": spec })
}

fn rejected(all: &Allocators, spec: Value, old: Option<&Value>) -> Status {
    all.reserve(&mut service(spec), old, false).err().unwrap()
}

#[test]
fn allocates_unique_addresses_and_frees_them_with_the_reservation() {
    let all = allocators();
    let mut first = service(json!({"ports": []}));
    let kept = all.reserve(&mut first, None, false).unwrap();
    let ip = &first["spec"]["clusterIP"];
    let mut second = service(json!({"clusterIP": ip, "clusterIPs": [ip], "ports": []}));
    let status = all.reserve(&mut second, None, false).err().unwrap();
    assert!(status.message.ends_with("provided IP is already allocated"), "{status}");
    drop(kept);
    assert!(all.reserve(&mut second, None, false).is_ok());
}

#[test]
fn allocations_commit_with_the_write() {
    let all = allocators();
    let spec = json!({"type": "NodePort", "clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.9"],
        "ports": [{"port": 1, "nodePort": 30_001}]});
    let mut new = service(spec);
    let reserved = all.reserve(&mut new, None, false).unwrap();
    let mut transaction = Transaction::default();
    reserved.add_to(&mut transaction, &Bytes::from("owner"));
    assert_eq!((transaction.compare.len(), transaction.success.len()), (2, 2));
    Box::new(reserved).commit();
    let claims: Vec<Bytes> = all.allocation_of(&new).claims().collect();
    assert_eq!(claims, ["/coracle/claims/address/10.0.0.9", "/coracle/claims/port/30001"]);
    for claim in &claims {
        all.release(&Allocation::from_claim_key(claim));
    }
    assert!(all.reserve(&mut new, None, false).is_ok(), "another server's deletion frees it here");
    assert_eq!(Allocation::from_claim_key(b"/coracle/claims/port/x"), Allocation::default());
}

#[test]
fn frees_allocations_deleted_while_not_watching() {
    let all = allocators();
    let service = |ip: &str| service(json!({"clusterIP": ip, "clusterIPs": [ip], "ports": []}));
    let claim = |ip: &str| Bytes::from(format!("{CLAIMS}address/{ip}"));
    all.replace(&BTreeSet::from([claim("10.0.0.8"), claim("10.0.0.9")]));
    assert!(all.reserve(&mut service("10.0.0.8"), None, false).is_err());
    all.replace(&BTreeSet::from([claim("10.0.0.9")]));
    assert!(all.reserve(&mut service("10.0.0.8"), None, false).is_ok());
    assert!(all.reserve(&mut service("10.0.0.9"), None, false).is_err());
}

#[test]
fn node_ports_follow_port_numbers() {
    let all = allocators();
    let ports = |ports: Value| {
        let mut new = service(json!({"type": "NodePort", "ports": ports}));
        let reserved = all.reserve(&mut new, None, false);
        let given = new["spec"]["ports"].as_array().unwrap().iter().map(|port| port["nodePort"].clone());
        reserved.map(|_| given.collect::<Vec<_>>())
    };
    let port = |port: u16, protocol: &str, requested: u16| json!({"port": port, "protocol": protocol, "nodePort": requested});
    let both = ports(json!([port(53, "TCP", 0), port(53, "UDP", 0), port(54, "TCP", 0)])).unwrap();
    assert!(both[0] == both[1] && both[0] != both[2], "{both:?}");
    assert_eq!(ports(json!([port(53, "TCP", 0), port(53, "UDP", 30_001)])).unwrap(), [30_001, 30_001]);
    let twice = ports(json!([port(80, "TCP", 30_001), port(81, "TCP", 30_001)])).unwrap_err();
    assert!(twice.message.contains("spec.ports[1].nodePort") && twice.message.contains("already allocated"));
    let low = ports(json!([port(80, "TCP", 80)])).unwrap_err();
    assert!(low.message.contains("30000-30031"), "{low}");
}

#[test]
fn update_retains_used_allocations_and_frees_the_rest() {
    let all = allocators();
    let mut old = service(json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local",
        "healthCheckNodePort": 30_002, "ports": [{"port": 1, "nodePort": 30_001}]}));
    Box::new(all.reserve(&mut old, None, false).unwrap()).commit();
    assert_eq!(rejected(&all, json!({"type": "NodePort", "ports": [{"nodePort": 30_002}]}), None).code, 422);
    let twice = json!({"type": "NodePort", "clusterIP": old["spec"]["clusterIP"], "clusterIPs": old["spec"]["clusterIPs"],
        "ports": [{"port": 1, "protocol": "TCP", "nodePort": 30_001}, {"port": 2, "protocol": "TCP", "nodePort": 30_001}]});
    assert_eq!(rejected(&all, twice, Some(&old)).message, "duplicate nodePort: {TCP 30001}");
    let mut plain = old.clone();
    plain["spec"]["type"] = json!("ClusterIP");
    Box::new(all.reserve(&mut plain, Some(&old), false).unwrap()).commit();
    for port in [30_001, 30_002] {
        let spec = json!({"type": "NodePort", "ports": [{"port": 1, "nodePort": port}]});
        assert!(all.reserve(&mut service(spec), None, false).is_ok());
    }
}

#[test]
fn external_name_service_releases_its_cluster_ip() {
    let old = service(json!({"type": "ClusterIP", "clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.9"]}));
    let all = allocators();
    all.mark_allocated(&all.allocation_of(&old));
    Box::new(all.reserve(&mut service(json!({"type": "ExternalName"})), Some(&old), false).unwrap()).commit();
    let mut next = service(json!({"clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.9"]}));
    assert!(all.reserve(&mut next, None, false).is_ok());
}

#[test]
fn reports_full_range() {
    let all = allocators();
    let ports: Vec<Value> = (0..33).map(|n| json!({"port": n + 1, "protocol": "TCP"})).collect();
    let full = rejected(&all, json!({"type": "NodePort", "ports": ports}), None);
    assert_eq!(full.message, "Internal error occurred: failed to allocate a nodePort: range is full");
    let mut few = service(json!({"type": "NodePort", "ports": [{"port": 1}]}));
    assert!(all.reserve(&mut few, None, false).is_ok());
}

#[test]
fn dry_run_allocates_nothing() {
    let all = allocators();
    let ports = json!([{"port": 80}, {"port": 81}, {"port": 82, "nodePort": 80}]);
    for _ in 0..2 {
        let mut new = service(json!({"type": "NodePort", "ports": ports}));
        Box::new(all.reserve(&mut new, None, true).unwrap()).commit();
        assert_eq!(new["spec"]["clusterIP"], "10.0.0.0");
        let given: Vec<&Value> =
            new["spec"]["ports"].as_array().unwrap().iter().map(|p| &p["nodePort"]).collect();
        assert_eq!(given, [32_769, 32_770, 80]);
    }
    let outside = json!({"clusterIP": "192.0.2.1", "clusterIPs": ["192.0.2.1"]});
    let status = all.reserve(&mut service(outside), None, true).err().unwrap();
    assert!(status.message.ends_with("The range of valid IPs is 10.0.0.0/24"), "{status}");
}

#[test]
fn allocates_every_address_of_a_range_static_band_last() {
    for (range, count, dynamic) in [("10.0.0.0/27", 30, 15), ("fd00::/123", 31, 16), ("10.0.0.0/30", 2, 0)] {
        let all = Allocators::new(range.parse().unwrap(), 30_000..=30_031);
        let allocate = || {
            let mut new = service(json!({}));
            Box::new(all.reserve(&mut new, None, false).ok()?).commit();
            new["spec"]["clusterIP"].as_str()?.parse::<IpAddr>().ok()
        };
        let given: Vec<IpAddr> = std::iter::from_fn(allocate).take(64).collect();
        assert_eq!((given.len(), given.iter().collect::<BTreeSet<_>>().len()), (count, count), "{range}");
        assert!(given[..dynamic].iter().all(|early| given[dynamic..].iter().all(|late| late < early)));
    }
}

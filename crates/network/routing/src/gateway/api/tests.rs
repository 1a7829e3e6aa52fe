//! The translation, from objects to listeners and statuses. Objects get their defaults from the real definitions.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use coracle_objects::action::{Patch, Write};
use coracle_objects::gateway::CONTROLLER;
use coracle_objects::gateway::nodes::{GatewayNode, OpenPorts};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Service};
use serde_json::{Value, json};

use super::objects::Objects;
use super::{Lookup, Translation, schema, status};
use crate::gateway::table::{Filter, Host, Listener, PathMatch, Protocol, Route, Trust};

const NODE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));

/// Every Service but `absent` exists, with ports 80 (`web`) and 81 (`h2c`); so does every certificate but `absent`,
/// and `broken` is invalid. Each Namespace has the label `team` with its name.
struct Cluster;

impl Lookup for Cluster {
    fn service(&self, _: &str, name: &str) -> Option<Arc<Service>> {
        let ports = json!([{"name": "web", "port": 80}, {"name": "h2c", "port": 81, "appProtocol": "kubernetes.io/h2c"}]);
        (name != "absent")
            .then(|| Arc::new(serde_json::from_value(json!({"spec": {"ports": ports}})).unwrap()))
    }

    fn is_node_address(&self, address: IpAddr) -> bool {
        address == NODE
    }

    fn namespace(&self, name: &str) -> Option<Arc<Namespace>> {
        Some(Arc::new(serde_json::from_value(json!({"metadata": {"labels": {"team": name}}})).unwrap()))
    }
}

fn translate(objects: &Objects) -> Translation<'_> {
    Translation::new(objects, &Cluster, &|reference, _| {
        (reference.name != "absent").then(|| reference.name != "broken")
    })
}

/// Objects in creation order.
struct World(Vec<Value>);

impl World {
    /// With our class, and the Gateway `a/g`.
    fn with_gateway(spec: Value) -> Self {
        World(Vec::new())
            .with("GatewayClass", "/ours", json!({"controllerName": CONTROLLER}))
            .gateway("a/g", spec)
    }

    /// The Gateway has one HTTP listener.
    fn new() -> Self {
        Self::with_gateway(json!({"listeners": [listener("http", 80, "HTTP", "")]}))
    }

    fn gateway(self, key: &str, mut spec: Value) -> Self {
        spec["gatewayClassName"] = "ours".into();
        self.with("Gateway", key, spec)
    }

    /// A route that attaches to `a/g`, unless overridden.
    fn route(self, kind: &str, key: &str, mut spec: Value) -> Self {
        spec.as_object_mut().unwrap().entry("parentRefs").or_insert(json!([{"name": "g", "namespace": "a"}]));
        self.with(kind, key, spec)
    }

    fn with(mut self, kind: &str, key: &str, spec: Value) -> Self {
        let (namespace, name) = key.split_once('/').unwrap();
        let created = Timestamp::from_second(self.0.len() as i64).unwrap();
        let metadata = json!({"namespace": namespace, "name": name, "generation": 3, "creationTimestamp": created.to_string()});
        let mut object = json!({"kind": kind, "metadata": metadata, "spec": spec});
        default(&mut object, &schema::parse(include_str!("definitions.txt"), kind));
        self.0.push(object);
        self
    }

    fn objects(&self) -> Objects {
        fn all<K: serde::de::DeserializeOwned + k8s_openapi::Resource>(world: &World) -> Vec<Arc<K>> {
            let of_kind = world.0.iter().filter(|object| object["kind"] == K::KIND);
            of_kind.map(|object| Arc::new(serde_json::from_value(object.clone()).unwrap())).collect()
        }
        Objects {
            classes: all(self),
            gateways: all(self),
            listener_sets: all(self),
            http_routes: all(self),
            grpc_routes: all(self),
            tls_routes: all(self),
            grants: all(self),
            policies: all(self),
            ..Objects::default()
        }
    }

    fn listeners(&self) -> Vec<Listener> {
        translate(&self.objects()).listeners(NODE)
    }

    /// The routes of the first listener.
    fn routes(&self) -> Vec<Route> {
        match self.listeners().remove(0).protocol {
            Protocol::Http(routes) | Protocol::Https(_, routes) => routes,
            other => panic!("{other:?}"),
        }
    }

    /// The statuses that are written, by the names of their objects.
    fn writes(&self, at_s: i64) -> BTreeMap<String, Value> {
        let node = GatewayNode { address: NODE, ports: OpenPorts::parse("80=8080,443=443,22=") };
        let patches = status::object_patches(&translate(&self.objects()), &[node]);
        let entry = |write: &Write| match write {
            Write::Patch { target, patch: Patch::Merge(body), .. } => {
                (target.name.clone(), body["status"].clone())
            }
            other => panic!("{other:?}"),
        };
        status::plan(&patches, Timestamp::from_second(at_s).unwrap()).writes().map(entry).collect()
    }

    /// The reasons of the abnormal conditions at a JSON pointer into an object's status.
    fn faults(&self, name: &str, pointer: &str) -> String {
        let conditions = self.writes(0)[name].pointer(pointer).unwrap()["conditions"].clone();
        let unusual = conditions.as_array().unwrap().iter().filter(|condition| {
            condition["type"] != condition["reason"] && condition["reason"] != "NoConflicts"
        });
        let shown = unusual.map(|condition| {
            format!(
                "{}{}:{}",
                if condition["status"] == "True" { "" } else { "!" },
                condition["type"],
                condition["reason"]
            )
        });
        shown.collect::<Vec<_>>().join(" ").replace('"', "")
    }
}

fn default(value: &mut Value, schema: &Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| default(item, &schema["items"])),
        Value::Object(fields) => {
            for (name, field) in schema["properties"].as_object().into_iter().flatten() {
                if let Some(value) = field.get("default") {
                    fields.entry(name).or_insert(value.clone());
                }
                fields.get_mut(name).into_iter().for_each(|value| default(value, field));
            }
        }
        _ => {}
    }
}

/// A listener; with TLS it uses the certificate `tls`.
fn listener(name: &str, port: u16, protocol: &str, hostname: &str) -> Value {
    let mut listener = json!({"name": name, "port": port, "protocol": protocol});
    if !hostname.is_empty() {
        listener["hostname"] = hostname.into();
    }
    if protocol == "HTTPS" || protocol == "TLS" {
        listener["tls"] = json!({"certificateRefs": [{"name": "tls"}]});
    }
    listener
}

fn to(service: &str) -> Value {
    json!([{"name": service, "port": 80}])
}

fn service_of(route: &Route) -> &str {
    route.rule.backends[0].target.as_ref().map_or("none", |target| &target.name)
}

#[test]
fn match_precedence_follows_specification() {
    let rule = |service: &str, matcher: Value| json!({"matches": [matcher], "backendRefs": to(service)});
    let path = |type_: &str, value: &str| json!({"path": {"type": type_, "value": value}});
    let pair = json!([{"name": "A", "value": "1"}]);
    let older = [
        rule("8-first", json!({})),
        rule("9-second", json!({})),
        rule("7-query", json!({"queryParams": pair})),
        rule("6-header", json!({"headers": pair})),
    ];
    let younger = [
        rule("a-younger", json!({})),
        rule("5-method", json!({"method": "GET"})),
        rule("4-prefix", path("PathPrefix", "/a/")),
        rule("3-longer", path("PathPrefix", "/a/b")),
        rule("2-regex", path("RegularExpression", "/a|/b")),
        rule("1-exact", path("Exact", "/")),
    ];
    let routes = World::new()
        .route("HTTPRoute", "a/z", json!({"rules": older}))
        .route("HTTPRoute", "a/y", json!({"rules": younger}))
        .route("HTTPRoute", "a/x", json!({"hostnames": ["*.test"], "rules": [rule("0-host", json!({}))]}))
        .routes();
    let order: Vec<_> = routes.iter().map(service_of).collect();
    assert!(order.is_sorted() && order.len() == 11, "{order:?}");
    assert_eq!(routes[2].matcher.path, PathMatch::Regex("^(?:/a|/b)$".into()));
    assert_eq!(routes[4].matcher.path, PathMatch::Prefix("/a".into()));
}

#[test]
fn grpc_methods_become_paths_of_http2_backends() {
    for (method, path) in [
        (json!({"service": "a.B", "method": "C"}), PathMatch::Exact("/a.B/C".into())),
        (json!({"service": "a.B"}), PathMatch::Prefix("/a.B".into())),
        (json!({"method": "C"}), PathMatch::Regex("^/[^/]+/C$".into())),
        (
            json!({"type": "RegularExpression", "service": "^a.*$"}),
            PathMatch::Regex("^/(?:a.*)/[^/]+$".into()),
        ),
    ] {
        let rules = json!([{"matches": [{"method": method}], "backendRefs": to("s")}]);
        let route = World::new().route("GRPCRoute", "a/r", json!({"rules": rules})).routes().remove(0);
        assert_eq!(route.matcher.path, path);
        assert!(route.rule.backends[0].target.as_ref().unwrap().is_http2);
    }
}

#[test]
fn route_reports_attachment_failure() {
    let mut teams = listener("teams", 80, "HTTP", "*.example.com");
    teams["allowedRoutes"] =
        json!({"namespaces": {"from": "Selector", "selector": {"matchLabels": {"team": "b"}}}});
    let gateway = json!({"listeners": [teams]});
    for (kind, key, parent, hostname, faults) in [
        ("HTTPRoute", "b/r", json!({"sectionName": "teams", "port": 80}), "x.y.example.com", ""),
        ("GRPCRoute", "b/r", json!({}), "*.com", ""),
        ("HTTPRoute", "b/r", json!({"sectionName": "other"}), "x.example.com", "!Accepted:NoMatchingParent"),
        ("HTTPRoute", "b/r", json!({"port": 81}), "x.example.com", "!Accepted:NoMatchingParent"),
        ("HTTPRoute", "a/r", json!({}), "x.example.com", "!Accepted:NotAllowedByListeners"),
        ("TLSRoute", "b/r", json!({}), "x.example.com", "!Accepted:NotAllowedByListeners"),
        ("HTTPRoute", "b/r", json!({}), "example.com", "!Accepted:NoMatchingListenerHostname"),
        ("HTTPRoute", "b/r", json!({}), "xexample.com", "!Accepted:NoMatchingListenerHostname"),
    ] {
        let mut parent = parent;
        parent["name"] = "g".into();
        parent["namespace"] = "a".into();
        let spec =
            json!({"parentRefs": [parent], "hostnames": [hostname], "rules": [{"backendRefs": to("s")}]});
        let world = World::with_gateway(gateway.clone()).route(kind, key, spec);
        assert_eq!(world.faults("r", "/parents/0"), faults, "{kind} {key} {parent} {hostname}");
        let attached = usize::from(faults.is_empty());
        assert_eq!(world.writes(0)["g"]["listeners"][0]["attachedRoutes"], attached);
        assert_eq!(world.routes().len(), attached);
        assert!(world.routes().iter().all(|route| route.host != Host::Subdomain("com".into())));
    }
}

#[test]
fn invalid_backend_retains_its_weight() {
    let grant = |kind: &str, name: &str| {
        let from = json!({"group": "gateway.networking.k8s.io", "kind": kind, "namespace": "a"});
        json!({"from": [from], "to": [{"group": "", "kind": "Service", "name": name}]})
    };
    for (backend, reason) in [
        (json!({"name": "granted", "namespace": "b", "port": 80}), ""),
        (json!({"name": "for-grpc", "namespace": "b", "port": 80}), "RefNotPermitted"),
        (json!({"name": "granted", "namespace": "c", "port": 80}), "RefNotPermitted"),
        (json!({"name": "absent", "namespace": "b", "port": 80}), "RefNotPermitted"),
        (json!({"name": "absent", "port": 80}), "BackendNotFound"),
        (json!({"name": "s", "port": 9}), "BackendNotFound"),
        (json!({"name": "s", "kind": "Bucket"}), "InvalidKind"),
        (json!({"name": "s", "port": 80, "filters": [{"type": "ExtensionRef"}]}), "InvalidKind"),
    ] {
        let world = World::new()
            .with("ReferenceGrant", "b/one", grant("HTTPRoute", "granted"))
            .with("ReferenceGrant", "b/two", grant("GRPCRoute", "for-grpc"))
            .route("HTTPRoute", "a/r", json!({"rules": [{"backendRefs": [backend]}]}));
        assert_eq!(world.faults("r", "/parents/0").trim_start_matches("!ResolvedRefs:"), reason, "{backend}");
        assert_eq!(world.routes()[0].rule.access.is_some(), backend.get("filters").is_some(), "{backend}");
        let backend = world.routes()[0].rule.backends[0].clone();
        assert_eq!((backend.weight, backend.target.err()), (1, (!reason.is_empty()).then_some(500)));
    }
}

#[test]
fn a_rule_with_an_unusable_value_is_dropped() {
    let set = json!({"set": [{"name": "a", "value": "b\r\nc: d"}]});
    let rewrite = json!({"path": {"replaceFullPath": "/a b"}});
    for rule in [
        json!({"matches": [{"path": {"type": "RegularExpression", "value": "a)|(b"}}]}),
        json!({"filters": [{"type": "RequestHeaderModifier", "requestHeaderModifier": set}]}),
        json!({"filters": [{"type": "URLRewrite", "urlRewrite": rewrite}]}),
    ] {
        let alone = World::new().route("HTTPRoute", "a/r", json!({"rules": [rule]}));
        assert_eq!(alone.faults("r", "/parents/0"), "!Accepted:UnsupportedValue", "{rule}");
        let combined = World::new().route("HTTPRoute", "a/r", json!({"rules": [rule, {}]}));
        assert_eq!(combined.faults("r", "/parents/0"), "PartiallyInvalid:UnsupportedValue", "{rule}");
        assert_eq!((alone.routes().len(), combined.routes().len()), (0, 1));
    }
}

#[test]
fn mirrors_and_timeouts_are_read() {
    let mirror = |name: &str| json!({"requestMirror": {"backendRef": {"name": name, "port": 81}, "fraction": {"numerator": 7}}});
    let timeouts = json!({"request": "1h1m1s1ms", "backendRequest": "0s"});
    let rules = json!([{"filters": [mirror("absent"), mirror("s")], "timeouts": timeouts}]);
    let rule = World::new().route("HTTPRoute", "a/r", json!({"rules": rules})).routes().remove(0).rule;
    assert!(
        matches!(&rule.filters[..], [Filter::Mirror { target, numerator: 7, denominator: 100 }] if target.is_http2)
    );
    assert_eq!(
        (rule.timeouts.request, rule.timeouts.backend_request),
        (Some(Duration::from_millis(3_661_001)), None)
    );
}

#[test]
fn listener_reports_missing_configuration() {
    let https = |certificate: Value| json!({"name": "l", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [certificate]}});
    let invalid = |reason| format!("!Accepted:Invalid !Programmed:Invalid !ResolvedRefs:{reason}");
    let mut other_kind = listener("l", 80, "HTTP", "");
    other_kind["allowedRoutes"] = json!({"kinds": [{"kind": "TLSRoute"}]});
    for (listener, faults, served, copied) in [
        (https(json!({"name": "tls"})), String::new(), 1, 1),
        (https(json!({"name": "absent"})), invalid("InvalidCertificateRef"), 0, 1),
        (https(json!({"name": "broken"})), invalid("InvalidCertificateRef"), 0, 1),
        (https(json!({"name": "tls", "kind": "ConfigMap"})), invalid("InvalidCertificateRef"), 0, 0),
        (https(json!({"name": "tls", "namespace": "b"})), invalid("RefNotPermitted"), 0, 0),
        (other_kind, "!ResolvedRefs:InvalidRouteKinds".into(), 1, 0),
        (listener("l", 53, "UDP", ""), "!Accepted:UnsupportedProtocol !Programmed:Invalid".into(), 0, 0),
        (listener("l", 22, "HTTP", ""), "!Accepted:PortUnavailable !Programmed:Pending".into(), 1, 0),
        (listener("l", 9000, "HTTP", ""), "!Programmed:Pending".into(), 1, 0),
    ] {
        let world = World::with_gateway(json!({"listeners": [listener]}));
        assert_eq!(world.faults("g", "/listeners/0"), faults, "{listener}");
        assert_eq!(world.listeners().len(), served, "{listener}");
        assert_eq!(translate(&world.objects()).certificates().len(), copied, "{listener}");
    }
}

#[test]
fn gateways_share_a_port_unless_their_listeners_differ() {
    let verifying = json!({"frontend": {"default": {"validation": {"caCertificateRefs": [{"kind": "ConfigMap", "name": "ca"}]}}}});
    for (spec, conflict, listeners) in [
        (json!({"listeners": [listener("l", 443, "HTTPS", "x.test")]}), "", 1),
        (
            json!({"listeners": [listener("l", 443, "HTTPS", "x.test")], "addresses": [{"value": NODE}]}),
            "",
            1,
        ),
        (
            json!({"listeners": [listener("l", 443, "HTTP", "")], "addresses": [{"value": NODE}]}),
            "ProtocolConflict",
            1,
        ),
        (json!({"listeners": [listener("l", 443, "TLS", "y.test")]}), "", 2),
        (json!({"listeners": [listener("l", 443, "TLS", "x.test")]}), "ProtocolConflict", 1),
        (json!({"listeners": [listener("l", 443, "HTTP", "y.test")]}), "ProtocolConflict", 1),
        (
            json!({"listeners": [listener("l", 443, "HTTP", "")], "addresses": [{"value": "127.0.0.2"}]}),
            "",
            2,
        ),
        (
            json!({"listeners": [listener("l", 443, "HTTPS", "x.test")], "tls": verifying}),
            "HostnameConflict",
            1,
        ),
    ] {
        let older = json!({"listeners": [listener("l", 443, "HTTPS", "x.test")]});
        let world = World::with_gateway(older).gateway("a/b", spec.clone());
        assert_eq!(world.faults("g", "/listeners/0"), "");
        assert_eq!(world.faults("b", "/listeners/0").rsplit(':').next(), Some(conflict), "{spec}");
        assert_eq!(world.listeners().len(), listeners, "{spec}");
    }
    let both = World::with_gateway(
        json!({"listeners": [listener("a", 80, "HTTP", ""), listener("b", 80, "HTTPS", "")]}),
    );
    assert_eq!(both.faults("g", ""), "!Accepted:ListenersNotValid !Programmed:Invalid");
    assert_eq!(both.listeners(), []);
}

#[test]
fn gateway_is_programmed_with_node_addresses() {
    for (address, faults, shown) in [
        (json!({}), "", json!("10.0.0.1")),
        (json!({"value": "127.0.0.9"}), "", json!("127.0.0.9")),
        (json!({"value": "192.0.2.1"}), "!Programmed:AddressNotUsable", Value::Null),
        (
            json!({"type": "Hostname", "value": "a"}),
            "!Accepted:UnsupportedAddress !Programmed:Invalid",
            Value::Null,
        ),
    ] {
        let world = World::with_gateway(
            json!({"addresses": [address], "listeners": [listener("l", 80, "HTTP", "")]}),
        );
        assert_eq!(world.faults("g", ""), faults);
        assert_eq!(world.writes(0)["g"]["addresses"][0]["value"], shown);
    }
}

#[test]
fn gateways_get_stable_unique_addresses_from_class_range() {
    let plain = listener("l", 443, "HTTP", "");
    let secure = listener("l", 443, "HTTPS", "");
    let mut world = World::with_gateway(json!({"listeners": [plain]}))
        .gateway("a/kept", json!({"listeners": [secure]}))
        .gateway("a/named", json!({"addresses": [{"value": "10.0.0.3"}], "listeners": [plain]}))
        .gateway("a/copied", json!({"listeners": [plain]}));
    for index in [2, 4] {
        world.0[index]["status"] = json!({"addresses": [{"value": "10.0.0.2"}]});
    }
    let mut addresses_in = |range: &str| {
        world.0[0]["metadata"]["annotations"] = json!({"gateway.coracle.dev/address-range": range});
        let writes = world.writes(0);
        let listening = world.listeners().len();
        let reported = |name: &str| match writes[name]["addresses"][0]["value"].as_str() {
            Some(address) => format!("{address}{}", world.faults(name, "")),
            None => world.faults(name, ""),
        };
        (["g", "kept", "named", "copied"].map(reported), listening)
    };
    // The first is the node's.
    assert_eq!(
        addresses_in("10.0.0.0/29"),
        (["10.0.0.4", "10.0.0.2", "10.0.0.3", "10.0.0.5"].map(String::from), 4)
    );
    let none = "!Programmed:AddressNotAssigned";
    assert_eq!(addresses_in("10.0.0.2/31"), ([none, "10.0.0.2", "10.0.0.3", none].map(String::from), 2));
    let invalid = "!Accepted:InvalidParameters !Programmed:Invalid";
    let remembered = format!("10.0.0.2{invalid}");
    for mistyped in ["10.0.0.2", "0.0.0.0/0", "fd00::/64"] {
        assert_eq!(
            addresses_in(mistyped),
            ([invalid, &remembered, invalid, &remembered].map(String::from), 0)
        );
    }
}

#[test]
fn gateway_retains_address_when_requested_one_is_invalid() {
    let listeners = json!([listener("l", 80, "HTTP", "")]);
    let mistyped = json!({"addresses": [{"type": "Hostname", "value": "a.test"}], "listeners": listeners});
    let mut world = World::with_gateway(json!({"listeners": listeners})).gateway("a/mistyped", mistyped);
    world.0[0]["metadata"]["annotations"] = json!({"gateway.coracle.dev/address-range": "10.0.0.0/29"});
    world.0[2]["status"] = json!({"addresses": [{"value": "10.0.0.2"}]});
    let writes = world.writes(0);
    let address = |name: &str| &writes[name]["addresses"][0]["value"];
    assert_eq!([address("mistyped"), address("g")], ["10.0.0.2", "10.0.0.3"]);
}

#[test]
fn listener_sets_follow_their_gateway_and_each_other() {
    let set = |host: &str| json!({"parentRef": {"name": "g", "namespace": "a"}, "listeners": [listener("l", 80, "HTTP", host)]});
    let gateway = json!({"allowedListeners": {"namespaces": {"from": "Same"}}, "listeners": [listener("l", 80, "HTTP", "g.test")]});
    let world = World::with_gateway(gateway)
        .with("ListenerSet", "a/older", set("s.test"))
        .with("ListenerSet", "a/a-younger", set("s.test"))
        .with("ListenerSet", "a/rival", set("g.test"))
        .with("ListenerSet", "b/stranger", set("t.test"))
        .route("HTTPRoute", "a/r", json!({"parentRefs": [{"kind": "ListenerSet", "name": "older"}]}));
    let lost = "!Accepted:ListenersNotValid !Programmed:ListenersNotValid";
    let faults = ["older", "a-younger", "rival", "stranger"].map(|name| world.faults(name, ""));
    assert_eq!(faults, ["", lost, lost, "!Accepted:NotAllowed !Programmed:NotAllowed"]);
    assert_eq!(world.writes(0)["g"]["attachedListenerSets"], 1);
    let has_routes = |listener: &Listener| listener.protocol != Protocol::Http(Vec::new());
    assert_eq!(world.listeners().iter().map(has_routes).collect::<Vec<_>>(), [false, true]);
}

#[test]
fn port_policy_overrides_service_policy_and_fails_closed() {
    let policy = |service: &str, section: Option<&str>, authority: &str| {
        let target = json!({"kind": "Service", "name": service, "sectionName": section});
        let validation =
            json!({"hostname": authority, "caCertificateRefs": [{"kind": "ConfigMap", "name": authority}]});
        json!({"targetRefs": [target], "validation": validation})
    };
    let backends = json!([{"name": "s", "port": 80}, {"name": "s", "port": 81}, {"name": "t", "port": 80}]);
    let world = World::new()
        .with("BackendTLSPolicy", "a/whole", policy("s", None, "whole"))
        .with("BackendTLSPolicy", "a/late", policy("s", None, "late"))
        .with("BackendTLSPolicy", "a/port", policy("s", Some("web"), "port"))
        .with("BackendTLSPolicy", "a/typo", policy("s", Some("wbe"), "typo"))
        .with("BackendTLSPolicy", "a/invalid", policy("t", None, "broken"))
        .with("BackendTLSPolicy", "a/unused", policy("u", None, "unused"))
        .route("HTTPRoute", "a/r", json!({"rules": [{"backendRefs": backends}]}));
    let rule = world.routes().remove(0).rule;
    let tls: Vec<_> = rule
        .backends
        .iter()
        .map(|backend| backend.target.clone().map(|target| target.tls.unwrap()))
        .collect();
    let names: Vec<_> = tls.iter().map(|tls| tls.as_ref().map(|tls| tls.server_name.as_str())).collect();
    assert_eq!(names, [Ok("port"), Ok("whole"), Err(&500)]);
    assert!(matches!(&tls[0].as_ref().unwrap().trust, Trust::Authorities(all) if all[0].name == "port"));
    let faults = ["whole", "late", "typo", "invalid"].map(|name| world.faults(name, "/ancestors/0"));
    let invalid = "!Accepted:NoValidCACertificate !ResolvedRefs:InvalidCACertificateRef";
    assert_eq!(faults, ["", "!Accepted:Conflicted", "!Accepted:TargetNotFound", invalid]);
    assert!(!world.writes(0).contains_key("unused"));
}

#[test]
fn writes_status_once_and_preserves_foreign_entries() {
    let mut world = World::new()
        .with("GatewayClass", "/theirs", json!({"controllerName": "example.com/other"}))
        .with("Gateway", "a/other", json!({"gatewayClassName": "theirs"}))
        .route("HTTPRoute", "a/foreign", json!({"parentRefs": [{"name": "other"}]}))
        .route("HTTPRoute", "a/r", json!({}));
    let theirs = json!({"controllerName": "example.com/other", "parentRef": {"name": "other"}, "more": 1});
    let stale = json!({"controllerName": CONTROLLER, "parentRef": {"name": "gone"}});
    world.0[5]["status"] = json!({"parents": [stale, theirs]});
    let written = world.writes(60);
    assert_eq!(written.keys().collect::<Vec<_>>(), ["g", "r"]);
    assert_eq!(
        (&written["r"]["parents"][0], written["r"]["parents"].as_array().unwrap().len()),
        (&theirs, 2)
    );

    world.0[1]["status"] = written["g"].clone();
    world.0[5]["status"] = written["r"].clone();
    world.0[5]["status"]["parents"].as_array_mut().unwrap().reverse();
    assert_eq!(world.writes(120), BTreeMap::new());

    world.0[1]["metadata"]["generation"] = 4.into();
    let condition = &world.writes(180)["g"]["listeners"][0]["conditions"][0];
    assert_eq!(
        (&condition["observedGeneration"], &condition["lastTransitionTime"]),
        (&json!(4), &json!("1970-01-01T00:01:00Z"))
    );
}

// Threat model: Expensive expressions
#[test]
fn bounds_matches_times_hostnames_times_listeners() {
    let listeners: Vec<_> = (1..=64).map(|n| listener(&format!("l{n}"), 8000 + n, "HTTP", "")).collect();
    let hostnames: Vec<_> = (0..16).map(|n| format!("h{n}.test")).collect();
    let matches = vec![json!({"headers": [{"name": "a", "value": "x".repeat(4096)}]}); 64];
    let world = World::with_gateway(json!({"listeners": listeners}))
        .route("HTTPRoute", "a/huge", json!({"hostnames": hostnames, "rules": [{"matches": matches}]}))
        .route("HTTPRoute", "a/small", json!({}));
    let served: Vec<_> = world.routes().iter().map(|route| route.rule.source.name.clone()).collect();
    assert_eq!(served, ["small"]);
}

// Threat model: Host ownership
#[test]
fn listeners_and_routes_cannot_take_the_host_of_an_older_ingress() {
    use serde_json::from_value;

    let class = json!({"metadata": {"name": "ours"}, "spec": {"controller": CONTROLLER}});
    let spec = json!({"ingressClassName": "ours", "rules": [{"host": "shop.test"}]});
    let ingress = json!({"metadata": {"namespace": "b"}, "spec": spec});
    let ingresses = [Arc::new(from_value(ingress).unwrap())];
    let classes = [Arc::new(from_value(class).unwrap())];
    let mut any = listener("any", 80, "HTTP", "");
    any["allowedRoutes"] = json!({"namespaces": {"from": "All"}});
    let route = |hosts: &[&str]| json!({"hostnames": hosts, "rules": [{}]});
    let mut objects =
        World::with_gateway(json!({"listeners": [any, listener("shop", 81, "HTTP", "shop.test")]}))
            .route("HTTPRoute", "c/thief", route(&["shop.test", "own.test"]))
            .route("HTTPRoute", "b/owner", route(&["shop.test"]))
            .route("HTTPRoute", "d/neighbor", route(&["own.test"]))
            .objects();
    objects.owners =
        coracle_host_ownership::claims::host_owners(&ingresses, &classes, super::claims(&objects, &Cluster));
    let listeners = translate(&objects).listeners(NODE);
    let [Listener { protocol: Protocol::Http(routes), .. }] = &listeners[..] else { panic!("{listeners:?}") };
    let served: Vec<_> =
        routes.iter().map(|route| (route.rule.source.name.as_str(), route.host.clone())).collect();
    let expected = [("owner", "shop.test"), ("thief", "own.test"), ("neighbor", "own.test")];
    assert_eq!(served, expected.map(|(name, host)| (name, Host::Exact(host.to_owned()))));
}

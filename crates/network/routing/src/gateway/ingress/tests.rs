//! Tests of Ingress translation. Request matching is tested in the gateway crate.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use coracle_host_ownership::index;
use coracle_host_ownership::served::{IS_DEFAULT_CLASS, LEGACY_CLASS};
use coracle_objects::gateway::CONTROLLER;
use serde_json::{Value, json};

use super::*;

fn services(_: &str, name: &str) -> Option<Arc<Service>> {
    let ports = json!([{"name": "http", "port": 80}, {"name": "rpc", "port": 90, "appProtocol": "kubernetes.io/h2c"}]);
    (name != "gone").then(|| Arc::new(serde_json::from_value(json!({"spec": {"ports": ports}})).unwrap()))
}

fn backend(service: &str, port: Value) -> Value {
    json!({"service": {"name": service, "port": if port.is_string() { json!({"name": port}) } else { json!({"number": port}) }}})
}

/// An Ingress for `a.test`, with `(type, path)` pairs and ingress-nginx annotations.
fn ingress(name: &str, paths: &[(&str, &str)], annotations: &[(&str, &str)]) -> Ingress {
    let path = |(type_, path): &(&str, &str)| json!({"pathType": type_, "path": path, "backend": backend(name, 80.into())});
    let annotation =
        |(key, value): &(&str, &str)| (format!("nginx.ingress.kubernetes.io/{key}"), json!(value));
    let annotations: serde_json::Map<_, _> = annotations.iter().map(annotation).collect();
    let rules = json!([{"host": "a.test", "http": {"paths": paths.iter().map(path).collect::<Vec<_>>()}}]);
    let metadata = json!({"namespace": "n", "name": name, "annotations": annotations});
    serde_json::from_value(json!({"metadata": metadata, "spec": {"rules": rules}})).unwrap()
}

fn class(name: &str, controller: &str, is_default: bool) -> Arc<IngressClass> {
    let metadata = json!({"name": name, "annotations": {IS_DEFAULT_CLASS: is_default.to_string()}});
    Arc::new(
        serde_json::from_value(json!({"metadata": metadata, "spec": {"controller": controller}})).unwrap(),
    )
}

fn annotated(annotations: &[(&str, &str)]) -> (Rule, Vec<&'static str>) {
    let translation = translate(&ingress("a", &[("Prefix", "/app")], annotations), &services);
    let rule = translation.routes.last().unwrap().1.rule.as_ref().clone();
    (rule, translation.problems.iter().map(|problem| problem.reason).collect())
}

#[test]
fn ingress_class_selects_controller() {
    let named = |class: Option<&str>| {
        let mut ingress = ingress("a", &[], &[]);
        ingress.spec.as_mut().unwrap().ingress_class_name = class.map(str::to_owned);
        ingress
    };
    let classes = [class("ours", CONTROLLER, false), class("theirs", "example.com/other", true)];
    assert!(is_served(&named(Some("ours")), &classes));
    assert!(!is_served(&named(Some("theirs")), &classes));
    assert!(!is_served(&named(None), &classes));
    assert!(is_served(&named(None), &[class("ours", CONTROLLER, true)]));
    let mut legacy = named(None);
    legacy.metadata.annotations = Some([(LEGACY_CLASS.to_owned(), "ours".to_owned())].into());
    assert!(is_served(&legacy, &classes));
}

#[test]
fn orders_exact_paths_then_longest_prefix_then_default_backend() {
    let mut first =
        ingress("a", &[("Prefix", "/"), ("Prefix", "/api/"), ("ImplementationSpecific", "/ap")], &[]);
    first.spec.as_mut().unwrap().default_backend = serde_json::from_value(backend("a", 80.into())).unwrap();
    let second = ingress("b", &[("Prefix", "/api"), ("Exact", "/api"), ("Prefix", "/api/v1")], &[]);
    let table = table(
        &[second.into(), first.into()],
        &[class("ours", CONTROLLER, true)],
        &services,
        &HostOwners::default(),
    );
    let line =
        |route: &Route| format!("{} {:?} {:?}", route.rule.source.name, route.host, route.matcher.path);
    let lines: Vec<String> =
        table.ingress_routes.iter().map(line).map(|line| line.replace('"', "")).collect();
    assert_eq!(
        lines,
        [
            "b Exact(a.test) Exact(/api)",
            "b Exact(a.test) Prefix(/api/v1)",
            "a Exact(a.test) Prefix(/api)",
            "b Exact(a.test) Prefix(/api)",
            "a Exact(a.test) StartsWith(/ap)",
            "a Exact(a.test) Prefix()",
            "a Exact(a.test) Prefix()",
            "a Any Prefix()",
        ]
    );
}

#[test]
fn backends_are_found_by_number_or_name() {
    for (service, port, expected) in [
        ("a", json!(80), Ok((80, false))),
        ("a", json!("rpc"), Ok((90, true))),
        ("a", json!(81), Err("Service a has no TCP port 81")),
        ("gone", json!(80), Err("Service gone does not exist")),
    ] {
        let object =
            json!({"metadata": {"namespace": "n"}, "spec": {"defaultBackend": backend(service, port)}});
        let translation = translate(&serde_json::from_value(object).unwrap(), &services);
        let target = translation.default_routes[0].rule.backends[0].target.as_ref();
        let found = target
            .map(|target| (target.port, target.is_http2))
            .map_err(|_| translation.problems[0].message.as_str());
        assert_eq!(found, expected);
    }
}

#[test]
fn annotations_become_limits_and_filters() {
    let (rule, problems) = annotated(&[
        ("proxy-body-size", "8M"),
        ("proxy-read-timeout", "120"),
        ("proxy-send-timeout", "30"),
        ("force-ssl-redirect", "true"),
        ("affinity", "cookie"),
        ("session-cookie-max-age", "60"),
    ]);
    assert_eq!(problems, [""; 0]);
    assert_eq!((rule.body_bytes_max, rule.timeouts.idle), (Some(8 << 20), Some(Duration::from_secs(120))));
    assert_eq!(rule.filters, [Filter::RequireTls]);
    assert_eq!(rule.affinity.unwrap().attributes, "; Path=/app; Max-Age=60; HttpOnly");
    assert_eq!(annotated(&[("ssl-redirect", "true")]).0.filters, [], "the host has no TLS");
}

#[test]
fn host_with_a_certificate_redirects_to_https() {
    let certified = json!([{"hosts": ["*.test"], "secretName": "tls"}]);
    for (tls, annotations, expected) in [
        (certified.clone(), &[][..], &["a", "admin"][..]),
        (certified, &[("ssl-redirect", "false")], &["admin"]),
        (json!([{"hosts": ["b.test"], "secretName": "tls"}]), &[], &[]),
        (json!([{"hosts": ["a.test"]}]), &[], &[]),
    ] {
        let mut main = ingress("a", &[("Prefix", "/")], annotations);
        main.spec.as_mut().unwrap().tls = serde_json::from_value(tls.clone()).unwrap();
        let admin = ingress("admin", &[("Prefix", "/admin")], &[]);
        let solver = ingress("solver", &[("Exact", "/.well-known/acme-challenge/token")], &[]);
        let classes = [class("ours", CONTROLLER, true)];
        let table = table(&[main, admin, solver].map(Arc::new), &classes, &services, &HostOwners::default());

        let rules = table.ingress_routes.iter().map(|route| &route.rule);
        let redirecting = rules.filter(|rule| rule.filters == [Filter::RequireTls]);
        let mut names: Vec<&str> = redirecting.map(|rule| rule.source.name.as_str()).collect();
        names.sort_unstable();
        assert_eq!(names, expected, "{tls} {annotations:?}");
    }
}

#[test]
fn wildcard_origin_never_allows_credentials() {
    let allows = |annotations| matches!(&annotated(annotations).0.filters[..], [Filter::Cors(cors)] if cors.allows_credentials);
    assert!(!allows(&[("enable-cors", "true")]));
    assert!(allows(&[("enable-cors", "true"), ("cors-allow-origin", "https://a.test")]));
}

#[test]
fn reports_ignored_settings() {
    for (annotation, reason) in [
        (("rewrite-target", "/a\r\nX-Admin: 1"), "InvalidAnnotation"),
        (("permanent-redirect", "https://b.test/\nSet-Cookie: a"), "InvalidAnnotation"),
        (("permanent-redirect", "https://b.test/?from=$uri"), "InvalidAnnotation"),
        (("proxy-body-size", "much"), "InvalidAnnotation"),
        (("proxy-buffering", "on"), "UnsupportedAnnotation"),
        (("auth-cache-key", "$http_cookie"), "UnsupportedAnnotation"),
        (("enable-modsecurity", "false"), "UnsupportedAnnotation"),
        (("proxy-ssl-verify", "off"), "UnsupportedAnnotation"),
        (("cors-allow-origin", "*"), "UnsupportedAnnotation"),
    ] {
        let (rule, problems) = annotated(&[annotation]);
        assert_eq!((rule, problems), (annotated(&[]).0, vec![reason]), "{annotation:?}");
    }
    let broken = translate(
        &ingress("a", &[("ImplementationSpecific", "/(?!x)")], &[("use-regex", "true")]),
        &services,
    );
    assert_eq!((broken.routes.len(), broken.problems[0].reason), (0, "InvalidPath"));
}

// Threat model: Failing closed
#[test]
fn unsupported_or_invalid_access_control_fails_closed() {
    const UNSUPPORTED: &str = "UnsupportedAccessControl";
    const INVALID: &str = "InvalidAccessControl";
    let basic = ("auth-type", "basic");
    let url = ("auth-url", "https://login.test/");
    let too_many = vec!["10.0.0.1"; 4097].join(",");
    for (annotations, reason) in [
        (&[("auth-tls-secret", "n/ca")][..], UNSUPPORTED),
        (&[("auth-type", "digest"), ("auth-secret", "s")], UNSUPPORTED),
        (&[("auth-secret", "s")], UNSUPPORTED),
        (&[("configuration-snippet", "deny all;")], UNSUPPORTED),
        (&[("enable-modsecurity", "true")], UNSUPPORTED),
        (&[url, ("auth-proxy-set-headers", "map"), ("satisfy", "any")], UNSUPPORTED),
        (&[("backend-protocol", "HTTPS"), ("proxy-ssl-verify", "on")], UNSUPPORTED),
        (&[("proxy-ssl-secret", "n/client")], UNSUPPORTED),
        (&[("proxy-ssl-protocols", "TLSv1.3")], UNSUPPORTED),
        (&[("ssl-passthrough", "true")], UNSUPPORTED),
        (&[("enable-global-auth", "true")], UNSUPPORTED),
        (&[("backend-protocol", "HTPS")], INVALID),
        (&[basic], INVALID),
        (&[basic, ("auth-secret", "other/s")], INVALID),
        (&[basic, ("auth-secret", "s"), ("auth-realm", "a\r\nb: c")], INVALID),
        (&[("auth-url", "")], INVALID),
        (&[url, ("auth-response-headers", "X-User, Content-Length")], INVALID),
        (&[url, ("auth-method", "CONNECT")], INVALID),
        (&[("whitelist-source-range", "")], INVALID),
        (&[("allowlist-source-range", "10.0.0.0/8, office")], INVALID),
        (&[("denylist-source-range", &too_many)], INVALID),
        (&[("limit-rps", "-1")], INVALID),
    ] {
        let (rule, problems) = annotated(annotations);
        assert_eq!((&rule.backends[0].target, &problems[..]), (&Err(503), &[reason][..]), "{annotations:?}");
    }
}

#[test]
fn protected_path_with_an_invalid_regex_is_closed() {
    let annotations = [("use-regex", "true"), ("allowlist-source-range", "::1")];
    let guarded = ingress("a", &[("ImplementationSpecific", "/admin(?!x)")], &annotations);
    assert_eq!(translate(&guarded, &services).routes[0].1.rule.backends[0].target, Err(503));
}

// Threat model: Failing closed
#[test]
fn saved_route_retains_its_access_control() {
    let annotations = [
        ("auth-type", "basic"),
        ("auth-secret", "n/users"),
        ("auth-url", "https://login.test/"),
        ("limit-rps", "1"),
        ("proxy-read-timeout", "1"),
        ("allowlist-source-range", "10.0.0.0/8,::1"),
    ];
    let route = translate(&ingress("a", &[("Prefix", "/")], &annotations), &services).routes.remove(0).1;
    let saved = serde_json::to_value(&route).unwrap();
    assert!(route.rule.backends[0].target.is_ok());
    assert_eq!(serde_json::from_str::<Route>(&saved.to_string()).unwrap(), route);
}

// Threat model: Host ownership
#[test]
fn canaries_only_extend_a_primary_in_their_namespace() {
    let root = [("Prefix", "/")];
    let canary = |name, paths: &[_]| ingress(name, paths, &[("canary", "true"), ("canary-weight", "100")]);
    let primary = |annotations: &[_]| ingress("z", &root, annotations);
    let limit = ("limit-rps", "1");
    let mut foreign = canary("a", &root);
    foreign.metadata.namespace = Some("another".into());
    for (ingresses, expected) in [
        (vec![canary("a", &root)], ""),
        (vec![canary("b", &root), canary("a", &root), primary(&[])], "z a"),
        (vec![canary("a", &[("Exact", "/"), ("Prefix", "/x")]), primary(&[])], "z"),
        (vec![canary("gone", &root), primary(&[])], "z"),
        (vec![foreign, primary(&[])], "z"),
        (vec![ingress("a", &root, &[("canary", "yes"), ("canary-weight", "100")]), primary(&[])], "z"),
        (vec![canary("a", &root), primary(&[("backend-protocol", "GRPC")])], "z+h2 a+h2"),
        (vec![canary("a", &root), primary(&[("auth-tls-secret", "n/ca")])], "503 503"),
        (vec![ingress("a", &root, &[("canary", "true"), limit]), primary(&[])], "z"),
        (vec![ingress("a", &root, &[("canary", "true"), limit]), primary(&[limit])], "z a"),
    ] {
        let ingresses: Vec<_> = ingresses.into_iter().map(Arc::new).collect();
        let table = table(&ingresses, &[class("ours", CONTROLLER, true)], &services, &HostOwners::default());
        let describe = |backend: &Backend| match &backend.target {
            Ok(port) => format!("{}{}", port.name, if port.is_http2 { "+h2" } else { "" }),
            Err(status) => status.to_string(),
        };
        let backends: Vec<_> =
            table.ingress_routes.iter().flat_map(|route| &route.rule.backends).map(describe).collect();
        assert_eq!(backends.join(" "), expected);
    }
}

#[test]
fn canary_header_patterns_are_bounded() {
    let annotations =
        [("canary", "1"), ("canary-by-header", "h"), ("canary-by-header-pattern", "(a{100}){100}")];
    let (canary, problems) = canary::parse(&ingress("a", &[], &annotations));
    assert_eq!((canary.unwrap().header, problems[0].reason), (None, "InvalidAnnotation"));
}

// Threat model: Failing closed
#[test]
fn annotations_of_other_controllers_are_enforced_or_fail_closed() {
    for (key, value, expected) in [
        ("traefik.ingress.kubernetes.io/router.middlewares", "n-auth@kubernetescrd", "closed"),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "intranet", "closed"),
        ("traefik.frontend.whiteList.sourceRange", "10.0.0.0/8", "closed"),
        ("ingress.kubernetes.io/auth-type", "basic", "closed"),
        ("nginx.org/basic-auth-secret", "users", "closed"),
        ("nginx.com/jwt-key", "key", "closed"),
        ("haproxy.org/allow-list", "10.0.0.0/8", "closed"),
        ("haproxy-ingress.github.io/config-backend", "http-request deny", "closed"),
        ("konghq.com/plugins", "key-auth", "closed"),
        ("alb.ingress.kubernetes.io/inbound-cidrs", "10.0.0.0/8", "closed"),
        ("alb.ingress.kubernetes.io/scheme", "internal", "closed"),
        ("k8s.apisix.apache.org/blocklist-source-range", "10.0.0.0/8", "closed"),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "websecure", "https"),
        ("kubernetes.io/ingress.allow-http", "false", "https"),
        ("ingress.kubernetes.io/force-ssl-redirect", "true", "https"),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "web, websecure", "open"),
        ("alb.ingress.kubernetes.io/auth-type", "none", "open"),
        ("haproxy.org/cors-allow-origin", "*", "open"),
        ("kubernetes.io/ingress.class", "ours", "open"),
        ("example.com/author", "ann", "open"),
    ] {
        let mut ingress = ingress("a", &[("Prefix", "/")], &[]);
        ingress.metadata.annotations = Some([(key.to_owned(), value.to_owned())].into());
        let Translation { routes, problems, .. } = translate(&ingress, &services);
        let rule = &routes[0].1.rule;
        let is_reported = problems
            .iter()
            .any(|problem| problem.reason == "UnsupportedAccessControl" && problem.message.contains(key));
        assert_eq!(
            (rule.backends[0].target.is_err(), is_reported, rule.filters == [Filter::RequireTls]),
            (expected == "closed", expected == "closed", expected == "https"),
            "{key}: {value}"
        );
    }
}

// Threat model: Failing closed
#[test]
fn protected_service_gets_no_requests() {
    let service = json!({"metadata": {"annotations": {"konghq.com/plugins": "key-auth"}}, "spec": {"ports": [{"port": 80}]}});
    let service: Arc<Service> = Arc::new(serde_json::from_value(service).unwrap());
    let translation = translate(&ingress("a", &[("Prefix", "/")], &[]), &|_, _| Some(Arc::clone(&service)));
    assert_eq!(translation.routes[0].1.rule.backends[0].target, Err(503));
    assert_eq!(translation.problems[0].reason, "UnsupportedAccessControl");
}

// Threat model: Host ownership
#[test]
fn host_wide_annotations_apply_only_from_namespaces_that_may_serve_the_host() {
    let mutual_tls = ("auth-tls-secret", "n/ca");
    let verify = ("proxy-ssl-verify", "on");
    for (host, namespace, annotation, protocol, is_closed, ignores_case) in [
        ("a.test", "n", mutual_tls, "HTTP", true, false),
        ("a.test", "n", ("server-snippet", "deny all;"), "HTTP", true, false),
        ("a.test", "n", ("configuration-snippet", "deny all;"), "HTTP", false, false),
        ("a.test", "n", verify, "HTTPS", true, false),
        ("a.test", "n", verify, "HTTP", false, false),
        ("a.test", "n", ("use-regex", "true"), "HTTP", false, true),
        ("a.test", "other", ("use-regex", "true"), "HTTP", false, false),
        ("a.test", "other", mutual_tls, "HTTP", false, false),
        ("", "n", mutual_tls, "HTTP", true, false),
        ("", "other", mutual_tls, "HTTP", false, false),
    ] {
        let mut second = ingress("b", &[("Prefix", "/b")], &[annotation]);
        second.metadata.namespace = Some(namespace.to_owned());
        let first = ingress("a", &[("Prefix", "/a")], &[("backend-protocol", protocol)]);
        let ingresses = [first, second].map(|mut ingress| {
            ingress.spec.as_mut().unwrap().rules.as_mut().unwrap()[0].host = Some(host.to_owned());
            Arc::new(ingress)
        });
        let classes = [class("ours", CONTROLLER, true)];
        let owners = coracle_host_ownership::claims::host_owners(&ingresses, &classes, Vec::new());
        let routes = table(&ingresses, &classes, &services, &owners).ingress_routes;
        let route = routes.iter().find(|route| route.rule.source.name == "a").unwrap();
        assert_eq!(
            (route.rule.backends[0].target.is_err(), route.matcher.ignores_case),
            (is_closed, ignores_case),
            "{host} {namespace} {annotation:?} {protocol}"
        );
    }
}

#[test]
fn a_redirect_can_keep_the_path() {
    let redirect = Redirect {
        scheme: Some("https".into()),
        host: Some("b.test".into()),
        status: 301,
        ..Redirect::default()
    };
    assert_eq!(
        annotated(&[("permanent-redirect", "https://b.test$request_uri")]).0.filters,
        [Filter::Redirect(redirect)]
    );
}

#[test]
fn bounds_tls_entries_times_hosts() {
    let rules: Vec<_> = (0..6000).map(|n| json!({"host": format!("h{n}.test")})).collect();
    let spec = json!({"tls": vec![json!({"secretName": "s"}); 6000], "rules": rules});
    let huge =
        Ingress { spec: serde_json::from_value(spec).unwrap(), ..ingress("a", &[], &[("app-root", "/a")]) };
    let translation = translate(&huge, &services);
    assert_eq!((translation.certificates.len(), translation.routes.len()), (HOSTS_MAX, HOSTS_MAX));
    assert_eq!(translation.problems[0].reason, "TooManyHosts");
    assert_eq!(tls_secrets(&huge).count(), 1);
}

#[test]
fn excess_paths_are_closed_if_they_are_protected() {
    let mut paths = vec![("Prefix", "/filler"); PATHS_MAX];
    paths.push(("Prefix", "/admin"));
    assert_eq!(translate(&ingress("a", &paths, &[]), &services).routes.len(), PATHS_MAX);
    let guarded = translate(&ingress("a", &paths, &[("allowlist-source-range", "10.0.0.0/8")]), &services);
    let served = &guarded.routes[PATHS_MAX - 1].1;
    let excess = &guarded.routes[PATHS_MAX].1;
    assert!(served.rule.backends[0].target.is_ok());
    assert!(matches!(&excess.matcher.path, PathMatch::Prefix(path) if path == "/admin"));
    assert!(matches!(excess.rule.backends[0].target, Err(NO_BACKEND)));
}

#[test]
fn bounds_regular_expressions() {
    let paths: Vec<_> = (0..2000).map(|n| format!("/x{n}{}", r"[\s\S]".repeat(20))).collect();
    let paths: Vec<_> = paths.iter().map(|path| ("ImplementationSpecific", path.as_str())).collect();
    let translation = translate(&ingress("a", &paths, &[("use-regex", "true")]), &services);
    assert!((1..300).contains(&translation.routes.len()));
    assert!(translation.problems[0].message.ends_with("too complex regular expressions"));
    let guarded = translate(&ingress("a", &paths, &[("auth-type", "digest")]), &services);
    assert_eq!(guarded.routes.len(), 2 * 2000, "every path must still be denied");
}

/// An Ingress that differs with each `seed`, from few enough parts that several of them often conflict.
fn generated(seed: u64) -> Arc<Ingress> {
    let choose = |part: &str, options: &[&'static str]| {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((seed, part));
        options[hash as usize % options.len()]
    };
    let hosts = ["a.x.test", "www.a.x.test", "b.a.x.test", "*.x.test", "*.a.x.test", "y.test", ""];
    let annotation =
        choose("annotation", &["", "", "canary", "use-regex", "from-to-www-redirect", "auth-tls-secret"]);
    let name = format!("i{seed}");
    let paths = [("Prefix", choose("path", &["/", "/app"]))];
    let mut object = serde_json::to_value(ingress(&name, &paths, &[(annotation, "true")])).unwrap();
    object["metadata"]["namespace"] = choose("namespace", &["m", "n"]).into();
    object["spec"]["rules"][0]["host"] = choose("host", &hosts).into();
    match choose("extra", &["", "", "tls", "tls without hosts", "default", "only default"]) {
        "tls" => object["spec"]["tls"] = json!([{"secretName": name, "hosts": [choose("tls", &hosts)]}]),
        "tls without hosts" => object["spec"]["tls"] = json!([{"secretName": name}]),
        "default" => object["spec"]["defaultBackend"] = backend(&name, 80.into()),
        "only default" => object["spec"] = json!({"defaultBackend": backend(&name, 80.into())}),
        _ => {}
    }
    Arc::new(serde_json::from_value(object).unwrap())
}

#[test]
fn a_host_depends_only_on_overlapping_ingresses() {
    let classes = [class("ours", CONTROLLER, true)];
    for seed in 0..500 {
        let all: Vec<_> = (0..6).map(|number| generated(seed * 6 + number)).collect();
        let whole = table(&all, &classes, &services, &claims::host_owners(&all, &classes, Vec::new()));
        for name in ["a.x.test", "www.a.x.test", "b.a.x.test", "www.y.test"] {
            let hosts = BTreeSet::from([name.to_owned()]);
            let keys = index::route_keys(&hosts);
            let mut overlapping = all.clone();
            overlapping.retain(|ingress| index::keys(ingress).iter().any(|key| keys.contains(key)));

            let mut expected = whole.clone();
            expected.ingress_routes.retain(|route| route.host == host_pattern(name));
            expected.ingress_certificates.retain(|(host, _)| *host == host_pattern(name));
            assert_eq!(
                table_for_hosts(&hosts, &overlapping, &classes, &services),
                expected,
                "seed {seed}: {name}"
            );
        }
    }
}

#[test]
fn an_ingress_with_exact_hosts_affects_no_other_host() {
    let classes = [class("ours", CONTROLLER, true)];
    for seed in 0..500 {
        let all: Vec<_> = (0..6).map(|number| generated(seed * 6 + number)).collect();
        let hosts = index::hosts(&all[0]);
        if !hosts.iter().all(|host| index::is_exact(host)) {
            continue;
        }
        let [with, without] = [&all[..], &all[1..]].map(|ingresses| {
            let owners = claims::host_owners(ingresses, &classes, Vec::new());
            let mut others = table(ingresses, &classes, &services, &owners);
            let is_other = |host: &Host| hosts.iter().all(|own| host_pattern(own) != *host);
            others.ingress_routes.retain(|route| is_other(&route.host));
            others.ingress_certificates.retain(|(host, _)| is_other(host));
            others
        });
        assert_eq!(with, without, "seed {seed}");
    }
}

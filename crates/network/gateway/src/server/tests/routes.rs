//! Route matching and filters.

use coracle_routing::gateway::table::{Cors, Filter, PathChange, Redirect};

use super::*;

/// A rule that redirects to its name.
fn named(name: &str) -> Rule {
    Rule { filters: vec![Filter::RedirectTo { url: name.into(), status: 302 }], ..Rule::default() }
}

#[tokio::test]
async fn the_most_specific_host_with_a_matching_path_wins() {
    let routes = vec![
        route(Host::Any, PathMatch::Prefix("/any".into()), named("any")),
        route(Host::Subdomain("a.test".into()), PathMatch::default(), named("deep")),
        route(Host::OneLabel("a.test".into()), PathMatch::default(), named("one")),
        route(Host::Exact("x.a.test".into()), PathMatch::Exact("/api".into()), named("exact")),
        route(Host::Exact("x.a.test".into()), PathMatch::Prefix("/api".into()), named("prefix")),
    ];
    let gateway = Gateway::start(routes, Settings::default()).await;
    for (host, path, expected) in [
        ("X.a.test.:80", "/api?q", Some("exact")),
        ("x.a.test", "/other/../%61pi/", Some("prefix")),
        ("x.a.test", "/apis", None),
        ("y.a.test", "/any", Some("one")),
        ("y.x.a.test", "/any", Some("deep")),
        ("a.test", "/any/thing", Some("any")),
        ("a.test", "/", None),
    ] {
        assert_eq!(field(&gateway.get(host, path, "").await, "location"), expected, "{host}{path}");
    }
}

#[tokio::test]
async fn prefixes_are_replaced_by_whole_segments() {
    for (prefix, replacement, path, expected) in [
        ("/old", "/new", "/old/a?q=1", "/new/a?q=1"),
        ("/old", "/new/", "/old", "/new"),
        ("/old", "/", "/old/a", "/a"),
        ("/old", "", "/old", "/"),
        ("", "/new", "/a", "/new/a"),
    ] {
        let filters = vec![Filter::Rewrite {
            host: Some("b".into()),
            path: Some(PathChange::Prefix(replacement.into())),
        }];
        let routes =
            vec![route(Host::Any, PathMatch::Prefix(prefix.into()), Rule { filters, ..rule("web") })];
        let response = Gateway::start(routes, Settings::default()).await.get("a", path, "").await;
        assert_eq!(
            (field(&response, "request"), field(&response, "> host")),
            (Some(&*format!("GET {expected} HTTP/1.1")), Some("b"))
        );
    }
}

#[tokio::test]
async fn redirects_use_externally_reachable_ports() {
    let gateway = Gateway::with_rule(Rule { filters: vec![Filter::RequireTls], ..rule("web") }).await;
    let direct =
        gateway.get(&format!("a:{}", gateway.http.port()), "/p?q", "x-forwarded-proto: https\r\n").await;
    assert_eq!(
        (status(&direct), field(&direct, "location")),
        (308, Some(&*format!("https://a:{}/p?q", gateway.https.port())))
    );
    assert_eq!(field(&gateway.get("a", "/", "").await, "location"), Some("https://a/"));
    let redirect = Redirect { host: Some("b".into()), port: Some(81), status: 301, ..Redirect::default() };
    let gateway =
        Gateway::with_rule(Rule { filters: vec![Filter::Redirect(redirect)], ..Rule::default() }).await;
    assert_eq!(field(&gateway.get("a", "/p", "").await, "location"), Some("http://b:81/p"));
}

#[tokio::test]
async fn cors_allows_only_configured_origins() {
    let cors = Cors {
        origins: vec!["https://*.a.test".into()],
        methods: vec!["*".into()],
        allows_credentials: true,
        ..Cors::default()
    };
    let gateway = Gateway::with_rule(Rule { filters: vec![Filter::Cors(cors)], ..rule("web") }).await;
    for (origin, is_allowed) in [
        ("https://x.y.a.test", true),
        ("https://a.test", false),
        ("http://x.a.test", false),
        ("https://xa.test", false),
    ] {
        let allowed = is_allowed.then_some(origin);
        let response = gateway.get("a", "/", &format!("origin: {origin}\r\n")).await;
        assert_eq!(field(&response, "access-control-allow-origin"), allowed);
        let preflight_headers =
            format!("origin: {origin}\r\naccess-control-request-method: PUT\r\nconnection: close");
        let response = gateway
            .send(&format!("OPTIONS /preflight HTTP/1.1\r\nhost: a\r\n{preflight_headers}\r\n\r\n"))
            .await;
        assert_eq!(
            (status(&response), field(&response, "access-control-allow-methods")),
            (204, allowed.map(|_| "PUT"))
        );
    }
    assert!(!gateway.paths_seen().contains(&"/preflight".to_owned()));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn gateways_on_other_addresses_have_separate_localhost_ports() {
    let start = || {
        let rule = Rule { filters: vec![Filter::RequireTls], ..rule("web") };
        let settings = Settings { bind_address: Some([127, 0, 0, 2].into()), ..Settings::default() };
        Gateway::start(vec![route(Host::Any, PathMatch::default(), rule)], settings)
    };
    // Both prefer the same ports.
    for mut gateway in [start().await, start().await] {
        let ports = gateway.state.open_ports.load_full();
        gateway.http = (Ipv4Addr::LOCALHOST, ports.localhost[&80]).into();
        let response = gateway.get(&format!("a:{}", gateway.http.port()), "/", "").await;
        assert_eq!(field(&response, "location"), Some(&*format!("https://a:{}/", ports.localhost[&443])));
    }
}

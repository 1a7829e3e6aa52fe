//! Responses from the cache.

use super::*;

/// Whether the response to a request for `/public` comes from the cache.
async fn is_hit(gateway: &Gateway, host: &str, query: &str, headers: &str) -> bool {
    let before = gateway.paths_seen().len();
    let response = gateway.get(host, &format!("/public{query}"), headers).await;
    assert!(status(&response) == 200 && response.ends_with("end"), "{response}");
    assert_eq!(field(&response, "coracle-cache-control"), None);

    let is_hit = gateway.paths_seen().len() == before;
    assert_eq!(field(&response, "age").is_some(), is_hit, "{response}");
    is_hit
}

/// The first response enables the cache for its Service, and the second is stored.
async fn warm(gateway: &Gateway, host: &str, headers: &str) {
    for expected in [false, false, true] {
        assert_eq!(is_hit(gateway, host, "", headers).await, expected);
    }
}

#[tokio::test]
async fn only_an_equivalent_request_gets_a_stored_response() {
    let gateway = Gateway::with_rule(rule("web")).await;
    warm(&gateway, "a", "").await;

    assert!(!is_hit(&gateway, "b", "", "").await);
    assert!(!is_hit(&gateway, "a", "?x", "").await);
    for header in ["accept-encoding: gzip", "range: bytes=0-1", "if-match: *"] {
        assert!(!is_hit(&gateway, "a", "", &format!("{header}\r\n")).await, "{header}");
    }
    assert!(is_hit(&gateway, "a", "", "if-none-match: \"v0\"\r\n").await);
    let revalidated = gateway.get("a", "/public", "if-none-match: \"v0\", W/\"v1\"\r\n").await;
    assert!(status(&revalidated) == 304 && revalidated.ends_with("\r\n\r\n"), "{revalidated}");

    let posted = gateway.send("POST /public HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await;
    assert!(posted.contains("request: POST"), "{posted}");
    for _ in 0..2 {
        assert_eq!(field(&gateway.get("a", "/other", "").await, "age"), None);
    }
}

// Threat model: Gateway policies
#[tokio::test]
async fn new_endpoints_and_policies_take_effect_at_once() {
    let gateway = Gateway::with_rule(rule("web")).await;
    let upstream = gateway.upstreams.all().next().unwrap();
    warm(&gateway, "a", "").await;

    upstream.set_endpoints(endpoints("second"));
    assert!(!is_hit(&gateway, "a", "", "").await);
    assert!(is_hit(&gateway, "a", "", "").await);

    // The network has no verdict for this endpoint, so each request needs its own connection.
    upstream.set_endpoints(Endpoints { is_isolated: true, ..endpoints("second") });
    let connections = gateway.seen.connections.load(Ordering::Relaxed);
    for _ in 0..3 {
        assert!(!is_hit(&gateway, "a", "", "").await);
    }
    assert_eq!(gateway.seen.connections.load(Ordering::Relaxed), connections + 3);
}

// Threat model: Gateway policies
#[tokio::test]
async fn access_control_applies_to_stored_responses() {
    let restricted = ingress_for("a/", "web", &[("whitelist-source-range", "192.0.2.0/24")]);
    let gateway = Gateway::with_ingresses(&[restricted]).await;
    warm(&gateway, "a", "x-forwarded-for: 192.0.2.1\r\n").await;

    assert_eq!(status(&gateway.get("a", "/public", "x-forwarded-for: 203.0.113.1\r\n").await), 403);
}

#[tokio::test]
async fn routes_that_rewrite_to_one_path_do_not_share_responses() {
    let routes = ["a/one", "a/two"].map(|url| ingress_for(url, "web", &[("rewrite-target", "/public")]));
    let gateway = Gateway::with_ingresses(&routes).await;
    for (path, is_hit) in [("/one", false), ("/one", false), ("/one", true), ("/two", false)] {
        assert_eq!(field(&gateway.get("a", path, "").await, "age").is_some(), is_hit, "{path}");
    }
}

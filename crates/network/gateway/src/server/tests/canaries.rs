//! Canary Ingresses. The canary's Service is `second`, which the affinity cookie or the lack of endpoints reveals.

use super::*;

const AFFINITY: (&str, &str) = ("affinity", "cookie");

async fn start(primary: (&str, &[(&str, &str)]), canary: (&str, &[(&str, &str)])) -> Gateway {
    let annotations = [&[("canary", "true")], canary.1].concat();
    Gateway::with_ingresses(&[
        ingress_for("a/", canary.0, &annotations),
        ingress_for("a/", primary.0, primary.1),
    ])
    .await
}

#[tokio::test]
async fn header_precedes_cookie_and_cookie_precedes_weight() {
    let header = ("canary-by-header", "X-Canary");
    let cookie = ("canary-by-cookie", "beta");
    let all = ("canary-weight", "100");
    let value = ("canary-by-header-value", "v2");
    let pattern = ("canary-by-header-pattern", "^v[3-4]");
    for (annotations, headers, is_canary) in [
        (&[("canary-weight", "0")][..], "", false),
        (&[all], "", true),
        (&[("canary-weight", "0"), ("canary-weight-total", "0")], "", false),
        (&[header, cookie], "x-canary: always\r\ncookie: beta=never\r\n", true),
        (&[header, cookie, all], "x-canary: never\r\ncookie: beta=always\r\n", false),
        (&[header, cookie], "x-canary: other\r\ncookie: a=b; beta=always\r\n", true),
        (&[cookie, all], "cookie: beta=never\r\n", false),
        (&[cookie], "cookie: xbeta=always\r\n", false),
        (&[header, value, pattern], "x-canary: v2\r\n", true),
        (&[header, value, pattern], "x-canary: v3\r\n", false),
        (&[header, value], "x-canary: always\r\n", false),
        (&[header, value, all], "x-canary: never\r\n", true),
        (&[header, pattern], "x-canary: v3.1\r\n", true),
        (&[header, pattern], "x-canary: v5\r\n", false),
    ] {
        let response = start(("empty", &[]), ("second", annotations)).await.get("a", "/", headers).await;
        assert_eq!(status(&response), if is_canary { 200 } else { 503 }, "{annotations:?} {headers}");
    }
}

#[tokio::test]
async fn weight_is_a_share_of_the_total() {
    let gateway =
        start(("empty", &[]), ("second", &[("canary-weight", "250"), ("canary-weight-total", "1000")])).await;
    for _ in 0..400 {
        gateway.get("a", "/", "").await;
    }
    // More than six standard deviations on either side.
    assert!((40..160).contains(&gateway.paths_seen().len()));
}

#[tokio::test]
async fn canary_inherits_the_annotations_of_its_primary() {
    let primary = [("upstream-vhost", "primary"), ("denylist-source-range", "192.0.2.1")];
    let gateway =
        start(("empty", &primary), ("second", &[("canary-weight", "100"), ("upstream-vhost", "own")])).await;
    assert_eq!(field(&gateway.get("a", "/", "").await, "> host"), Some("primary"));
    assert_eq!(status(&gateway.get("a", "/", "x-forwarded-for: 192.0.2.1\r\n").await), 403);
}

#[tokio::test]
async fn canary_without_endpoints_gets_no_requests() {
    let gateway = start(("web", &[]), ("empty", &[("canary-weight", "100")])).await;
    assert_eq!(status(&gateway.get("a", "/", "").await), 200);
}

#[tokio::test]
async fn sessions_stay_with_their_backend() {
    for (behavior, first, then, stays) in [
        ("sticky", "always", "never", true),
        ("sticky", "never", "always", true),
        ("legacy", "always", "never", false),
    ] {
        let canary = [("canary-by-header", "c"), ("affinity-canary-behavior", behavior)];
        let gateway = start(("web", &[AFFINITY]), ("second", &canary)).await;
        let response = gateway.get("a", "/", &format!("c: {first}\r\n")).await;
        let cookie = field(&response, "set-cookie").unwrap().split(';').next().unwrap();
        let response = gateway.get("a", "/", &format!("c: {then}\r\ncookie: {cookie}\r\n")).await;
        assert_eq!(field(&response, "set-cookie").is_none(), stays, "{behavior} {first}");
    }
}

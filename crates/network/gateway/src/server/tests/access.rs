//! Source ranges, authentication and rate limits, from Ingress annotations to responses.

use coracle_routing::gateway::copies;
use coracle_routing::gateway::table::{Reference, ReferenceKind};
use k8s_openapi::ByteString;

use super::*;

const BASIC: [(&str, &str); 2] = [("auth-type", "basic"), ("auth-secret", "users")];
const AUTH_URL: (&str, &str) = ("auth-url", "http://web.sso.svc.cluster.local/auth");
/// `ann:secret` and `ann:wrong`.
const PASSWORD: &str = "authorization: Basic YW5uOnNlY3JldA==\r\n";
const WRONG_PASSWORD: &str = "authorization: Basic YW5uOndyb25n\r\n";

async fn start(annotations: &[(&str, &str)]) -> Gateway {
    Gateway::with_ingresses(&[ingress_for("a/", "web", annotations)]).await
}

fn set_passwords(gateway: &Gateway, file: &str) {
    let reference =
        Reference { kind: ReferenceKind::PasswordFile, namespace: "n".into(), name: "users".into() };
    let data = [("auth".to_owned(), ByteString(file.into()))].into();
    gateway.state.certificates.insert(Arc::new(copies::copy(&reference, &data)));
}

fn from(address: &str) -> String {
    format!("x-forwarded-for: {address}\r\n")
}

// Threat model: Forged headers
#[tokio::test]
async fn source_ranges_apply_to_the_address_that_a_trusted_proxy_reports() {
    let ranges =
        [("whitelist-source-range", "192.0.2.0/24, 2001:db8::/32"), ("denylist-source-range", "192.0.2.9")];
    let gateway = start(&ranges).await;
    for (chain, expected) in [
        ("192.0.2.1", 200),
        ("192.0.2.1:4000, 127.0.0.2", 200),
        ("2001:db8::1", 200),
        ("::ffff:192.0.2.9", 403),
        ("192.0.2.1, 198.51.100.1", 403),
        ("192.0.2.1, unknown", 400),
    ] {
        assert_eq!(status(&gateway.get("a", "/", &from(chain)).await), expected, "{chain}");
    }
    let ingress = serde_json::from_value(ingress_for("a/", "web", &ranges)).unwrap();
    let routes = ingress::translate(&ingress, &|_, _| None).routes.into_iter().map(|(_, route)| route);
    let untrusting = Gateway::start(routes.collect(), Settings::default()).await;
    assert_eq!(status(&untrusting.get("a", "/", &from("192.0.2.1")).await), 403);
}

#[tokio::test]
async fn basic_authentication_follows_its_secret() {
    let gateway = start(&[BASIC[0], BASIC[1], ("auth-realm", "The \"shop\"")]).await;
    assert_eq!(status(&gateway.get("a", "/", PASSWORD).await), 503);
    set_passwords(&gateway, "ann:$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/");
    for headers in
        ["", WRONG_PASSWORD, "authorization: Basic !\r\n", "authorization: Bearer YW5uOnNlY3JldA==\r\n"]
    {
        let response = gateway.get("a", "/", headers).await;
        assert_eq!(
            (status(&response), field(&response, "www-authenticate")),
            (401, Some(r#"Basic realm="The \"shop\"""#))
        );
    }
    assert_eq!(gateway.paths_seen(), [""; 0]);
    let response = gateway.get("a", "/", PASSWORD).await;
    assert_eq!((status(&response), field(&response, "> authorization")), (200, None));
    set_passwords(&gateway, "ann:{PLAIN}changed");
    assert_eq!(status(&gateway.get("a", "/", PASSWORD).await), 401);
}

#[tokio::test]
async fn private_paths_never_reach_the_backend() {
    let mut ingress =
        ingress_for("a/", "web", &[("allowlist-source-range", "0.0.0.0/0"), ("satisfy", "any")]);
    ingress["metadata"]["annotations"]["gateway.coracle.dev/private-paths"] = "/cleanup".into();
    let gateway = Gateway::with_ingresses(&[ingress]).await;
    for path in ["/cleanup", "/cleanup?a", "/x/../%43leanup/", "//cleanup;a", "//a/cleanup"] {
        assert_eq!(status(&gateway.get("a", path, "").await), 403, "{path}");
    }
    assert_eq!(gateway.paths_seen(), [""; 0]);
    assert_eq!(status(&gateway.get("a", "/cleanups", "").await), 200);
}

#[tokio::test]
async fn satisfy_combines_the_checks() {
    let allow = ("allowlist-source-range", "192.0.2.1");
    let deny = ("denylist-source-range", "192.0.2.1");
    for (satisfy, range, client, credentials, expected) in [
        ("all", allow, "192.0.2.1", PASSWORD, 200),
        ("all", allow, "192.0.2.1", "", 401),
        ("all", allow, "192.0.2.2", PASSWORD, 403),
        ("any", allow, "192.0.2.1", "", 200),
        ("any", allow, "192.0.2.2", PASSWORD, 200),
        ("any", allow, "192.0.2.2", WRONG_PASSWORD, 401),
        ("any", deny, "192.0.2.2", "", 401),
    ] {
        let gateway = start(&[BASIC[0], BASIC[1], range, ("satisfy", satisfy)]).await;
        set_passwords(&gateway, "ann:{PLAIN}secret");
        let response = gateway.get("a", "/", &(from(client) + credentials)).await;
        assert_eq!(status(&response), expected, "{satisfy} {range:?} {client} {credentials}");
    }
}

// Threat model: Protected paths
#[tokio::test]
async fn other_spellings_of_a_protected_path_do_not_use_an_open_route() {
    let deny = [("allowlist-source-range", "192.0.2.1")];
    let routes =
        [("a/", &[][..]), ("a/admin", &deny), ("a/a:b", &deny), ("a/closed", &[("auth-type", "digest")])];
    let gateway =
        Gateway::with_ingresses(&routes.map(|(url, annotations)| ingress_for(url, "web", annotations))).await;
    for (paths, expected) in [
        (&["/admin", "/x/../%61dmin/", "/admin//x"][..], 403),
        (&["//admin", "/%2fadmin", "/admin%2Fx", "/admin;x/y", "/;/admin", "/.%2Fadmin", "/%5cadmin"], 400),
        (&["/a%3Ab", "/%2Fclosed"], 400),
        (&["/administrator", "//public%2Fadmin;x"], 200),
    ] {
        for path in paths {
            assert_eq!(status(&gateway.get("a", path, "").await), expected, "{path}");
        }
    }
}

#[tokio::test]
async fn other_urls_of_a_protected_page_do_not_use_an_open_route() {
    let deny = [("allowlist-source-range", "192.0.2.1")];
    let mut ingresses = vec![
        ingress_for("a/", "web", &[]),
        ingress_for("b/", "web", &deny),
        ingress_for("b/health", "web", &[]),
    ];
    let exact = |url, annotations| {
        let mut ingress = ingress_for(url, "web", annotations);
        ingress["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "Exact".into();
        ingress
    };
    for url in ["a/admin.html", "a/staff/index.html", "a/plans", "a/team/", "a/caf%C3%A9.html", "a/api"] {
        ingresses.push(exact(url, &deny[..]));
    }
    ingresses.push(exact("a/api.html", &[]));
    ingresses.extend(["a/both", "a/both.html"].map(|url| ingress_for(url, "web", &deny)));
    let gateway = Gateway::with_ingresses(&ingresses).await;
    for (host, paths, expected) in [
        ("a", &["/admin", "//admin", "/admin?x", "/admin.html.gz", "/admin.html.br"][..], 400),
        ("a", &["/staff/", "/staff/index", "/plans.html", "/team/index.html", "/team/index"], 400),
        ("a", &["/caf%c3%a9.html", "//caf%C3%A9.html", "/caf%C3%A9"], 400),
        ("a", &["/admin.html", "/both", "/both.html", "/caf%C3%A9.html"], 403),
        ("a", &["/", "/admin/", "/admin.css", "/staff/photo", "/api.html"], 200),
        ("b", &["/health"], 200),
    ] {
        for path in paths {
            assert_eq!(status(&gateway.get(host, path, "").await), expected, "{host}{path}");
        }
    }
}

// Threat model: Protected paths
#[tokio::test]
async fn one_regex_makes_all_paths_of_its_host_case_insensitive_regexes() {
    let deny = [("allowlist-source-range", "192.0.2.1")];
    let mut exact = ingress_for("a/api/me", "web", &deny);
    exact["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "Exact".into();
    let protected = ["a/api/admin", "a/api/v[0-9]/keys", "a/api/$metadata", "a/api/users(?!x)", "b/admin"];
    let others = [
        exact,
        ingress_for("a/api/(.*)", "web", &[("rewrite-target", "/$1")]),
        ingress_for("b/", "web", &[]),
    ];
    let gateway = Gateway::with_ingresses(
        &[&protected.map(|url| ingress_for(url, "web", &deny))[..], &others].concat(),
    )
    .await;
    for (host, paths, expected) in [
        ("a", &["/api/admin", "/API/admin", "/api/Admin/x", "/api/admin.json", "/API/ME"][..], 403),
        ("a", &["/api/V1/keys", "/Api/$metadata", "/api/Users/1"], 403),
        ("a", &["/API//admin"], 400),
        ("a", &["/API/public"], 200),
        ("b", &["/Admin", "/admin.json"], 200),
    ] {
        for path in paths {
            assert_eq!(status(&gateway.get(host, path, "").await), expected, "{host}{path}");
        }
    }
}

// Threat model: Protected paths
#[tokio::test]
async fn closed_paths_do_not_fall_through_to_an_open_route() {
    let regex = ("use-regex", "true");
    let digest = ("auth-type", "digest");
    let routes = [
        ("a/api/(.*)", &[regex][..]),
        ("a/api/(?!public).*", &[regex, ("allowlist-source-range", "192.0.2.1")]),
        ("b/", &[]),
        ("b/v1.0/", &[]),
        ("b/v1.0/admin", &[digest]),
        ("b/app/admin/*", &[digest]),
    ];
    let gateway =
        Gateway::with_ingresses(&routes.map(|(url, annotations)| ingress_for(url, "web", annotations))).await;
    for (host, path, expected) in [
        ("a", "/api/secret", 503),
        ("b", "/v1.0/admin", 503),
        ("b", "/app/Admin/x", 503),
        ("b", "//app//Admin;x", 400),
        ("b", "/app/public", 200),
    ] {
        assert_eq!(status(&gateway.get(host, path, "").await), expected, "{host}{path}");
    }
}

#[tokio::test]
async fn external_authentication_decides_by_status() {
    let gateway = start(&[AUTH_URL]).await;
    for (verdict, expected) in [(401, 401), (403, 403), (302, 500), (503, 500), (202, 200)] {
        assert!(!gateway.paths_seen().contains(&"/cookie".to_owned()));
        let response = gateway.get("a", "/cookie", &format!("x-verdict: {verdict}\r\n")).await;
        assert_eq!(status(&response), expected);
        assert_eq!(field(&response, "www-authenticate"), (expected == 401).then_some("Bearer"));
        assert_eq!(
            ["sso=1", "app=1"].map(|cookie| response.contains(cookie)),
            [expected == 200; 2],
            "{response}"
        );
    }
    let gateway = start(&[AUTH_URL, ("auth-always-set-cookie", "true")]).await;
    assert_eq!(field(&gateway.get("a", "/", "").await, "set-cookie"), Some("sso=1"));
    assert_eq!(
        status(&gateway.get("a", "/", "x-verdict: 200\r\nx-sent-from: coracle-gateway\r\n").await),
        500
    );
}

// Threat model: Forged headers
#[tokio::test]
async fn clients_cannot_forge_identity_headers() {
    let annotations = [
        AUTH_URL,
        ("auth-method", "POST"),
        ("auth-response-headers", "Remote-User, Remote-Groups, X-Seen"),
        ("rewrite-target", "/new"),
        ("allowlist-source-range", "192.0.2.1"),
        ("satisfy", "any"),
    ];
    let gateway = start(&annotations).await;
    let forged = "remote-user: forged\r\nremote_user: forged\r\nremote.user: forged\r\nremote~groups: forged\r\nremote-groups: forged\r\n";
    let head = format!("PUT /p?q HTTP/1.1\r\nhost: a\r\nx-verdict: 200\r\nx-original-url: x\r\n{forged}");
    let response = gateway.send(&format!("{head}content-length: 4\r\nconnection: close\r\n\r\ndata")).await;
    assert_eq!((field(&response, "> remote-user"), field(&response, "body")), (Some("ann"), Some("data")));
    assert!(
        !response.lines().any(|line| line.starts_with("> remote") && line.ends_with("forged")),
        "{response}"
    );
    let seen = field(&response, "> x-seen").unwrap().replace('|', "\n");
    assert_eq!(
        ["request", "> host", "> x-original-url", "> x-original-method", "body"]
            .map(|name| field(&seen, name).unwrap()),
        ["POST /auth HTTP/1.1", "web.sso.svc.cluster.local", "http://a/p?q", "PUT", ""]
    );
    let skipped = gateway.get("a", "/", &(from("192.0.2.1") + forged)).await;
    assert!(status(&skipped) == 200 && !skipped.contains("forged"), "{skipped}");
}

// Threat model: Host ownership
#[tokio::test]
async fn auth_url_for_the_same_host_uses_only_open_routes_of_the_namespace() {
    let annotations =
        [("auth-url", "https://$host/auth"), ("auth-signin", "https://$host/start?rd=$escaped_request_uri")];
    let mut foreign = ingress_for("c/auth", "web", &[]);
    foreign["metadata"]["namespace"] = "other".into();
    let protected = ["a/", "b/", "c/"].map(|url| ingress_for(url, "web", &annotations));
    let open = [ingress_for("a/auth", "second", &[("force-ssl-redirect", "true")]), foreign];
    let gateway = Gateway::with_ingresses(&[&protected[..], &open].concat()).await;
    let response = gateway.get("a", "/p?q", "").await;
    assert_eq!((status(&response), field(&response, "location")), (302, Some("https://a/start?rd=%2Fp%3Fq")));
    assert_eq!(field(&response, "set-cookie"), Some("sso=1"));
    for (host, expected) in [("a", 200), ("b", 500), ("c", 500)] {
        assert_eq!(status(&gateway.get(host, "/", "x-verdict: 200\r\n").await), expected, "{host}");
    }
}

// Threat model: Gateway policies
#[tokio::test]
async fn auth_url_cannot_reach_the_hosts_loopback() {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let port = listener.local_addr().unwrap().port();
    for (host, expected) in [("127.0.0.1", 503), ("localhost", 503), ("127.1", 500), ("2130706433", 500)] {
        let gateway = start(&[("auth-url", &format!("http://{host}:{port}/"))]).await;
        assert_eq!(status(&gateway.get("a", "/", "").await), expected, "{host}");
    }
    assert!(listener.accept().is_err());
    let gateway = start(&[("auth-url", "http://10.0.9.1/auth")]).await;
    assert_eq!(status(&gateway.get("a", "/", "x-verdict: 200\r\n").await), 200);
}

#[tokio::test]
async fn rate_limits_apply_per_client_before_authentication() {
    let limits =
        [("limit-rpm", "1"), ("limit-burst-multiplier", "2"), ("limit-whitelist", "192.0.2.3"), AUTH_URL];
    let gateway = start(&limits).await;
    for (client, last) in [("192.0.2.1", 503), ("192.0.2.2", 503), ("192.0.2.3", 401)] {
        for expected in [401, 401, 401, last] {
            assert_eq!(status(&gateway.get("a", "/", &from(client)).await), expected, "{client}");
        }
    }
}

#[tokio::test]
async fn connection_limit_lasts_until_the_response_ends() {
    let gateway = start(&[("limit-connections", "1")]).await;
    let mut stream = gateway.connect().await;
    stream
        .write_all(b"POST /stream HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\nconnection: close\r\n\r\n<")
        .await
        .unwrap();
    read_until(&mut stream, "<").await;
    assert_eq!(status(&gateway.get("a", "/", "").await), 503);
    stream.write_all(b">").await.unwrap();
    read_to_end(&mut stream).await;
    assert_eq!(status(&gateway.get("a", "/", "").await), 200);
}

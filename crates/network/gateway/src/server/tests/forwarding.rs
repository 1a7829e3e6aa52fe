//! Forwarding: protocols, streaming, retries, timeouts and telemetry.

use std::time::Duration;

use coracle_routing::gateway::table::{CookieAffinity, Filter, RuleSource, Timeouts};
use rustls::pki_types::ServerName;
use serde_json::Value;

use super::*;

#[tokio::test]
async fn http2_backend_that_never_accepts_times_out() {
    let backend = ServicePort { namespace: "".into(), is_http2: true, ..port("10.1.0.2") };
    let timeouts = Timeouts { connect: Some(Duration::from_millis(50)), ..Timeouts::default() };
    let gateway = Gateway::with_rule(Rule { timeouts, ..rule_to(backend) }).await;
    gateway.fabric.set_pod_cidr("10.1.0.0/24".parse().unwrap());
    let pod = gateway.fabric.attach(Default::default()).unwrap();
    assert_eq!(pod.ip().to_string(), "10.1.0.2");
    let _listener = pod.listen(None, 80).unwrap();

    let response = tokio::time::timeout(Duration::from_secs(30), gateway.get("a", "/", "")).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
}

#[tokio::test]
async fn reuses_idle_client_and_upstream_connections() {
    let gateway = Gateway::with_rule(rule("web")).await;
    let mut stream = gateway.connect().await;
    stream
        .write_all(b"GET /1 HTTP/1.1\r\nhost: a:81\r\n\r\nGET /2 HTTP/1.1\r\nhost: a\r\n\r\nGET /3 HT")
        .await
        .unwrap();
    let first = read_until(&mut stream, "\nend").await;
    let forwarded = ["host", "port", "proto"].map(|name| field(&first, &format!("> x-forwarded-{name}")));
    assert_eq!(forwarded, ["a:81", "81", "http"].map(Some));
    read_until(&mut stream, "\nend").await;
    assert_eq!(gateway.seen.connections.load(Ordering::Relaxed), 1);
    // Idle long enough to be taken back from hyper: once within a head, once between requests.
    for rest in ["TP/1.1\r\nhost: a\r\n\r\n", "GET /4 HTTP/1.1\r\nhost: a\r\n\r\n"] {
        tokio::time::sleep(Duration::from_millis(2500)).await;
        stream.write_all(rest.as_bytes()).await.unwrap();
        read_until(&mut stream, "\nend").await;
    }
    assert_eq!(gateway.paths_seen(), ["/1", "/2", "/3", "/4"]);
}

#[tokio::test]
async fn bodies_stream_both_ways_and_upgrades_become_tunnels() {
    let gateway = Gateway::with_rule(rule("web")).await;
    let mut stream = gateway.connect().await;
    stream
        .write_all(b"POST /stream HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n3\r\none\r\n")
        .await
        .unwrap();
    read_until(&mut stream, "one").await;
    stream.write_all(b"3\r\ntwo\r\n0\r\n\r\n").await.unwrap();
    read_until(&mut stream, "two\r\n0\r\n\r\n").await;
    stream.write_all(b"GET /upgrade HTTP/1.1\r\nhost: a\r\nconnection: keep-alive, Upgrade\r\nupgrade: websocket\r\n\r\n").await.unwrap();
    assert_eq!(status(&read_until(&mut stream, "\r\n\r\n").await), 101);
    stream.write_all(b"no HTTP").await.unwrap();
    read_until(&mut stream, "no HTTP").await;
    assert_eq!(status(&gateway.get("a", "/upgrade", "").await), 502, "the client did not request an upgrade");
}

#[tokio::test]
async fn grpc_preserves_trailers_and_gets_grpc_errors() {
    let rpc = rule_to(ServicePort { is_http2: true, ..port("web") });
    let gateway =
        Gateway::start(vec![route(Host::Any, PathMatch::Exact("/grpc".into()), rpc)], Settings::default())
            .await;
    let mut sender = gateway.http2().await;
    let mut call = |path: &str| {
        let request = Request::post(format!("http://a{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        sender.send_request(request.body(()).unwrap(), true).unwrap().0
    };
    let mut body = call("/grpc").await.unwrap().into_body();
    let echo = String::from_utf8(body.data().await.unwrap().unwrap().to_vec()).unwrap();
    assert_eq!(
        (field(&echo, "request"), field(&echo, "> te")),
        (Some("POST http://a/grpc HTTP/2.0"), Some("trailers"))
    );
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "5");
    assert_eq!(call("/other").await.unwrap().headers()["grpc-status"], "12");
}

#[tokio::test]
async fn tls_uses_a_default_certificate_until_one_is_issued() {
    let gateway = Gateway::with_rule(rule("web")).await;
    let mut config = coracle_pki::tls::insecure_client(None).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let socket = TcpStream::connect(gateway.https).await.unwrap();
    let tls = tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect(ServerName::try_from("a").unwrap(), socket);
    let (mut sender, connection) = h2::client::handshake(tls.await.unwrap()).await.unwrap();
    tokio::spawn(connection);
    let request =
        Request::get("https://a/").header("cookie", "a=1").header("cookie", "b=2").body(()).unwrap();
    let mut body = sender.send_request(request, true).unwrap().0.await.unwrap().into_body();
    let echo = String::from_utf8(body.data().await.unwrap().unwrap().to_vec()).unwrap();
    assert_eq!(
        (field(&echo, "> x-forwarded-proto"), field(&echo, "> cookie")),
        (Some("https"), Some("a=1; b=2"))
    );
}

#[tokio::test]
async fn retries_only_when_safe() {
    let post = |path: &str| {
        format!("POST {path} HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\nconnection: close\r\n\r\nx")
    };
    let gateway = Gateway::with_rule(rule("mixed")).await;
    for _ in 0..4 {
        assert_eq!(
            field(&gateway.send(&post("/")).await, "body"),
            Some("x"),
            "a refused connection is safe to retry"
        );
    }
    assert_eq!(status(&gateway.get("a", "/flaky", "").await), 200);
    let gateway = Gateway::with_rule(rule("web")).await;
    assert_eq!(status(&gateway.send(&post("/flaky")).await), 502);
    assert_eq!(gateway.paths_seen(), ["/flaky"]);
    for (service, expected) in [("dead", 502), ("empty", 503)] {
        assert_eq!(status(&Gateway::with_rule(rule(service)).await.get("a", "/", "").await), expected);
    }
}

#[tokio::test]
async fn request_that_crashes_its_endpoint_is_replayed_only_once() {
    let gateway = Gateway::with_rule(rule("web")).await;
    assert_eq!(status(&gateway.get("a", "/crash", "").await), 502);
    assert_eq!(gateway.paths_seen(), ["/crash", "/crash"]);
}

#[tokio::test]
async fn late_or_truncated_response_never_appears_complete() {
    let limit = Some(Duration::from_secs(1));
    for timeouts in
        [Timeouts { request: limit, ..Timeouts::default() }, Timeouts { idle: limit, ..Timeouts::default() }]
    {
        let gateway = Gateway::with_rule(Rule { timeouts, ..rule("web") }).await;
        let (late, stalled, cut) = tokio::join!(
            gateway.get("a", "/hang", ""),
            gateway.get("a", "/stall", ""),
            gateway.get("a", "/cut", "")
        );
        assert_eq!(status(&late), 504);
        assert!(!stalled.ends_with("0\r\n\r\n") && !cut.ends_with("\r\n0\r\n\r\n"), "{stalled} {cut}");
    }
}

#[tokio::test]
async fn reset_upload_never_appears_complete() {
    let gateway = Gateway::with_rule(rule("web")).await;
    let mut sender = gateway.http2().await;
    let (_answer, mut body) =
        sender.send_request(Request::post("http://a/cut-upload").body(()).unwrap(), false).unwrap();
    body.send_data(Bytes::from("half"), false).unwrap();
    soon(|| (gateway.seen.connections.load(Ordering::Relaxed) > 0).then_some(())).await;
    body.send_reset(h2::Reason::NO_ERROR);
    sender.send_request(Request::get("http://a/next").body(()).unwrap(), true).unwrap().0.await.unwrap();
    assert_eq!(gateway.paths_seen(), ["/next"]);
}

#[tokio::test]
async fn affinity_cookie_pins_client_to_endpoint() {
    let affinity = Some(CookieAffinity { name: "s".into(), attributes: "; Path=/".into() });
    let gateway = Gateway::with_rule(Rule { affinity, ..rule("two") }).await;
    let first = gateway.get("a", "/", "").await;
    let second = gateway.get("a", "/", "cookie: s=gone\r\n").await;
    assert_ne!(field(&first, "set-cookie").unwrap(), field(&second, "set-cookie").unwrap());
    let cookie = field(&first, "set-cookie").unwrap().strip_suffix("; Path=/").unwrap();
    for _ in 0..4 {
        assert_eq!(
            field(&gateway.get("a", "/", &format!("cookie: x=1; {cookie}\r\n")).await, "set-cookie"),
            None
        );
    }
}

#[tokio::test]
async fn mirrors_request_body() {
    let filters = vec![Filter::Mirror { target: port("two"), numerator: 1, denominator: 1 }];
    let gateway = Gateway::with_rule(Rule { filters, ..rule("web") }).await;
    gateway.send("POST /m HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\nconnection: close\r\n\r\nxy").await;
    soon(|| (gateway.paths_seen().len() == 2).then_some(())).await;
    assert!(gateway.seen.requests.lock().iter().all(|(_, body)| body == "xy"));
}

#[tokio::test]
async fn accepts_client_address_from_trusted_proxies() {
    let routes = || {
        vec![route(
            Host::Any,
            PathMatch::default(),
            Rule { filters: vec![Filter::RequireTls], ..rule("web") },
        )]
    };
    let trusting = Settings { trusted_proxies: vec!["127.0.0.0/8".parse().unwrap()], ..Settings::default() };
    let gateway = Gateway::start(routes(), trusting.clone()).await;
    let response = gateway.get("a", "/", "x-forwarded-for: 192.0.2.7\r\nx-forwarded-proto: https\r\n").await;
    assert_eq!(field(&response, "> x-forwarded-for"), Some("192.0.2.7, 127.0.0.1"));
    let plain = vec![route(Host::Any, PathMatch::default(), rule("web"))];
    let gateway = Gateway::start(plain, Settings { expects_proxy_protocol: true, ..trusting }).await;
    let request = "GET / HTTP/1.1\r\nhost: a\r\nx-forwarded-for: 6.6.6.6\r\nconnection: close\r\n\r\n";
    let response = gateway.send(&format!("PROXY TCP4 192.0.2.7 192.0.2.1 5000 80\r\n{request}")).await;
    assert_eq!(field(&response, "> x-forwarded-for"), Some("192.0.2.7"));
    assert_eq!(gateway.send(request).await, "");
}

#[tokio::test]
async fn draining_completes_in_flight_requests_and_rejects_new_ones() {
    let gateway = Gateway::with_rule(rule("web")).await;
    let mut stream = gateway.connect().await;
    let address = gateway.http;
    stream.write_all(b"POST /stream HTTP/1.1\r\nhost: a\r\ncontent-length: 6\r\n\r\none").await.unwrap();
    read_until(&mut stream, "one").await;
    let drained = tokio::spawn(gateway.server.drain());
    while TcpStream::connect(address).await.is_ok() {}
    stream.write_all(b"two").await.unwrap();
    assert_eq!(read_to_end(&mut stream).await, "two");
    drained.await.unwrap();
}

#[tokio::test]
async fn requests_are_counted_logged_and_traced() {
    let dir = tempfile::tempdir().unwrap();
    let (collector, spans) = backend().await;
    let log = dir.path().join("access.log");
    let config = coracle_telemetry::Config::from_variables(&|name| match name {
        "OTEL_EXPORTER_OTLP_ENDPOINT" => Some(format!("http://{collector}")),
        "OTEL_BSP_SCHEDULE_DELAY" => Some("1".to_owned()),
        _ => None,
    });
    let telemetry = coracle_telemetry::Service::new(config.unwrap(), "node", &Default::default());
    let settings = Settings { access_log: Some(log.clone()), ..Settings::default() };
    let source = RuleSource { kind: "Ingress", namespace: "n".into(), name: "shop".into(), uid: "1".into() };
    let gateway = Gateway::start_traced(
        vec![route(Host::Any, PathMatch::default(), Rule { source, ..rule("web") })],
        settings,
        telemetry.handle(),
    )
    .await;
    tokio::spawn(
        telemetry.run(gateway.state.network.telemetry_dialer(gateway.http.ip()), Default::default()),
    );
    let trace = "ab".repeat(16);
    let parent = "cd".repeat(8);
    let response =
        gateway.get("a", "/p?token=secret", &format!("traceparent: 00-{trace}-{parent}-01\r\n")).await;

    let line: Value = soon(|| serde_json::from_slice(&std::fs::read(&log).ok()?).ok()).await;
    assert_eq!(
        (&line["path"], &line["route"], &line["endpoint"]),
        (&"/p".into(), &"Ingress/n/shop".into(), &"10.0.9.1:80".into())
    );
    let (path, body) = soon(|| spans.requests.lock().first().cloned()).await;
    let forwarded = field(&response, "> traceparent").unwrap();
    let span = forwarded.strip_prefix(&format!("00-{trace}-")).unwrap().strip_suffix("-01").unwrap();
    let contains = |bytes: &[u8]| body.windows(bytes.len()).any(|window| window == bytes);
    assert_eq!((&*path, &line["trace_id"]), ("/v1/traces", &trace.as_str().into()));
    assert!(span != parent && contains(&u64::from_str_radix(span, 16).unwrap().to_be_bytes()));
    assert!(contains(&[0xab; 16]) && contains(&[0xcd; 8]) && contains(b"GET n/shop") && !contains(b"secret"));
    let metrics = gateway.metrics.scrape(None).await.unwrap();
    for (name, bound) in
        [("requests", ""), ("request_duration_seconds_bucket", r#",le="+Inf""#), ("response_size_count", "")]
    {
        let start = format!("nginx_ingress_controller_{name}{{");
        let end = format!(r#"namespace="n",ingress="shop",service="web",status="200"{bound}}} 1"#);
        assert!(metrics.lines().any(|line| line.starts_with(&start) && line.ends_with(&end)), "{metrics}");
    }
}

async fn soon<T>(look: impl Fn() -> Option<T>) -> T {
    for _ in 0..3000 {
        if let Some(found) = look() {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("condition not met within 30s");
}

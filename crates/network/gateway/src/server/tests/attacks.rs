//! Malicious requests. Each gets a 4xx response or a closed connection and never reaches the backend.

use std::time::Duration;

use coracle_routing::gateway::table::{Filter, HeaderChanges, PathChange, Redirect, Timeouts};

use super::*;

const SMUGGLED: &str = "GET /smuggled HTTP/1.1\r\nhost: a\r\n\r\n";

// Threat model: Request smuggling
#[tokio::test]
async fn rejects_ambiguous_requests() {
    let gateway = Gateway::with_rule(rule("web")).await;
    let post = "POST / HTTP/1.1\r\nhost: a\r\n";
    for head in [
        format!("{post}content-length: 40\r\ntransfer-encoding: chunked"),
        format!("{post}Transfer-Encoding: chunked\r\nContent-Length: 4"),
        format!("{post}content-length: 5\r\ncontent-length: 6"),
        format!("{post}content-length: +5"),
        format!("{post}transfer-encoding: identity, chunked"),
        format!("{post}transfer-encoding: chunked\r\ntransfer-encoding: chunked"),
        format!("{post}transfer-encoding : chunked"),
        format!("{post}x: a\r\n transfer-encoding: chunked"),
        "POST / HTTP/1.0\r\nhost: a\r\ntransfer-encoding: chunked".to_owned(),
        "GET http://b/ HTTP/1.1\r\nhost: a".to_owned(),
        "GET http://b/ HTTP/1.1".to_owned(),
        "GET / HTTP/1.1\r\nhost: a\r\nhost: b".to_owned(),
        "GET / HTTP/1.1\r\nhost: a@b".to_owned(),
        "GET / HTTP/1.1".to_owned(),
        "GET /public/..%2fadmin HTTP/1.1\r\nhost: a".to_owned(),
    ] {
        let response = gateway.send(&format!("{head}\r\n\r\n0\r\n\r\n{SMUGGLED}")).await;
        assert_eq!(
            (status(&response), response.matches("HTTP/1.").count()),
            (400, 1),
            "{head:?}: {response}"
        );
    }
    let bad_chunk = gateway.send(&format!("{post}transfer-encoding: chunked\r\n\r\nzz\r\n{SMUGGLED}")).await;
    assert_eq!(status(&bad_chunk), 400);
    assert_eq!(
        status(&gateway.send("CONNECT a:80 HTTP/1.1\r\nhost: a:80\r\nconnection: close\r\n\r\n").await),
        405
    );
    assert_eq!(gateway.paths_seen(), [""; 0]);
}

// Threat model: Request smuggling
#[tokio::test]
async fn http2_requests_cannot_inject_http1_framing() {
    let gateway = Gateway::with_rule(rule("web")).await;
    let sender = gateway.http2().await;
    let send = async |request: http::request::Builder| {
        let (response, mut body) = sender.clone().send_request(request.body(()).unwrap(), false).unwrap();
        // The stream may already have been reset.
        let _ = body.send_data(Bytes::from(SMUGGLED), true);
        response.await.map(|response| response.status().as_u16()).ok()
    };
    assert_eq!(send(Request::post("http://a/").header("host", "b")).await, Some(400));
    assert!(matches!(
        send(Request::post("http://a/short").header("content-length", "1")).await,
        None | Some(400)
    ));
    assert_eq!(send(Request::get("http://a/carrier")).await, Some(200));
    assert_eq!(*gateway.seen.requests.lock(), [("/carrier".to_owned(), Bytes::from(SMUGGLED))]);
}

// Threat model: Forged headers
#[tokio::test]
async fn clients_cannot_spoof_forwarding_headers() {
    let gateway = Gateway::with_rule(rule("web")).await;
    let spoofed = "x-forwarded-for: 6.6.6.6\r\nx_forwarded_for: 6.6.6.6\r\nx.real.ip: 6.6.6.6\r\nproxy: 6.6.6.6\r\nforwarded: for=6.6.6.6\r\nx-real-ip: 6.6.6.6\r\n";
    let tricks = "connection: x-forwarded-for, host, x-hop, upgrade\r\nx-hop: 1\r\nupgrade: h2c\r\n";
    let response = gateway.get("a", "/", &format!("{spoofed}{tricks}")).await;
    assert!(
        !response.contains("6.6.6.6") && !response.contains("x-hop") && !response.contains("h2c"),
        "{response}"
    );
    assert_eq!(
        (field(&response, "> x-forwarded-for"), field(&response, "> host")),
        (Some("127.0.0.1"), Some("a"))
    );
}

#[tokio::test]
async fn rewrites_cannot_inject_headers_or_traverse_paths() {
    let rewrite = Filter::Rewrite { host: None, path: Some(PathChange::Template("/files/$1".into())) };
    let set = vec![("x-a".into(), "1\r\nx-injected: 1".into()), ("content-length".into(), "9".into())];
    let headers = Filter::RequestHeaders(HeaderChanges { set, ..HeaderChanges::default() });
    let redirect =
        Redirect { path: Some(PathChange::Template("/$1".into())), status: 302, ..Redirect::default() };
    let at = |regex: &str, filters| {
        route(Host::Any, PathMatch::Regex(regex.into()), Rule { filters, ..rule("web") })
    };
    let routes =
        vec![at("^/static(.*)", vec![rewrite, headers]), at("^/go/(.*)", vec![Filter::Redirect(redirect)])];
    let gateway = Gateway::start(routes, Settings::default()).await;
    let response = gateway.get("a", "/statica%20HTTP/1.1%0d%0ax-injected:1", "").await;
    assert_eq!(field(&response, "request"), Some("GET /files/a%20HTTP/1.1%0d%0ax-injected:1 HTTP/1.1"));
    assert!(!response.contains("> x-injected") && !response.contains("> content-length"), "{response}");
    for path in ["/static../secret", "/static..%2fsecret", "/static..;/secret"] {
        assert_eq!(status(&gateway.get("a", path, "").await), 400);
    }
    let response = gateway.get("a", "/go//evil.test%0d%0aset-cookie:a", "").await;
    assert_eq!(field(&response, "location"), Some("http://a//evil.test%0d%0aset-cookie:a"));
}

// Threat model: Gateway floods
#[tokio::test]
async fn limits_header_and_body_sizes() {
    let gateway = Gateway::with_rule(Rule { body_bytes_max: Some(4), ..rule("web") }).await;
    assert_eq!(status(&gateway.get("a", "/", &format!("x: {}\r\n", "a".repeat(70_000))).await), 431);
    assert_eq!(status(&gateway.get("a", "/", &"x: a\r\n".repeat(200)).await), 431);
    let post = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n";
    assert_eq!(status(&gateway.send(&format!("{post}content-length: 5\r\n\r\n12345")).await), 413);
    let chunks = format!("{post}transfer-encoding: chunked\r\n\r\n3\r\n123\r\n3\r\n456\r\n0\r\n\r\n");
    assert_eq!(status(&gateway.send(&chunks).await), 413);
    let large = Request::get("http://a/").header("x", "a".repeat(70_000)).body(()).unwrap();
    let response = gateway.http2().await.send_request(large, true).unwrap().0.await;
    assert_eq!(response.unwrap().status(), 431);
    assert_eq!(gateway.paths_seen(), [""; 0]);
}

// Threat model: Gateway floods
#[tokio::test]
async fn rapid_resets_close_the_connection() {
    let gateway = Gateway::with_rule(rule("web")).await;
    let frame = |type_: u8, flags: u8, stream: u32, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, type_, flags][..], &stream.to_be_bytes(), payload].concat()
    };
    let mut flood = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, &[])].concat();
    for stream in (1..1000).step_by(2) {
        // HEADERS of GET http://a/, and RST_STREAM with CANCEL.
        flood.extend(
            [frame(1, 5, stream, b"\x82\x86\x84\x01\x01a"), frame(3, 0, stream, &[0, 0, 0, 8])].concat(),
        );
    }
    let mut stream = gateway.connect().await;
    stream.write_all(&flood).await.unwrap();
    assert!(read_to_end(&mut stream).await.contains("too_many_resets"));
    assert_eq!(status(&gateway.get("a", "/", "").await), 200);
}

// Threat model: Listener buffers; HTTP/2 floods
#[tokio::test]
async fn limits_unread_http2_responses_across_connections() {
    // Without backends, the gateway responds itself.
    let gateway = Gateway::with_rule(Rule::default()).await;
    let mut unread = Vec::new();
    for _ in 0..16 {
        let mut builder = h2::client::Builder::new();
        let handshake = builder.initial_window_size(0).handshake::<_, Bytes>(gateway.connect().await);
        let (mut sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        let mut responses = Vec::new();
        for _ in 0..100 {
            sender = sender.ready().await.unwrap();
            let request = Request::get("http://a/").body(()).unwrap();
            responses.push(sender.send_request(request, true).unwrap().0);
        }
        unread.extend(futures::future::join_all(responses).await);
    }
    assert!(unread[..800].iter().all(Result::is_ok));
    assert_eq!(unread[1599].as_ref().unwrap_err().reason(), Some(h2::Reason::REFUSED_STREAM));
    assert_eq!(status(&gateway.get("a", "/", "").await), 500);
}

// Threat model: Gateway floods
#[tokio::test]
async fn disconnects_slow_clients() {
    let timeouts = Timeouts { idle: Some(Duration::from_secs(1)), ..Timeouts::default() };
    let gateway = Gateway::with_rule(Rule { timeouts, ..rule("web") }).await;
    let dripping = async {
        let (mut from, mut to) = gateway.connect().await.into_split();
        tokio::spawn(async move {
            let mut line: &[u8] = b"GET / HTTP/1.1\r\n";
            while to.write_all(line).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(700)).await;
                line = b"x: a\r\n";
            }
        });
        let mut line = [0; 12];
        from.read_exact(&mut line).await.unwrap();
        String::from_utf8_lossy(&line).into_owned()
    };
    let mut deaf = gateway.connect().await;
    deaf.write_all(b"GET /endless HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
    let unfinished = gateway.send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\n1");
    let (dripping, unfinished, silent) = tokio::join!(dripping, unfinished, gateway.send(""));
    assert_eq!((status(&dripping), status(&unfinished), &*silent), (408, 408, ""));
    // All connections end, even that of the client that does not read.
    gateway.server.connections.close();
    assert!(tokio::time::timeout(Duration::from_secs(60), gateway.server.connections.wait()).await.is_ok());
}

// Threat model: Forged headers
#[tokio::test]
async fn header_aliases_do_not_pass_trusted_proxies_or_filters() {
    let set = vec![("x-user".to_owned(), "guest".to_owned())];
    let changes = HeaderChanges { set, remove: vec!["x-role".to_owned()], ..HeaderChanges::default() };
    let filtered = Rule { filters: vec![Filter::RequestHeaders(changes)], ..rule("web") };
    let settings = Settings { trusted_proxies: vec!["127.0.0.0/8".parse().unwrap()], ..Settings::default() };
    let gateway = Gateway::start(vec![route(Host::Any, PathMatch::default(), filtered)], settings).await;
    let aliases = ["x_user", "X.User", "x+role", "x.forwarded.for", "x_real_ip"];
    let headers = aliases.map(|name| format!("{name}: forged\r\n")).concat() + "x_other: kept\r\n";
    let response = gateway.get("a", "/", &headers).await;
    assert!(!response.contains("forged"), "{response}");
    assert_eq!((field(&response, "> x-user"), field(&response, "> x_other")), (Some("guest"), Some("kept")));
}

// Threat model: Forged headers
#[tokio::test]
async fn request_trailers_do_not_reach_the_backend() {
    for is_http2 in [false, true] {
        let gateway = Gateway::with_rule(rule_to(ServicePort { is_http2, ..port("web") })).await;
        let head = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ntransfer-encoding: chunked\r\n";
        let rest = "trailer: x-real-ip\r\n\r\n4\r\ndata\r\n0\r\nx-real-ip: forged\r\n\r\n";
        let response = gateway.send(&format!("{head}{rest}")).await;
        assert_eq!(field(&response, "body"), Some("data"), "{response}");
        assert!(!response.contains("forged"), "{response}");
    }
}

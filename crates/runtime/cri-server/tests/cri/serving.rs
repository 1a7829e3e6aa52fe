//! The lifecycle of requests, with the same guest for WASI 0.2 and 0.3: admission, disconnects and draining.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use coracle_cri::runtime::v1::ContainerState;
use coracle_pod_network::{AttachSpec, Peer, Stream};
use futures::future::join_all;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{Node, Pod, TIMEOUT, container, with_memory_limit};

pub(crate) const P2: &[u8] = include_bytes!("../serving/serving-p2.wasm");
pub(crate) const P3: &[u8] = include_bytes!("../serving/serving-p3.wasm");
pub(crate) const FOREVER_MS: u32 = 3_600_000;
const CONCURRENCY: &str = "http.coracle.dev/concurrency";

/// Runs a scenario with each guest. It gets the pod and the container's ID.
pub(crate) async fn with_guests(
    guests: &[&[u8]],
    annotations: &[(&str, &str)],
    limit_mib: i64,
    scenario: impl AsyncFn(&Pod<'_>, &str),
) {
    for guest in guests {
        let node = Node::start().await;
        node.store.load(guest, "coracle.local/samples/app:latest").unwrap();
        let pod = node.annotated("p", annotations).await;
        let id = pod.run(with_memory_limit(container("app", &[]), limit_mib << 20)).await;
        let outcome = tokio::time::timeout(TIMEOUT, scenario(&pod, &id)).await;
        assert!(outcome.is_ok(), "timed out: {:?}", pod.log("app"));
    }
}

pub(crate) async fn send(mut stream: Stream, path: &str, headers: &str) -> Stream {
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: p\r\n{headers}\r\n").as_bytes()).await.unwrap();
    stream
}

/// Reads until the response contains `end`, and returns it.
pub(crate) async fn read_until(stream: &mut Stream, end: &str) -> String {
    let mut response = Vec::new();
    while !String::from_utf8_lossy(&response).contains(end) {
        assert_ne!(
            stream.read_buf(&mut response).await.unwrap(),
            0,
            "{}",
            String::from_utf8_lossy(&response)
        );
    }
    String::from_utf8(response).unwrap()
}

pub(crate) async fn logged(pod: &Pod<'_>, text: &str) {
    pod.wait_for_log("app", |lines| lines.concat().contains(text)).await;
}

/// Disconnects while a handler runs, and waits for it to finish. Tries again if the handler has finished first.
pub(crate) async fn abandon_request(pod: &Pod<'_>, peer: Peer, headers: &str) {
    let count = |lines: &[String], text: &str| lines.iter().filter(|line| line.ends_with(text)).count();
    for attempt in 1.. {
        let client = send(dial_as(pod, peer).await, "/sleep/1000", headers).await;
        pod.wait_for_log("app", |lines| count(lines, " start") >= attempt).await;
        drop(client);
        let was_running = count(&pod.log("app"), " end") < attempt;

        pod.wait_for_log("app", |lines| count(lines, " end") >= attempt).await;
        if was_running {
            return;
        }
    }
}

pub(crate) async fn dial_as(pod: &Pod<'_>, peer: Peer) -> Stream {
    let client = Ipv4Addr::new(192, 0, 2, 1).into();
    pod.node.fabric.dial_as(peer, client, &pod.ip().await.to_string(), 8080).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_finishes_after_its_client_disconnects() {
    with_guests(&[P2, P3], &[], 0, async |pod, _| {
        abandon_request(pod, Peer::Other, "").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_is_canceled_after_the_grace_period() {
    let settings = [(CONCURRENCY, "1"), ("http.coracle.dev/disconnect-grace-seconds", "1")];
    with_guests(&[P2, P3], &settings, 0, async |pod, _| {
        let client = send(pod.dial(8080).await, &format!("/sleep/{FOREVER_MS}"), "").await;
        logged(pod, "start").await;
        drop(client);
        assert!(pod.get(8080, "/").await.contains("request 1"));
        logged(pod, "the client disconnected").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_streams_release_their_slot() {
    let settings = [(CONCURRENCY, "2"), ("http.coracle.dev/disconnect-grace-seconds", "3600")];
    with_guests(&[P2, P3], &settings, 0, async |pod, _| {
        for _ in 0..2 {
            read_until(&mut send(pod.dial(8080).await, &format!("/stream/{FOREVER_MS}"), "").await, "first")
                .await;
        }
        assert!(pod.get(8080, "/").await.starts_with("HTTP/1.1 200"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_streams_are_limited() {
    let settings = [
        (CONCURRENCY, "1"),
        ("http.coracle.dev/backlog", "0"),
        ("http.coracle.dev/disconnect-grace-seconds", "3600"),
    ];
    with_guests(&[P2, P3], &settings, 0, async |pod, _| {
        let mut accepted = 0;
        for _ in 0..50 {
            let mut stream = send(pod.dial(8080).await, &format!("/stream/{FOREVER_MS}"), "").await;
            accepted += usize::from(read_until(&mut stream, "\r\n").await.contains(" 200 "));
        }
        // One is abandoned, and one keeps the slot.
        assert!(accepted <= 2, "{accepted}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn probe_is_served_at_the_connection_limit() {
    with_guests(&[P2], &[(CONCURRENCY, "1"), ("http.coracle.dev/backlog", "0")], 0, async |pod, _| {
        let mut idle = Vec::new();
        for _ in 0..1024 {
            idle.push(pod.dial(8080).await);
        }
        let mut probe = send(dial_as(pod, Peer::Kubelet).await, "/", "User-Agent: kube-probe/1.36\r\n").await;
        let response = read_until(&mut probe, "\r\n\r\n").await;
        assert!(response.contains(" 200 "), "{response}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_period_of_a_draining_connection_starts_after_its_response() {
    with_guests(&[P2], &[], 0, async |pod, id| {
        // The stream lasts longer than the idle period.
        let mut stream = send(pod.dial(8080).await, "/stream/6500", "").await;
        read_until(&mut stream, "first").await;
        let client = async {
            read_until(&mut stream, "0\r\n\r\n").await;
            read_until(&mut send(stream, "/", "").await, "request 1").await;
        };
        tokio::join!(pod.node.stop_container(id, 60), client);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_http2_connection_is_replaced() {
    with_guests(&[P3], &[("http.coracle.dev/disconnect-grace-seconds", "0")], 0, async |pod, _| {
        let spec = AttachSpec { sandbox_id: "backend".to_owned(), ..Default::default() };
        let backend = pod.node.fabric.attach(spec).unwrap();
        let mut listener = backend.listen(None, 80).unwrap();
        let path = format!("/grpc/{}", backend.ip());
        let two_connections = async { (listener.accept().await.unwrap(), listener.accept().await.unwrap()) };
        let requests = async {
            loop {
                drop(tokio::time::timeout(Duration::from_millis(500), pod.get(8080, &path)).await);
            }
        };
        tokio::select! {
            _ = two_connections => {}
            () = requests => {}
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_waits_for_the_listen_backlog() {
    let node = Node::start().await;
    let spec = AttachSpec { sandbox_id: "server".to_owned(), ..Default::default() };
    let server = node.fabric.attach(spec).unwrap().for_container();
    let mut listener = server.listen(None, 80).unwrap();
    let _clients =
        [node.fabric.dial(server.ip(), 80).await.unwrap(), node.fabric.dial(server.ip(), 80).await.unwrap()];
    drop(listener.accept().await.unwrap());
    assert!(tokio::time::timeout(Duration::from_secs(1), server.drain()).await.is_err());
    drop(listener.accept().await.unwrap());
    server.drain().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn timeout_aborts_a_stream() {
    with_guests(&[P2, P3], &[("http.coracle.dev/timeout-seconds", "2")], 0, async |pod, _| {
        let response = pod.get(8080, &format!("/stream/{FOREVER_MS}")).await;
        assert!(!response.ends_with("0\r\n\r\n"), "{response}");
        logged(pod, "timed out after 2s").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_for_memory() {
    with_guests(&[P2], &[], 48, async |pod, _| {
        assert!(pod.get(8080, "/hold/8").await.starts_with("HTTP/1.1 200"));
        for response in join_all((0..20).map(|_| pod.get(8080, "/hold/8"))).await {
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_stream_does_not_stall_a_pod_that_fits_one_instance() {
    with_guests(&[P3], &[], 24, async |pod, _| {
        assert!(pod.get(8080, "/hold/10").await.starts_with("HTTP/1.1 200"));
        let mut stream = send(pod.dial(8080).await, &format!("/stream/{FOREVER_MS}"), "").await;
        read_until(&mut stream, "first").await;
        for _ in 0..150 {
            assert!(pod.get(8080, "/").await.starts_with("HTTP/1.1 200"));
        }
    })
    .await;
}

// Threat model: Forged probes and schemes
#[tokio::test(flavor = "multi_thread")]
async fn only_the_kubelets_probes_skip_the_queue() {
    with_guests(&[P2, P3], &[(CONCURRENCY, "1"), ("http.coracle.dev/backlog", "0")], 0, async |pod, _| {
        let _busy = send(pod.dial(8080).await, &format!("/sleep/{FOREVER_MS}"), "").await;
        logged(pod, "start").await;
        for (peer, status) in [(Peer::Kubelet, " 200 "), (Peer::Gateway, " 503 "), (Peer::Other, " 503 ")] {
            let mut probe = send(dial_as(pod, peer).await, "/", "User-Agent: kube-probe/1.36\r\n").await;
            assert!(read_until(&mut probe, "\r\n").await.contains(status), "{peer:?}");
        }
        logged(pod, "the request queue is full").await;
    })
    .await;
}

// Threat model: Forged probes and schemes
#[tokio::test(flavor = "multi_thread")]
async fn only_a_gateway_can_set_the_scheme() {
    with_guests(&[P2, P3], &[], 0, async |pod, _| {
        let spec = AttachSpec { sandbox_id: "other".to_owned(), ..Default::default() };
        let other = pod.node.fabric.attach(spec).unwrap();
        // The source port is in the range of gateways.
        let forged =
            other.bind(other.ip(), 20_000).unwrap().connect((pod.ip().await, 8080).into()).await.unwrap();
        let gateway = dial_as(pod, Peer::Gateway).await;
        let passed_through = dial_as(pod, Peer::Other).await;
        for (stream, scheme) in [(gateway, "Https)"), (passed_through, "Http)"), (forged, "Http)")] {
            let mut stream = send(stream, "https://p/", "X-Forwarded-Proto: https\r\n").await;
            let response = read_until(&mut stream, "request").await;
            assert!(response.contains(scheme), "{response}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_can_be_dropped_before_its_headers() {
    let guest = wat::parse_str(
        r#"(component
          (import "wasi:http/types@0.2.0" (instance $types
            (export "incoming-request" (type $request (sub resource)))
            (export "response-outparam" (type (sub resource)))
            (export "fields" (type $fields (sub resource)))
            (export "[method]incoming-request.headers" (func (param "self" (borrow $request)) (result (own $fields))))))
          (alias export $types "incoming-request" (type $request))
          (alias export $types "response-outparam" (type $outparam))
          (core func $headers (canon lower (func $types "[method]incoming-request.headers")))
          (core func $drop (canon resource.drop $request))
          (core module $m
            (import "" "headers" (func $headers (param i32) (result i32)))
            (import "" "drop" (func $drop (param i32)))
            (func (export "handle") (param $request i32) (param i32)
              (drop (call $headers (local.get $request)))
              (call $drop (local.get $request))
              unreachable))
          (core instance $i (instantiate $m (with "" (instance (export "headers" (func $headers)) (export "drop" (func $drop))))))
          (func $handle (param "request" (own $request)) (param "response-out" (own $outparam))
            (canon lift (core func $i "handle")))
          (instance $handler (export "handle" (func $handle)))
          (export "wasi:http/incoming-handler@0.2.0" (instance $handler)))"#,
    );
    with_guests(&[&guest.unwrap()], &[], 0, async |pod, _| {
        read_until(&mut send(pod.dial(8080).await, "/", "").await, "HTTP/1.1 500").await;
        // The guest reaches its last instruction only if the drop succeeds.
        logged(pod, "unreachable").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unusual_host_header_does_not_fail_a_shared_instance() {
    with_guests(&[P3], &[], 0, async |pod, _| {
        read_until(&mut send(pod.dial(8080).await, "/", "Host: q\r\n").await, "request 1").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_are_logged() {
    with_guests(&[P2, P3], &[], 0, async |pod, _| {
        for (path, status, reason) in
            [("/error", " 502 ", "table orders is missing"), ("/trap", " 500 ", "unreachable")]
        {
            assert!(pod.get(8080, path).await.contains(status), "{path}");
            logged(pod, reason).await;
            assert!(pod.get(8080, "/").await.starts_with("HTTP/1.1 200"));
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn early_response_reaches_a_client_that_uploads_first() {
    with_guests(&[P2, P3], &[], 0, async |pod, _| {
        let mut stream = send(pod.dial(8080).await, "/", "Content-Length: 8000000\r\n").await;
        stream.write_all(&vec![0; 8_000_000]).await.unwrap();
        assert!(read_until(&mut stream, "request 1").await.starts_with("HTTP/1.1 200"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_get_one_more_response_after_a_stop_request() {
    with_guests(&[P2, P3], &[], 0, async |pod, id| {
        let client = async {
            let mut stream = pod.dial(8080).await;
            let mut response = String::new();
            while !response.contains("connection: close") {
                stream = send(stream, "/", "").await;
                response = read_until(&mut stream, "0\r\n\r\n").await;
            }
        };
        let stop = async {
            pod.get(8080, "/").await;
            pod.node.stop_container(id, 60).await;
        };
        tokio::join!(biased; client, stop);
        assert_eq!(pod.node.status(id).await.exit_code, 143);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn socket_guest_without_a_handler_is_drained() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(container("tcp-echo", &["7000"])).await;
    let address = pod.ip().await;
    let mut stream = loop {
        match node.fabric.dial(address, 7000).await {
            Ok(stream) => break stream,
            Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    };
    stream.write_all(b"one\n").await.unwrap();
    read_until(&mut stream, "one").await;
    let client = async {
        while node.fabric.dial(address, 7000).await.is_ok() {
            // Each connection prolongs the drain, so this interval exceeds its quiet period.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(node.status(&id).await.state(), ContainerState::ContainerRunning);
        stream.write_all(b"two\n").await.unwrap();
        read_until(&mut stream, "two").await;
        drop(stream);
    };
    tokio::join!(node.stop_container(&id, 60), client);
    assert_eq!(node.status(&id).await.exit_code, 143);
}

#[tokio::test(flavor = "multi_thread")]
async fn p3_instances_serve_many_requests_at_once() {
    with_guests(&[P3], &[("http.coracle.dev/instance-concurrency", "100")], 0, async |pod, _| {
        let mut streams = Vec::new();
        for _ in 0..100 {
            let mut stream = send(pod.dial(8080).await, &format!("/stream/{FOREVER_MS}"), "").await;
            read_until(&mut stream, "first").await;
            streams.push(stream);
        }
        let threads = std::thread::available_parallelism().unwrap().get() as u64;
        assert!(pod.node.metric("container_processes").await <= threads);
        let echo = pod.http(
            8080,
            "POST /echo HTTP/1.1\r\nHost: p\r\nConnection: close\r\nContent-Length: 4\r\n\r\nping",
        );
        assert!(echo.await.contains("ping"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outgoing_requests_reuse_connections_and_use_http2_for_grpc() {
    with_guests(&[P3], &[("http.coracle.dev/requests-per-instance", "1")], 0, async |pod, _| {
        let spec = AttachSpec { sandbox_id: "backend".to_owned(), ..Default::default() };
        let backend = pod.node.fabric.attach(spec).unwrap();
        let connections = Arc::new(AtomicUsize::new(0));
        let mut listener = backend.listen(None, 80).unwrap();
        let counter = Arc::clone(&connections);
        tokio::spawn(async move {
            while let Ok(stream) = listener.accept().await {
                counter.fetch_add(1, Ordering::Relaxed);
                let service = hyper::service::service_fn(|request: http::Request<_>| {
                    let status = if request.version() == http::Version::HTTP_2 { 202 } else { 201 };
                    std::future::ready(http::Response::builder().status(status).body(String::new()))
                });
                let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service).into_owned());
            }
        });
        for (action, status) in [("fetch", "Ok(201)"), ("grpc", "Ok(202)")].repeat(20) {
            let response = pod.get(8080, &format!("/{action}/{}", backend.ip())).await;
            assert!(response.contains(status), "{response}");
        }
        // Connections are replaced after a while, which a slow machine can reach.
        assert!(connections.load(Ordering::Relaxed) < 10, "{connections:?}");
    })
    .await;
}

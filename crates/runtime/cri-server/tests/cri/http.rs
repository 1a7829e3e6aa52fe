//! `wasi:http/proxy` components, served by the runtime on the pod's address.

use coracle_cri::runtime::v1::*;
use coracle_pod_network::AttachSpec;
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{Node, Pod, TIMEOUT, container, with_memory_limit, with_mount};

#[tokio::test(flavor = "multi_thread")]
async fn hello_reports_pod_name() {
    let node = Node::start().await;
    let pod = node.sandbox("hello-1").await;
    let id = pod.run(container("hello", &[])).await;
    assert_eq!(node.status(&id).await.state(), ContainerState::ContainerRunning);
    let response = pod.get(8080, "/some/path?x=1").await;
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.ends_with("\r\n\r\nHello from hello-1\nGET /some/path?x=1\n"), "{response}");
    assert_eq!(pod.log("hello"), ["stdout F GET /some/path?x=1"]);
    node.stop_container(&id, 5).await;
    let status = node.status(&id).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (143, "Error"));
    assert!(node.fabric.dial(pod.ip().await, 8080).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_selects_mode_of_dual_mode_component() {
    let node = Node::start().await;
    let served = node.sandbox("served").await;
    served.run(container("either", &[])).await;
    assert!(served.get(8080, "/").await.contains("served as a handler\n"));
    let command = node.annotated("command", &[("runtime.coracle.dev/entry", "command")]).await;
    assert_eq!(command.complete(container("either", &[])).await.exit_code, 0);
    assert_eq!(command.log("either"), ["stdout F run as a command"]);
    let job = node.sandbox("job").await;
    let mut config = container("either", &[]);
    config.command = vec!["python".to_owned(), "manage.py".to_owned()];
    assert_eq!(job.complete(config.clone()).await.exit_code, 0);
    let with_port = node.sandbox("with-port").await;
    config
        .annotations
        .insert("io.kubernetes.container.ports".to_owned(), r#"[{"containerPort":80}]"#.to_owned());
    with_port.run(config).await;
    assert!(with_port.get(80, "/").await.contains("served as a handler\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_declared_port_is_served() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let mut config = container("hello", &[]);
    let ports = r#"[{"name":"http","containerPort":80,"protocol":"TCP"}]"#;
    config.annotations.insert("io.kubernetes.container.ports".to_owned(), ports.to_owned());
    pod.run(config.clone()).await;
    assert!(pod.get(80, "/").await.contains("Hello from p"));
    // A second container cannot bind the same port.
    config.metadata.as_mut().unwrap().name = "other".to_owned();
    let other = pod.create(config).await.unwrap();
    let refused = pod.start(&other).await.unwrap_err();
    assert!(refused.message().contains("0.0.0.0:80 is in use"), "{refused}");
    assert_eq!(node.status(&other).await.state(), ContainerState::ContainerCreated);
}

#[tokio::test(flavor = "multi_thread")]
async fn trap_fails_only_its_request() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(container("hello", &[])).await;
    let response = pod.get(8080, "/trap").await;
    assert!(response.starts_with("HTTP/1.1 500 "), "{response}");
    assert!(pod.get(8080, "/").await.contains("Hello"));
    assert_eq!(node.status(&id).await.state(), ContainerState::ContainerRunning);
    assert_eq!(node.metric("container_http_request_duration_seconds_bucket").await, 2);
    assert_eq!(node.metric("container_http_requests_failed_total").await, 1);
    let log = pod.log("hello").join("\n");
    assert!(log.contains("stderr F coracle: request failed: wasm trap: wasm `unreachable`"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn instance_reuse_is_configurable() {
    let node = Node::start().await;
    let pod = node.annotated("p", &[("http.coracle.dev/requests-per-instance", "2")]).await;
    pod.run(container("hello", &[])).await;
    for waiting in [1, 0, 1] {
        assert!(pod.get(8080, "/").await.contains("Hello from p"));
        // The response arrives slightly before its instance is dropped.
        while node.metric("container_processes").await != waiting {
            tokio::task::yield_now().await;
        }
    }
    assert!(pod.get(8080, "/trap").await.starts_with("HTTP/1.1 500 "));
    assert!(pod.get(8080, "/").await.contains("Hello from p"));
    let received = "container_network_receive_bytes_total";
    let sent = "container_network_transmit_bytes_total";
    assert!(node.metric(received).await > 100 && node.metric(sent).await > 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_requests_beyond_the_backlog() {
    let node = Node::start().await;
    let settings = [("http.coracle.dev/concurrency", "1"), ("http.coracle.dev/backlog", "0")];
    let pod = node.annotated("p", &settings).await;
    pod.run(container("hello", &[])).await;
    let mut slow = pod.dial(8080).await;
    slow.write_all(b"POST /echo HTTP/1.1\r\nHost: p\r\nContent-Length: 4\r\n\r\nhe").await.unwrap();
    // From then on the only instance is waiting for the rest of the request.
    while node.metric("container_processes").await == 0 {
        tokio::task::yield_now().await;
    }
    let refused = pod.get(8080, "/").await;
    assert!(refused.starts_with("HTTP/1.1 503 ") && refused.contains("too many requests"), "{refused}");
    slow.write_all(b"re").await.unwrap();
    let mut response = [0; 12];
    slow.read_exact(&mut response).await.unwrap();
    assert_eq!(&response, b"HTTP/1.1 200");
    drop(slow);
    while !pod.get(8080, "/").await.starts_with("HTTP/1.1 200 ") {}
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_stream_through() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    pod.run(container("hello", &[])).await;
    let body = "coracle ".repeat(100_000);
    let mut stream = pod.dial(8080).await;
    let head = format!(
        "POST /echo HTTP/1.1\r\nHost: p\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let (mut reading, mut writing) = tokio::io::split(&mut stream);
    let write = async {
        writing.write_all(head.as_bytes()).await.unwrap();
        writing.write_all(body.as_bytes()).await.unwrap();
    };
    let read = async {
        let mut response = Vec::new();
        reading.read_to_end(&mut response).await.unwrap();
        response
    };
    let ((), response) = tokio::time::timeout(TIMEOUT, async { tokio::join!(write, read) }).await.unwrap();
    // Chunk sizes are between the pieces of the body.
    let text = String::from_utf8(response).unwrap();
    assert!(text.starts_with("HTTP/1.1 200 OK"), "{}", &text[..200]);
    assert!(text.len() > body.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_with_prior_knowledge() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    pod.run(container("hello", &[])).await;
    let io = TokioIo::new(pod.dial(8080).await);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    tokio::spawn(connection);
    for _ in 0..3 {
        let request = http::Request::get("http://p/h2").body(Empty::<bytes::Bytes>::new()).unwrap();
        let response = sender.send_request(request).await.unwrap();
        assert_eq!(response.status(), 200);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert!(body.starts_with(b"Hello from p"));
    }
}

/// Requests `path` over HTTP/2. Returns the status and body, or an error if the response is incomplete.
async fn http2(pod: &Pod<'_>, method: http::Method, path: &str) -> hyper::Result<(u16, bytes::Bytes)> {
    let io = TokioIo::new(pod.dial(8080).await);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::builder().method(method).uri(format!("http://p{path}"));
    let response = sender.send_request(request.body(Empty::<bytes::Bytes>::new()).unwrap()).await?;
    Ok((response.status().as_u16(), response.into_body().collect().await?.to_bytes()))
}

#[tokio::test(flavor = "multi_thread")]
async fn head_has_no_body() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    pod.run(container("hello", &[])).await;
    let (status, body) = http2(&pod, http::Method::HEAD, "/").await.unwrap();
    assert_eq!((status, body.len()), (200, 0));
    let response = pod.http(8080, "HEAD / HTTP/1.1\r\nHost: p\r\nConnection: close\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 200 ") && response.ends_with("\r\n\r\n"), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_response_is_detectable() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    pod.run(container("hello", &[])).await;
    let response = pod.get(8080, "/cut").await;
    assert!(!response.ends_with("0\r\n\r\n"), "unexpected final chunk: {response}");
    let response = http2(&pod, http::Method::GET, "/cut").await;
    assert!(response.is_err(), "{response:?}");
    while node.metric("container_http_requests_failed_total").await < 2 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_limit_fails_only_offending_request() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(with_memory_limit(container("hello", &[]), 32 << 20)).await;
    for _ in 0..3 {
        let response = pod.get(8080, "/hoard").await;
        assert!(response.starts_with("HTTP/1.1 503 ") && response.contains("out of memory"), "{response}");
        assert!(pod.get(8080, "/").await.contains("Hello from p"));
    }
    assert_eq!(node.status(&id).await.state(), ContainerState::ContainerRunning);
}

#[tokio::test(flavor = "multi_thread")]
async fn container_exits_when_unable_to_serve() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(with_memory_limit(container("hello", &[]), 1000)).await;
    assert!(!pod.get(8080, "/").await.starts_with("HTTP/1.1 200 "));
    assert_eq!(node.exited(&id).await.reason, "OOMKilled");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_request_times_out() {
    let node = Node::start().await;
    let pod = node.annotated("p", &[("http.coracle.dev/timeout-seconds", "1")]).await;
    pod.run(container("hello", &[])).await;
    assert!(pod.get(8080, "/wait").await.starts_with("HTTP/1.1 504 "));

    // On a busy machine, an ordinary request can exceed the timeout too.
    let served = async { while !pod.get(8080, "/").await.contains("Hello from p") {} };
    tokio::time::timeout(TIMEOUT, served).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn many_requests_at_once() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    // The limit fits about ten instances. Other requests are queued or shed, and the container keeps running.
    let id = pod.run(with_memory_limit(container("hello", &[]), 16 << 20)).await;
    let responses = futures::future::join_all((0..200).map(|_| pod.get(8080, "/"))).await;
    let ok = responses.iter().filter(|response| response.starts_with("HTTP/1.1 200")).count();
    assert!(ok > 0);
    assert_eq!(node.status(&id).await.state(), ContainerState::ContainerRunning);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_malformed_request() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    pod.run(container("hello", &[])).await;
    let response = pod.http(8080, "GET / HTTP/1.1\r\nConnection: close\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
    let response = pod.http(8080, "nonsense\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn caller_reaches_a_service_by_name() {
    use coracle_cri::network::v1::{Endpoint, Service, ServicePort, SyncRequest};

    let node = Node::start().await;
    let hello = node.sandbox("hello-1").await;
    hello.run(container("hello", &[])).await;
    let caller = node.sandbox("caller").await;
    caller.run(container("caller", &[])).await;
    let endpoint = Endpoint {
        address: hello.ip().await.to_string(),
        port: 8080,
        node: "node".to_owned(),
        ready: true,
        serving: true,
        ..Default::default()
    };
    let service = Service {
        namespace: "default".to_owned(),
        name: "hello".to_owned(),
        cluster_ips: vec!["10.0.0.10".to_owned()],
        ports: vec![ServicePort {
            load_balanced: false,
            name: "http".to_owned(),
            protocol: 1,
            port: 80,
            node_port: 0,
            endpoints: vec![endpoint],
        }],
        ..Default::default()
    };
    let sync = SyncRequest {
        generation: 1,
        cluster_domain: "cluster.local".to_owned(),
        services: vec![service],
        ..Default::default()
    };
    node.fabric.sync(&sync).unwrap();
    for url in ["http://hello/x", "http://hello.default.svc.cluster.local/x", "http://10.0.0.10/x"] {
        let response = caller.get(8080, &format!("/?url={url}")).await;
        assert!(response.contains(&format!("200 from {url}\nHello from hello-1\nGET /x\n")), "{response}");
    }
    let response = caller.get(8080, "/?url=http://nobody/").await;
    assert!(response.starts_with("HTTP/1.1 502") && response.contains("DnsError"), "{response}");
    let response = caller.get(8080, "/?url=http://10.0.0.10:81/").await;
    assert!(response.contains("failed to fetch"), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_drains_requests() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(container("hello", &[])).await;
    // A request whose body is not complete keeps its guest waiting.
    let mut stream = pod.dial(8080).await;
    let head = b"POST /echo HTTP/1.1\r\nHost: p\r\nConnection: close\r\nContent-Length: 4\r\n\r\nab";
    stream.write_all(head).await.unwrap();
    let mut first = [0; 64];
    let count = stream.read(&mut first).await.unwrap();
    assert!(first[..count].starts_with(b"HTTP/1.1 200"));
    let finish = async {
        stream.write_all(b"cd").await.unwrap();
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).await.unwrap();
        assert!(rest.ends_with(b"0\r\n\r\n"), "{}", String::from_utf8_lossy(&rest));
    };
    tokio::join!(node.stop_container(&id, 20), finish);
    assert_eq!(node.status(&id).await.exit_code, 143);
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_honors_grace_period() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(container("hello", &[])).await;
    let mut stream = pod.dial(8080).await;
    let head = b"POST /echo HTTP/1.1\r\nHost: p\r\nContent-Length: 4\r\n\r\nab";
    stream.write_all(head).await.unwrap();
    let mut first = [0; 64];
    assert!(stream.read(&mut first).await.unwrap() > 0);
    node.stop_container(&id, 1).await;
    assert_eq!(node.status(&id).await.exit_code, 137);
}

/// Starts a pod that serves TLS with a self-signed certificate. Returns its address and the certificate.
async fn secure_server(node: &Node) -> (std::net::IpAddr, String) {
    let spec =
        AttachSpec { sandbox_id: "secure".to_owned(), hostname: "secure".to_owned(), ..Default::default() };
    let net = node.fabric.attach(spec).unwrap();
    let rcgen::CertifiedKey { cert, signing_key } =
        rcgen::generate_simple_self_signed([net.ip().to_string()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
    let settings = rustls::ServerConfig::builder_with_provider(coracle_pki::tls::ring_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], key)
        .unwrap();
    let ip = net.ip();
    let acceptor = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(settings));
    tokio::spawn(async move {
        let mut listener = net.listen(None, 443).unwrap();
        while let Ok(stream) = listener.accept().await {
            // A client that does not trust the certificate aborts the handshake.
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let mut request = [0; 1024];
            let _ = stream.read(&mut request).await;
            let response = "HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\nsecret\n";
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    (ip, cert.pem())
}

#[tokio::test(flavor = "multi_thread")]
async fn https_servers_are_verified() {
    let node = Node::start().await;
    let (ip, certificate) = secure_server(&node).await;
    let utf16: Vec<u8> = format!("\u{feff}{certificate}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(node.path("utf16.crt"), utf16).unwrap();
    std::fs::write(node.path("ca.crt"), certificate).unwrap();
    let path = format!("/?url=https://{ip}/");
    let trusting = with_mount(container("caller", &[]), &node.path("utf16.crt"), "/etc/own.crt", true);
    let usual = "/etc/ssl/certs/ca-certificates.crt";
    let by_place = with_mount(container("caller", &[]), &node.path("ca.crt"), usual, true);
    let mut named = trusting.clone();
    named.envs.push(KeyValue { key: "SSL_CERT_FILE".to_owned(), value: "/etc/own.crt".to_owned() });
    for (name, config, believes) in
        [("named", named, true), ("place", by_place, true), ("neither", trusting, false)]
    {
        let pod = node.sandbox(name).await;
        pod.run(config).await;
        let response = pod.get(8080, &path).await;
        assert_eq!(response.contains("secret"), believes, "{name}: {response}");
        assert_eq!(response.contains("200 from https://"), believes, "{name}: {response}");
    }
}

// Threat model: Connection shedding
#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_make_way_for_new_ones() {
    let node = Node::start().await;
    let pod = node.annotated("p", &[("http.coracle.dev/backlog", "0")]).await;
    pod.run(container("hello", &[])).await;
    let mut silent = Vec::new();
    for _ in 0..1024 {
        silent.push(pod.dial(8080).await);
    }
    // Well below the timeout for request headers, which would also free the connections.
    let response = tokio::time::timeout(std::time::Duration::from_secs(60), pod.get(8080, "/")).await;
    assert!(response.unwrap().contains("Hello"));
}

//! Services: cluster IPs, node ports on the host's loopback, DNS names, and host routes.

use std::net::SocketAddr;

use coracle_cri::network::v1::{Endpoint, HostRoute, Protocol, Service, SyncRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::fixtures::{self, attach, endpoint, fabric, fabric_with, free_port, ip, pod};
use crate::{AttachSpec, Config, Error, HostPort, Listener, PodNet, Resolver};

/// The Service `web`, targeting port 8080 of `pods`.
fn request(generation: u64, node_port: u16, pods: &[&PodNet]) -> SyncRequest {
    let endpoints = pods.iter().map(|pod| endpoint((pod.ip(), 8080).into())).collect();
    let mut web = fixtures::web(Protocol::Tcp, 80, endpoints);
    web.ports[0].node_port = node_port.into();
    SyncRequest {
        generation,
        cluster_domain: "cluster.local".to_owned(),
        services: vec![web],
        ..SyncRequest::default()
    }
}

/// Answers every connection with a name and closes it.
fn serve(mut listener: Listener, name: &'static str) {
    tokio::spawn(async move {
        while let Ok(mut stream) = listener.accept().await {
            stream.write_all(name.as_bytes()).await.unwrap();
        }
    });
}

async fn send_request(pod: &PodNet, to: &str) -> Result<String, Error> {
    let mut stream = pod.connect(to.parse().unwrap()).await?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    Ok(text)
}

#[tokio::test]
async fn cluster_ip_routes_to_every_ready_endpoint() {
    let fabric = fabric();
    let one = attach(&fabric, "one");
    let two = attach(&fabric, "two");
    let client = attach(&fabric, "client");
    serve(one.listen(None, 8080).unwrap(), "one");
    serve(two.listen(None, 8080).unwrap(), "two");
    fabric.sync(&request(1, 0, &[&one, &two])).unwrap();
    let mut answers = Vec::new();
    for _ in 0..4 {
        answers.push(send_request(&client, "10.0.0.9:80").await.unwrap());
    }
    answers.sort();
    assert_eq!(answers, ["one", "one", "two", "two"]);
    assert_eq!(send_request(&one, "10.0.0.9:80").await.unwrap().len(), 3, "an endpoint may call itself");
    let refused = send_request(&client, "10.0.0.9:81").await;
    assert!(matches!(refused, Err(Error::ConnectionRefused(_))));

    fabric.sync(&request(2, 0, &[])).unwrap();
    let refused = send_request(&client, "10.0.0.9:80").await;
    assert!(matches!(refused, Err(Error::ConnectionRefused(_))));
}

#[tokio::test]
async fn sync_replaces_state_and_ignores_stale_updates() {
    let fabric = fabric();
    assert_eq!(fabric.sync(&request(5, 0, &[])).unwrap().generation, 5);
    assert_eq!(fabric.sync(&request(5, 0, &[])).unwrap().generation, 5);
    let stale = fabric.sync(&request(4, 0, &[]));
    assert!(matches!(stale, Err(Error::StaleGeneration { offered: 4, current: 5 })));
    let mut broken = request(6, 0, &[]);
    broken.services[0].cluster_ips = vec!["nonsense".to_owned()];
    assert!(matches!(fabric.sync(&broken), Err(Error::InvalidRequest(_))));
    assert_eq!(fabric.generation(), 5);
}

#[tokio::test]
async fn a_node_port_serves_the_host_and_closes_again() {
    let fabric = fabric();
    let web = attach(&fabric, "web");
    let mut listener = web.listen(None, 8080).unwrap();
    let port = free_port();
    let synced = fabric.sync(&request(1, port, &[&web])).unwrap();
    assert!(synced.problems.is_empty(), "{:?}", synced.problems);

    let mut client = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    client.write_all(b"ping").await.unwrap();
    client.shutdown().await.unwrap();
    let mut accepted = listener.accept().await.unwrap();
    assert_eq!(accepted.peer_addr().ip(), ip("10.128.0.1"), "the node is the source");
    let mut text = String::new();
    accepted.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "ping");
    accepted.write_all(b"pong").await.unwrap();
    drop(accepted);
    text.clear();
    client.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "pong");

    fabric.sync(&request(2, 0, &[&web])).unwrap();
    // The accept task closes the socket as soon as it runs.
    while TcpStream::connect(("127.0.0.1", port)).await.is_ok() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn pods_reach_the_ports_of_their_node() {
    let fabric = fabric_with(Config::new("node-a", ip("127.0.0.9")));
    let port = free_port();
    let host_port = free_port();
    let host_ports = vec![HostPort { address: None, port: host_port, pod_port: 8080, is_udp: false }];
    let web = fabric.attach(AttachSpec { host_ports, ..pod("web") }).unwrap();
    let client = attach(&fabric, "client");
    serve(web.listen(None, 8080).unwrap(), "web");
    fabric.sync(&request(1, port, &[&web])).unwrap();
    for to in [format!("127.0.0.9:{port}"), format!("127.0.0.1:{port}"), format!("127.0.0.9:{host_port}")] {
        assert_eq!(send_request(&client, &to).await.unwrap(), "web", "{to}");
    }
    let neighbours = send_request(&client, &format!("127.0.0.1:{host_port}")).await;
    assert!(matches!(neighbours, Err(Error::ConnectionRefused(_))));
    serve(client.listen(None, port).unwrap(), "own");
    assert_eq!(send_request(&client, &format!("127.0.0.9:{port}")).await.unwrap(), "own");
}

#[tokio::test]
async fn external_ips_route_to_their_service() {
    let fabric = fabric_with(Config::new("node-a", ip("127.0.0.9")));
    let web = attach(&fabric, "web");
    let client = attach(&fabric, "client");
    serve(web.listen(None, 8080).unwrap(), "web");
    let port = free_port();
    let mut request = request(1, 0, &[&web]);
    request.services[0].ports[0].port = port.into();
    request.services[0].external_ips = vec!["192.0.2.7".to_owned(), "127.0.0.9".to_owned()];
    let synced = fabric.sync(&request).unwrap();
    assert!(synced.problems.is_empty(), "{:?}", synced.problems);
    assert_eq!(send_request(&client, &format!("192.0.2.7:{port}")).await.unwrap(), "web");
    // An external IP equal to the node's address is also reachable from the host.
    let mut text = String::new();
    TcpStream::connect(("127.0.0.9", port)).await.unwrap().read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "web");
}

#[tokio::test]
async fn a_node_port_without_endpoints_resets() {
    let fabric = fabric();
    let port = free_port();
    fabric.sync(&request(1, port, &[])).unwrap();
    let mut client = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    assert!(client.read(&mut [0]).await.is_err());
}

#[tokio::test]
async fn a_taken_node_port_is_reported_and_retried() {
    let fabric = fabric();
    let squatter = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = squatter.local_addr().unwrap().port();
    let synced = fabric.sync(&request(1, port, &[])).unwrap();
    assert_eq!(synced.problems.len(), 1);
    assert_eq!(synced.problems[0].service, "web");
    assert_eq!(synced.problems[0].node_port, u32::from(port));
    drop(squatter);
    assert!(fabric.sync(&request(2, port, &[])).unwrap().problems.is_empty());
}

#[tokio::test]
async fn sync_updates_dns_records() {
    let fabric = fabric();
    let pod = attach(&fabric, "pod");
    fabric.sync(&request(1, 0, &[])).unwrap();
    for name in ["web", "web.default", "web.default.svc.cluster.local."] {
        assert_eq!(pod.lookup(name).await.unwrap(), [ip("10.0.0.9")], "{name}");
    }
    let resolver =
        Some(Resolver { searches: vec!["svc.cluster.local".to_owned()], ndots: 1, ..Resolver::default() });
    let own = fabric.attach(AttachSpec { resolver, ..fixtures::pod("own") }).unwrap();
    assert_eq!(own.lookup("web.default").await.unwrap(), [ip("10.0.0.9")]);
    assert!(matches!(own.lookup("web").await, Err(Error::NameNotFound(_))));
    let mut headless = request(2, 0, &[&pod]);
    headless.services[0].cluster_ips.clear();
    headless.services[0].ports[0].endpoints[0].hostname = "web-0".to_owned();
    headless.services.push(Service {
        namespace: "default".to_owned(),
        name: "alias".to_owned(),
        external_name: "web.default.svc.cluster.local".to_owned(),
        ..Service::default()
    });
    headless.services.push(Service {
        namespace: "default".to_owned(),
        name: "cycle".to_owned(),
        external_name: "cycle.default.svc.cluster.local".to_owned(),
        ..Service::default()
    });
    fabric.sync(&headless).unwrap();
    for name in ["web", "web-0.web", "alias"] {
        assert_eq!(pod.lookup(name).await.unwrap(), [pod.ip()], "{name}");
    }
    assert!(matches!(pod.lookup("cycle").await, Err(Error::NameNotFound(_))));
}

#[tokio::test]
async fn host_route_reaches_server() {
    let fabric = fabric();
    let pod = attach(&fabric, "pod");
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut request = request(1, 0, &[]);
    request.services[0].ports[0].endpoints.push(Endpoint {
        address: "10.127.255.1".to_owned(),
        port: 6443,
        ready: true,
        ..Endpoint::default()
    });
    request.host_routes.push(HostRoute {
        address: "10.127.255.1".to_owned(),
        port: 6443,
        host_address: server.local_addr().unwrap().to_string(),
    });
    fabric.sync(&request).unwrap();
    for to in ["10.127.255.1:6443", "10.0.0.9:80"] {
        let to: SocketAddr = to.parse().unwrap();
        let mut out = pod.connect(to).await.unwrap();
        assert_eq!(out.peer_addr(), to);
        out.write_all(b"hi").await.unwrap();
        let (mut accepted, _) = server.accept().await.unwrap();
        let mut text = [0; 2];
        accepted.read_exact(&mut text).await.unwrap();
        assert_eq!(&text, b"hi");
    }
    let other_port = pod.connect("10.127.255.1:22".parse().unwrap()).await;
    assert!(matches!(other_port, Err(Error::Unreachable { .. })));
}

#[tokio::test]
async fn host_port_routes_to_attached_pod() {
    let fabric = fabric();
    let port = free_port();
    let spec = |name: &str| AttachSpec {
        host_ports: vec![HostPort { address: None, port, pod_port: 8080, is_udp: false }],
        ..pod(name)
    };
    let pod = fabric.attach(spec("one")).unwrap();
    serve(pod.listen(None, 8080).unwrap(), "one");
    let send_request = async || {
        let mut text = String::new();
        TcpStream::connect(("127.0.0.1", port)).await?.read_to_string(&mut text).await?;
        std::io::Result::Ok(text)
    };
    assert_eq!(send_request().await.unwrap(), "one");
    let taken = fabric.attach(spec("two")).unwrap_err();
    assert!(matches!(&taken, Error::HostPort { address, .. } if address.port() == port), "{taken}");
    pod.detach();
    // The socket closes when its task is dropped.
    while TcpStream::connect(("127.0.0.1", port)).await.is_ok() {
        tokio::task::yield_now().await;
    }
    let again = fabric.attach(spec("two")).unwrap();
    serve(again.listen(None, 8080).unwrap(), "two");
    assert_eq!(send_request().await.unwrap(), "two");
}

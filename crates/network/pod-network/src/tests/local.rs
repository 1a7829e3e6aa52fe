//! Pod networking on one node: addresses, ports, streams, DNS, and connections from the node.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::fixtures::{attach, fabric, fabric_with, ip, pod};
use crate::{AttachSpec, Config, Error, Fabric};

#[tokio::test]
async fn pods_talk_and_half_close() {
    let fabric = fabric();
    let server = attach(&fabric, "server");
    let client = attach(&fabric, "client");
    let mut listener = server.listen(None, 80).unwrap();
    let mut out = client.connect((server.ip(), 80).into()).await.unwrap();
    let mut accepted = listener.accept().await.unwrap();
    assert_eq!(accepted.peer_addr().ip(), client.ip());
    assert_eq!(accepted.peer_addr(), out.local_addr());
    assert_eq!(accepted.local_addr(), SocketAddr::new(server.ip(), 80));

    out.write_all(b"hello").await.unwrap();
    out.shutdown().await.unwrap();
    let mut text = String::new();
    accepted.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "hello");
    accepted.write_all(b"bye").await.unwrap();
    drop(accepted);
    text.clear();
    out.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "bye");
}

#[tokio::test]
async fn connection_errors_are_distinguishable() {
    let fabric = fabric();
    let server = attach(&fabric, "server");
    let client = attach(&fabric, "client");
    let connect = |to: &str| {
        let to: SocketAddr = to.parse().unwrap();
        let client = client.clone();
        async move { client.connect(to).await.map(|stream| stream.peer_addr()) }
    };
    let closed_port = SocketAddr::new(server.ip(), 81).to_string();
    assert!(matches!(connect(&closed_port).await, Err(Error::ConnectionRefused(_))));
    assert!(matches!(connect("10.128.0.99:80").await, Err(Error::Unreachable { .. })));
    assert!(matches!(connect("10.0.0.1:443").await, Err(Error::Unreachable { .. })));
    assert!(matches!(connect("127.0.0.1:80").await, Err(Error::ConnectionRefused(_))));
    assert!(matches!(connect("169.254.169.254:80").await, Err(Error::AccessDenied { .. })));
    assert!(matches!(connect("93.184.216.34:80").await, Err(Error::AccessDenied { .. })));
    assert!(matches!(fabric.dial(ip("127.0.0.1"), 22).await, Err(Error::AccessDenied { .. })));
}

#[tokio::test]
async fn each_pod_has_its_own_loopback() {
    let fabric = fabric();
    let one = attach(&fabric, "one");
    let two = attach(&fabric, "two");
    let mut listener = one.listen(Some(ip("127.0.0.1")), 80).unwrap();
    assert!(two.connect("127.0.0.1:80".parse().unwrap()).await.is_err());
    assert!(two.connect((one.ip(), 80).into()).await.is_err(), "loopback only");
    let out = one.connect("0.0.0.0:80".parse().unwrap()).await.unwrap();
    assert_eq!(out.peer_addr(), "127.0.0.1:80".parse().unwrap());
    assert!(listener.accept().await.unwrap().peer_addr().ip().is_loopback());

    let mut v6 = one.listen(Some(ip("::1")), 80).unwrap();
    one.connect("[::1]:80".parse().unwrap()).await.unwrap();
    assert_eq!(v6.accept().await.unwrap().local_addr(), "[::1]:80".parse().unwrap());
}

#[tokio::test]
async fn ports_are_bound_and_released() {
    let fabric = fabric();
    let pod = attach(&fabric, "pod");
    let listener = pod.listen(None, 80).unwrap();
    assert!(matches!(pod.listen(None, 80), Err(Error::AddressInUse(_))));
    assert!(matches!(pod.listen(Some(ip("1.2.3.4")), 80), Err(Error::AddressNotAvailable(_))));
    drop(listener);
    let bound = pod.bind(ip("0.0.0.0"), 0).unwrap();
    assert!(bound.local_addr().port() >= 32768);
    let mut listener = pod.listen(None, 80).unwrap();
    let out = bound.connect((pod.ip(), 80).into()).await.unwrap();
    assert_eq!(listener.accept().await.unwrap().peer_addr().port(), out.local_addr().port());
}

#[tokio::test]
async fn a_full_backlog_waits_and_a_closed_listener_resets() {
    let fabric = fabric();
    let server = attach(&fabric, "server");
    let client = attach(&fabric, "client");
    let to = SocketAddr::new(server.ip(), 80);
    let mut listener = server.bind(ip("0.0.0.0"), 80).unwrap().listen(1).unwrap();
    let mut first = client.connect(to).await.unwrap();
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.connect(to).await }
    });
    listener.accept().await.unwrap();
    let mut second = waiting.await.unwrap().unwrap();
    second.write_all(b"x").await.unwrap();
    drop(listener);
    assert_eq!(first.read(&mut [0]).await.unwrap(), 0, "accepted, then dropped");
    assert!(second.read(&mut [0]).await.is_err(), "reset with unread input");
    assert!(matches!(client.connect(to).await, Err(Error::ConnectionRefused(_))));
}

#[tokio::test]
async fn detach_releases_address_and_closes_listeners() {
    let fabric = fabric();
    let server = attach(&fabric, "server");
    let client = attach(&fabric, "client");
    let mut listener = server.listen(None, 80).unwrap();
    server.detach();
    assert!(matches!(listener.accept().await, Err(Error::Detached)));
    assert!(matches!(server.listen(None, 81), Err(Error::Detached)));
    assert!(matches!(server.connect((client.ip(), 80).into()).await, Err(Error::Detached)));
    assert!(client.connect((server.ip(), 80).into()).await.is_err());
    let spec = AttachSpec { address: Some(server.ip()), ..pod("again") };
    let again = fabric.attach(spec.clone()).unwrap();
    assert_eq!(again.ip(), server.ip());
    server.detach();
    assert!(matches!(fabric.attach(spec), Err(Error::SandboxExists(_))), "still attached");
}

#[tokio::test]
async fn the_node_dials_pods_and_their_loopback() {
    let fabric = fabric();
    let pod = attach(&fabric, "pod");
    let mut listener = pod.listen(None, 80).unwrap();
    fabric.dial(pod.ip(), 80).await.unwrap();
    assert_eq!(listener.accept().await.unwrap().peer_addr().ip(), ip("10.128.0.1"));
    fabric.dial_sandbox("pod", 80).await.unwrap();
    assert!(listener.accept().await.unwrap().peer_addr().ip().is_loopback());
    assert!(matches!(fabric.dial_sandbox("nope", 80).await, Err(Error::SandboxUnknown(_))));
}

#[tokio::test]
async fn supports_host_network_pods() {
    let spec = AttachSpec { host_network: true, ..pod("host") };
    assert!(matches!(fabric().attach(spec.clone()), Err(Error::HostNetwork)));
    let sharing = fabric_with(Config { allow_host_network: true, ..Config::new("node-a", ip("127.0.0.1")) });
    let pod = sharing.attach(spec).unwrap();
    let other = attach(&sharing, "other");

    let mut listener = pod.listen(None, 0).unwrap();
    let port = listener.local_addr().port();
    let mut client = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    client.write_all(b"x").await.unwrap();
    assert_eq!(listener.accept().await.unwrap().read(&mut [0]).await.unwrap(), 1);
    sharing.dial(ip("127.0.0.1"), port).await.unwrap();
    drop(listener);
    assert!(sharing.dial(ip("127.0.0.1"), port).await.is_err());

    let host = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = host.local_addr().unwrap();
    pod.connect(to).await.unwrap();
    assert!(matches!(other.connect(to).await, Err(Error::ConnectionRefused(_))));
    assert!(matches!(pod.listen(None, to.port()), Err(Error::HostPort { .. })));
}

#[tokio::test]
async fn attach_fails_without_pod_cidr() {
    let fabric = Fabric::new(Config::new("node-a", ip("127.0.0.1"))).unwrap();
    assert!(matches!(fabric.attach(AttachSpec::default()), Err(Error::NoPodCidr)));
}

#[tokio::test]
async fn host_aliases_are_per_pod() {
    let fabric = fabric();
    let aliases = vec![("db".to_owned(), ip("10.1.2.3")), ("localhost".to_owned(), ip("10.1.2.4"))];
    let pod = fabric.attach(AttachSpec { aliases, ..pod("aliased") }).unwrap();
    assert_eq!(pod.lookup("DB").await.unwrap(), [ip("10.1.2.3")]);
    assert_eq!(pod.lookup("localhost").await.unwrap()[0], ip("127.0.0.1"));
    let other = attach(&fabric, "other");
    assert!(matches!(other.lookup("db").await, Err(Error::NameNotFound(_))));
}

#[tokio::test]
async fn pod_resolves_own_hostname() {
    let fabric = fabric();
    let pod = attach(&fabric, "pod");
    assert_eq!(pod.lookup("pod").await.unwrap(), [pod.ip()]);
    assert_eq!(pod.lookup("LOCALHOST.").await.unwrap()[0], ip("127.0.0.1"));
    assert_eq!(pod.lookup("10.9.8.7").await.unwrap(), [ip("10.9.8.7")]);
    for unknown in ["nope", "example.org", "", "."] {
        assert!(matches!(pod.lookup(unknown).await, Err(Error::NameNotFound(_))), "{unknown}");
    }
}

// Threat model: API floods
#[tokio::test]
async fn pods_are_identified_to_an_api_server_in_the_same_process() {
    use coracle_cri::network::v1::{HostRoute, SyncRequest};
    use coracle_util::fair::Origin;

    let fabric = fabric();
    let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host_address = server.local_addr().unwrap().to_string();
    let host_routes = vec![HostRoute { address: "10.127.255.1".to_owned(), port: 443, host_address }];
    fabric.sync(&SyncRequest { generation: 1, host_routes, ..SyncRequest::default() }).unwrap();
    let pod = attach(&fabric, "client");
    let mut stream = pod.connect("10.127.255.1:443".parse().unwrap()).await.unwrap();
    let (mut accepted, peer) = server.accept().await.unwrap();
    let origin = Origin::of(peer).unwrap();
    assert_eq!((origin.namespace.as_deref(), origin.ip), (Some("default"), pod.ip()));
    stream.shutdown().await.unwrap();
    drop(stream);
    assert!(Origin::of(peer).is_none());
    // A graceful close would leave the port in `TIME_WAIT`.
    assert_eq!(accepted.read_u8().await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

//! Two nodes: streams between their pods over mutual TLS, and which peers are rejected.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use coracle_cri::network::v1::{Endpoint, Node, Protocol, Service, SyncRequest};
use coracle_uplink::Hub;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::fixtures::{self, attach, endpoint, free_port, ip, pod, policies};
use crate::{AttachSpec, Config, Error, Fabric, HostPort, Peer, PodNet, TunnelConfig};

type Ca = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Ca {
    let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// `subject` is a common name, optionally followed by a slash and a Node UID.
fn issue(ca: &Ca, subject: &str, node_name: &str) -> Identity {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec![coracle_pki::nodes::serving_name(node_name)]).unwrap();
    let types = [DnType::CommonName, DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 57683, 2])];
    for (of_type, value) in types.into_iter().zip(subject.split('/')) {
        params.distinguished_name.push(of_type, value);
    }
    let certificate = params.signed_by(&key, ca).unwrap();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    (vec![certificate.der().clone()], key)
}

fn roots(ca: &Ca) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.der().clone()).unwrap();
    Arc::new(roots)
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(coracle_pki::tls::ring_provider())
}

fn client_config(ca: &Ca, (chain, key): Identity) -> rustls::ClientConfig {
    rustls::ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots(ca))
        .with_client_auth_cert(chain, key)
        .unwrap()
}

fn tunnel(ca: &Ca, subject: &str, node_name: &str) -> TunnelConfig {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots(ca), provider());
    let (chain, key) = issue(ca, subject, node_name);
    let server = rustls::ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(chain.clone(), key.clone_key())
        .unwrap();
    TunnelConfig {
        listen: Some("127.0.0.1:0".parse().unwrap()),
        uplink: None,
        server: Arc::new(server),
        client: Arc::new(client_config(ca, (chain, key))),
    }
}

struct TestNode {
    name: &'static str,
    cidr: &'static str,
    fabric: Fabric,
    pod: PodNet,
    _stop: tokio_util::sync::DropGuard,
}

fn node(ca: &Ca, name: &'static str, cidr: &'static str) -> TestNode {
    node_as(tunnel(ca, &format!("system:node:{name}"), name), name, cidr)
}

fn node_as(tunnel: TunnelConfig, name: &'static str, cidr: &'static str) -> TestNode {
    let mut config = Config::new(name, tunnel.listen.map_or(Ipv4Addr::LOCALHOST.into(), |at| at.ip()));
    config.tunnel = Some(tunnel);
    config.allow_host_network = true;
    let fabric = Fabric::new(config).unwrap();
    fabric.set_pod_cidr(cidr.parse().unwrap());
    let pod = attach(&fabric, name);
    let stop = CancellationToken::new();
    tokio::spawn(fabric.clone().run(stop.clone()));
    TestNode { name, cidr, fabric, pod, _stop: stop.drop_guard() }
}

fn request(generation: u64, nodes: &[&TestNode]) -> SyncRequest {
    SyncRequest {
        generation,
        nodes: nodes
            .iter()
            .map(|node| Node {
                name: node.name.to_owned(),
                pod_cidrs: vec![node.cidr.to_owned()],
                tunnel_address: node.fabric.tunnel_address().map(|at| at.to_string()).unwrap_or_default(),
                ..Node::default()
            })
            .collect(),
        ..SyncRequest::default()
    }
}

fn introduce(generation: u64, nodes: &[&TestNode]) {
    let request = request(generation, nodes);
    for node in nodes {
        node.fabric.sync(&request).unwrap();
    }
}

#[tokio::test]
async fn pods_of_two_nodes_talk_both_ways() {
    let ca = authority();
    let a = node(&ca, "node-a", "10.128.0.0/18");
    let b = node(&ca, "node-b", "10.128.64.0/18");
    introduce(1, &[&a, &b]);
    for (from, to) in [(&a, &b), (&b, &a)] {
        let mut listener = to.pod.listen(None, 80).unwrap();
        let mut out = from.pod.connect((to.pod.ip(), 80).into()).await.unwrap();
        let mut accepted = listener.accept().await.unwrap();
        assert_eq!(accepted.peer_addr(), out.local_addr());

        let sent = vec![42; 300_000];
        let echo = tokio::spawn(async move {
            let mut all = Vec::new();
            accepted.read_to_end(&mut all).await.unwrap();
            accepted.write_all(&all).await.unwrap();
        });
        out.write_all(&sent).await.unwrap();
        out.shutdown().await.unwrap();
        let mut back = Vec::new();
        out.read_to_end(&mut back).await.unwrap();
        assert_eq!(back, sent);
        echo.await.unwrap();
    }
}

/// The Service `web`, with an endpoint on `node-b`.
fn web(to: SocketAddr) -> Service {
    fixtures::web(Protocol::Tcp, 80, vec![Endpoint { node: "node-b".to_owned(), ..endpoint(to) }])
}

#[tokio::test]
async fn pods_reach_host_network_pods_of_colocated_node() {
    let ca = authority();
    let a = node(&ca, "node-a", "10.128.0.0/18");
    let mut tunnel = tunnel(&ca, "system:node:node-b", "node-b");
    tunnel.listen = Some("127.0.0.7:0".parse().unwrap());
    let b = node_as(tunnel, "node-b", "10.128.64.0/18");
    introduce(1, &[&a, &b]);
    let host = b.fabric.attach(AttachSpec { host_network: true, ..pod("host") }).unwrap();
    let mut listener = host.listen(None, 0).unwrap();
    let to = SocketAddr::new("127.0.0.7".parse().unwrap(), listener.local_addr().port());
    let mut out = a.pod.connect(to).await.unwrap();
    assert_eq!(out.peer_addr(), to);
    out.write_all(b"x").await.unwrap();
    let mut accepted = listener.accept().await.unwrap();
    assert_eq!(accepted.peer_addr().ip(), a.pod.ip());
    assert_eq!(accepted.read(&mut [0]).await.unwrap(), 1);

    // They are reachable through a Service too.
    let routed = SyncRequest { services: vec![web(to)], ..request(2, &[&a, &b]) };
    a.fabric.sync(&routed).unwrap();
    assert!(a.pod.connect("10.0.0.9:80".parse().unwrap()).await.is_ok());

    // UDP works in both directions.
    let mut requested = host.bind_datagrams(host.ip(), 0).unwrap();
    let mut requesting = a.pod.bind_datagrams(a.pod.ip(), 0).unwrap();
    let socket = SocketAddr::new(to.ip(), requested.local_addr().port());
    requesting.send("question".into(), socket).unwrap();
    let question = requested.receive().await.unwrap();
    assert_eq!(question.from, requesting.local_addr());
    requested.send(question.bytes, question.from).unwrap();
    assert_eq!(requesting.receive().await.unwrap().from, socket);
    // Also when the `hostNetwork` pod sends first.
    requested.send("question".into(), requesting.local_addr()).unwrap();
    let question = requesting.receive().await.unwrap();
    requesting.send(question.bytes, question.from).unwrap();
    assert_eq!(requested.receive().await.unwrap().from, requesting.local_addr());

    // Host ports are reachable as well.
    let port = std::net::TcpListener::bind("127.0.0.7:0").unwrap().local_addr().unwrap().port();
    let host_ports = vec![HostPort { address: None, port, pod_port: 80, is_udp: false }];
    let exposed = b.fabric.attach(AttachSpec { host_ports, ..pod("exposed") }).unwrap();
    let _listener = exposed.listen(None, 80).unwrap();
    assert!(a.pod.connect((to.ip(), port).into()).await.is_ok());

    // Other listeners at that address belong to the machine and are unreachable.
    let other = tokio::net::TcpListener::bind("127.0.0.7:0").await.unwrap();
    assert!(a.pod.connect(other.local_addr().unwrap()).await.is_err());
}

#[tokio::test]
async fn datagrams_cross_the_tunnel() {
    let ca = authority();
    let a = node(&ca, "node-a", "10.128.0.0/18");
    exchange_datagrams(&a, &node(&ca, "node-b", "10.128.64.0/18")).await;
}

#[tokio::test]
async fn datagrams_cross_a_relay() {
    let ca = authority();
    let hub = Hub::new(client_config(&ca, issue(&ca, "server", "server")));
    let device = |name, cidr| {
        let tunnel = tunnel(&ca, &format!("system:node:{name}"), name);
        node_as(
            TunnelConfig { listen: None, uplink: Some(hub.attach_local_node(name).relay()), ..tunnel },
            name,
            cidr,
        )
    };
    exchange_datagrams(&device("node-a", "10.128.0.0/18"), &device("node-b", "10.128.64.0/18")).await;
}

async fn exchange_datagrams(a: &TestNode, b: &TestNode) {
    introduce(1, &[a, b]);
    let mut requesting = a.pod.bind_datagrams(a.pod.ip(), 0).unwrap();
    let mut requested = b.pod.bind_datagrams(b.pod.ip(), 53).unwrap();
    requesting.send("question".into(), requested.local_addr()).unwrap();
    let question = requested.receive().await.unwrap();
    assert_eq!((question.from, &question.bytes[..]), (requesting.local_addr(), &b"question"[..]));
    let long = vec![7; 60_000];
    requested.send(long.clone().into(), question.from).unwrap();
    let response = requesting.receive().await.unwrap();
    assert_eq!((response.from, response.bytes), (requested.local_addr(), long.into()));
}

// Threat model: Policy enforcement
#[tokio::test]
async fn destination_node_enforces_ingress_policy() {
    let ca = authority();
    let a = node(&ca, "node-a", "10.128.0.0/18");
    let b = node(&ca, "node-b", "10.128.64.0/18");
    let to = SocketAddr::new(b.pod.ip(), 80);
    let port = free_port();
    let mut service = web(to);
    service.ports[0].node_port = port.into();
    let routed = SyncRequest { services: vec![service], ..request(1, &[&a, &b]) };
    assert!(a.fabric.sync(&routed).unwrap().problems.is_empty());
    let mut listener = b.pod.listen(None, to.port()).unwrap();
    tokio::spawn(async move {
        while let Ok(mut stream) = listener.accept().await {
            // Some clients close without reading.
            let _ = stream.write_all(b"x").await;
        }
    });

    let sharing = a.fabric.attach(AttachSpec { host_network: true, ..pod("host") }).unwrap();
    let client = ip("127.0.0.1");
    for (generation, allowed) in [(1, a.pod.ip()), (2, client)] {
        let policies = Some(policies(&[allowed], &[("node-b", Some(1), None)]));
        let request = SyncRequest { policies, ..request(generation, &[&a, &b]) };
        b.fabric.sync(&request).unwrap();
        // Through the other node's node port, so the pod sees that node as the source.
        let outside = async {
            let mut stream = TcpStream::connect((client, port)).await.unwrap();
            matches!(stream.read(&mut [0]).await, Ok(1))
        };
        // Run concurrently, since a denial waits out the grace period.
        let (connected, shared, is_served) = tokio::join!(a.pod.connect(to), sharing.connect(to), outside);
        assert_eq!(connected.is_ok(), allowed == a.pod.ip(), "{connected:?}");
        assert_eq!(is_served, allowed == client);
        // A `hostNetwork` pod has its node's address, which here equals the client's.
        assert_eq!(shared.is_ok(), allowed == client, "{shared:?}");
    }
}

#[tokio::test]
async fn connection_waits_for_the_sync_that_lists_a_new_node() {
    let ca = authority();
    let a = node(&ca, "node-a", "10.128.0.0/18");
    let b = node(&ca, "node-b", "10.128.64.0/18");
    introduce(1, &[&a]);
    let _listener = b.pod.listen(None, 80).unwrap();

    // A gateway learns of endpoints independently of the node's routes.
    let endpoint = b.pod.ip().to_string();
    let mut connecting = a.fabric.dial_as(Peer::Gateway, ip("192.0.2.7"), &endpoint, 80);
    assert!(futures::poll!(&mut connecting).is_pending());
    introduce(2, &[&a]);
    assert!(futures::poll!(&mut connecting).is_pending());
    introduce(3, &[&a, &b]);
    connecting.await.unwrap();

    let unowned = a.pod.connect("10.128.128.2:80".parse().unwrap()).await;
    assert!(matches!(unowned, Err(Error::Unreachable { .. })), "{unowned:?}");
}

#[tokio::test]
async fn refusals_and_resets_cross_the_tunnel() {
    let ca = authority();
    let a = node(&ca, "node-a", "10.128.0.0/18");
    let b = node(&ca, "node-b", "10.128.64.0/18");
    introduce(1, &[&a, &b]);
    let refused = a.pod.connect((b.pod.ip(), 81).into()).await;
    assert!(matches!(refused, Err(Error::ConnectionRefused(_))), "{refused:?}");
    let missing = a.pod.connect("10.128.64.99:80".parse().unwrap()).await;
    assert!(matches!(missing, Err(Error::Unreachable { .. })), "{missing:?}");

    let mut listener = b.pod.listen(None, 80).unwrap();
    let mut out = a.pod.connect((b.pod.ip(), 80).into()).await.unwrap();
    listener.accept().await.unwrap().abort();
    assert!(out.read(&mut [0]).await.is_err());
}

#[tokio::test]
async fn reconnects_after_node_address_changes() {
    let ca = authority();
    let a = node(&ca, "node-a", "10.128.0.0/18");
    let b = node(&ca, "node-b", "10.128.64.0/18");
    introduce(1, &[&a, &b]);
    let to = SocketAddr::new(b.pod.ip(), 80);
    let mut listener = b.pod.listen(None, 80).unwrap();
    let mut out = a.pod.connect(to).await.unwrap();
    drop(listener.accept().await.unwrap());
    drop(b);
    // The stream is closed or reset when its node stops.
    let _ = out.read(&mut [0]).await;

    let b = node(&ca, "node-b", "10.128.64.0/18");
    introduce(2, &[&a, &b]);
    let mut listener = b.pod.listen(None, 80).unwrap();
    // The first attempt may still use the stale connection.
    while a.pod.connect(to).await.is_err() {
        tokio::task::yield_now().await;
    }
    listener.accept().await.unwrap();
}

#[tokio::test]
async fn dial_verifies_node_name() {
    let ca = authority();
    let a = node(&ca, "node-a", "10.128.0.0/18");
    let other = node_as(tunnel(&ca, "system:node:node-c", "node-b"), "node-b", "10.128.64.0/18");
    introduce(1, &[&a, &other]);
    let _listener = other.pod.listen(None, 80).unwrap();
    let refused = a.pod.connect((other.pod.ip(), 80).into()).await;
    assert!(matches!(refused, Err(Error::Unreachable { .. })), "{refused:?}");
}

// Threat model: Revoked nodes
#[tokio::test]
async fn rejects_deleted_node_key_after_name_reuse() {
    let ca = authority();
    let a = node(&ca, "node-a", "10.128.0.0/18");
    let device = |uid| node_as(tunnel(&ca, &format!("system:node:b/{uid}"), "b"), "b", "10.128.64.0/18");
    let stolen = device("01d-1");
    let successor = device("2e3-1");
    let tell = |generation, at: &TestNode, uid_prefix: &str| {
        let mut request = request(generation, &[&a, at]);
        request.nodes[1].uid_prefix = uid_prefix.to_owned();
        a.fabric.sync(&request).unwrap();
        at.fabric.sync(&request).unwrap();
    };
    let to_a = SocketAddr::new(a.pod.ip(), 80);
    let to_b = SocketAddr::new(successor.pod.ip(), 80);
    let mut listener = a.pod.listen(None, 80).unwrap();
    let _listeners = [&stolen, &successor].map(|device| device.pod.listen(None, 80).unwrap());
    tell(1, &stolen, "01d");
    let mut open = stolen.pod.connect(to_a).await.unwrap();
    let _accepted = listener.accept().await.unwrap();

    // Its open streams are closed, and it is rejected even at the node's address.
    tell(2, &stolen, "2e3");
    assert!(open.read(&mut [0]).await.is_err());
    let refused = a.pod.connect(to_b).await;
    assert!(matches!(refused, Err(Error::Unreachable { .. })), "{refused:?}");

    // A tunnel from the deleted node does not replace the new node's tunnel.
    tell(3, &successor, "2e3");
    let _first = a.pod.connect(to_b).await.unwrap();
    assert!(stolen.pod.connect(to_a).await.is_err());
    drop(successor);
    assert!(a.pod.connect(to_b).await.is_err());
}

#[tokio::test]
async fn rejects_non_node_clients() {
    let ca = authority();
    let stranger = authority();
    let b = node(&ca, "node-b", "10.128.64.0/18");
    for (issuer, common_name) in [(&ca, "someone"), (&stranger, "system:node:node-a")] {
        let client = client_config(&ca, issue(issuer, common_name, "x"));
        let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
        let socket = TcpStream::connect(b.fabric.tunnel_address().unwrap()).await.unwrap();
        let served = match connector.connect("node-b".try_into().unwrap(), socket).await {
            Ok(mut session) => session.read(&mut [0; 64]).await.is_ok_and(|count| count > 0),
            Err(_) => false,
        };
        assert!(!served, "{common_name} was served");
    }
}

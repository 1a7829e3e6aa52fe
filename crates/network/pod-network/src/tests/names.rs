//! Cluster DNS from a pod's view: over UDP and TCP, under policies, and with an upstream server.

use std::net::SocketAddr;

use coracle_cri::network::v1::{Endpoint, Protocol, Service, ServicePort, SyncRequest};
use coracle_util::budget::{Budget, Resource};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;

use super::fixtures::{self, attach, endpoint, fabric, fabric_with, ip, policies};
use crate::{AttachSpec, Config, DatagramSocket, Egress, Error, Fabric, PodNet, Resolver};

pub const SERVER: &str = "10.0.0.10:53";

/// The Services `web` and `kube-dns`, the latter with optional endpoints.
pub fn request(generation: u64, endpoints: &[Endpoint]) -> SyncRequest {
    let port = |protocol: Protocol| ServicePort {
        protocol: protocol.into(),
        port: 53,
        endpoints: endpoints.to_vec(),
        ..ServicePort::default()
    };
    let dns = Service {
        namespace: "kube-system".to_owned(),
        name: "kube-dns".to_owned(),
        cluster_ips: vec!["10.0.0.10".to_owned()],
        ports: vec![port(Protocol::Udp), port(Protocol::Tcp)],
        is_name_server: endpoints.is_empty(),
        ..Service::default()
    };
    SyncRequest {
        generation,
        cluster_domain: "cluster.local".to_owned(),
        services: vec![fixtures::web(Protocol::Tcp, 80, Vec::new()), dns],
        ..SyncRequest::default()
    }
}

/// Encodes an A query for `name`.
pub fn question(id: u8, name: &str) -> Vec<u8> {
    let mut message = vec![0, id, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        message.push(label.len() as u8);
        message.extend_from_slice(label.as_bytes());
    }
    message.extend([0, 0, 1, 0, 1]);
    message
}

/// Returns the response code and, if there are records, the last address.
pub fn parse_response(answer: &[u8]) -> (u8, Option<[u8; 4]>) {
    let address = (answer[7] > 0).then(|| answer[answer.len() - 4..].try_into().unwrap());
    (answer[3] & 0xf, address)
}

pub fn socket(pod: &PodNet) -> DatagramSocket {
    pod.bind_datagrams(ip("0.0.0.0"), 0).unwrap()
}

pub async fn query_dns(socket: &mut DatagramSocket, id: u8, name: &str) -> (u8, Option<[u8; 4]>) {
    socket.send(question(id, name).into(), SERVER.parse().unwrap()).unwrap();
    let answer = socket.receive().await.unwrap();
    assert_eq!((answer.from, answer.bytes[1]), (SERVER.parse().unwrap(), id));
    parse_response(&answer.bytes)
}

#[tokio::test]
async fn every_node_serves_dns() {
    let fabric = fabric();
    let pod = attach(&fabric, "pod");
    fabric.sync(&request(1, &[])).unwrap();
    let mut socket = socket(&pod);
    assert_eq!(query_dns(&mut socket, 1, "web.default.svc.cluster.local").await, (0, Some([10, 0, 0, 9])));
    assert_eq!(query_dns(&mut socket, 2, "nope.default.svc.cluster.local").await, (3, None));
    assert_eq!(
        query_dns(&mut socket, 3, "example.org").await,
        (2, None),
        "external names should not resolve"
    );
    let other_port = socket.send("x".into(), "10.0.0.10:9153".parse().unwrap());
    assert!(matches!(other_port, Err(Error::ConnectionRefused(_))));

    let to: SocketAddr = SERVER.parse().unwrap();
    for mut stream in [pod.connect(to).await.unwrap(), fabric.dial(to.ip(), to.port()).await.unwrap()] {
        // Both queries are sent before the first response is read.
        for id in [1, 2] {
            let question = question(id, "web.default.svc.cluster.local");
            stream.write_u16(question.len() as u16).await.unwrap();
            stream.write_all(&question).await.unwrap();
        }
        for id in [1, 2] {
            let mut answer = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut answer).await.unwrap();
            assert_eq!((answer[1], parse_response(&answer)), (id, (0, Some([10, 0, 0, 9]))));
        }
        stream.shutdown().await.unwrap();
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn unread_responses_are_charged_to_the_pod() {
    let fabric = fabric();
    let budget = Budget::default();
    let pod = attach(&fabric, "pod");
    pod.set_budget(budget.clone());
    fabric.sync(&request(1, &[])).unwrap();
    let mut socket = socket(&pod);
    let used = || budget.used(Resource::NetworkBuffers);
    let before = used();
    socket.send(question(1, "web.default.svc.cluster.local").into(), SERVER.parse().unwrap()).unwrap();
    assert!(used() > before);
}

#[tokio::test]
async fn host_network_pods_use_cluster_dns() {
    let fabric = fabric_with(Config { allow_host_network: true, ..Config::new("node-a", ip("127.0.0.1")) });
    let sharing = AttachSpec { host_network: true, ..fixtures::pod("host") };
    let pod = fabric.attach(sharing).unwrap();
    fabric.sync(&request(1, &[])).unwrap();
    assert_eq!(query_dns(&mut socket(&pod), 1, "web.default.svc.cluster.local").await.0, 0);
    assert!(pod.connect(SERVER.parse().unwrap()).await.is_ok());
}

#[tokio::test]
async fn custom_nameservers_take_precedence() {
    let fabric = fabric();
    let [pod, own] = ["pod", "own"].map(|name| attach(&fabric, name));
    fabric.sync(&request(1, &[endpoint((own.ip(), 53).into())])).unwrap();
    let mut server = own.bind_datagrams(ip("0.0.0.0"), 53).unwrap();
    let mut client = socket(&pod);
    client.send("question".into(), SERVER.parse().unwrap()).unwrap();
    let question = server.receive().await.unwrap();
    assert_eq!(&question.bytes[..], b"question");
    server.send("answer".into(), question.from).unwrap();
    assert_eq!(client.receive().await.unwrap().from, SERVER.parse().unwrap());
}

/// Responds like a nameserver whose only record is `db.corp.test A 192.0.2.7`.
async fn serve_corporate_names(mut server: DatagramSocket) {
    let known = question(0, "db.corp.test");
    while let Ok(query) = server.receive().await {
        let mut response = query.bytes.to_vec();
        response[2] = 0x81;
        if response[12..] == known[12..] {
            response[7] = 1;
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 192, 0, 2, 7]);
        }
        server.send(response.into(), query.from).unwrap();
    }
}

#[tokio::test]
async fn lookups_use_the_nameservers_of_the_pod() {
    // Without egress, the node resolves no external name.
    let fabric = fabric_with(Config { egress: Egress::Deny, ..Config::new("node-a", ip("127.0.0.1")) });
    let [server, closed] = ["server", "closed"].map(|name| attach(&fabric, name));
    fabric.sync(&request(1, &[])).unwrap();
    let _task = tokio::spawn(serve_corporate_names(server.bind_datagrams(ip("0.0.0.0"), 53).unwrap()));
    let client = |name: &str, nameservers: &[std::net::IpAddr], is_exclusive| {
        let searches = vec!["missing.test".to_owned(), "corp.test".to_owned()];
        let resolver = Resolver { searches, ndots: 1, nameservers: nameservers.to_vec(), is_exclusive };
        fabric.attach(AttachSpec { resolver: Some(resolver), ..fixtures::pod(name) }).unwrap()
    };
    let web = "web.default.svc.cluster.local";

    let exclusive = client("exclusive", &[closed.ip(), server.ip()], true);
    assert_eq!(exclusive.lookup("db").await.unwrap(), [ip("192.0.2.7")]);
    assert!(matches!(exclusive.lookup(web).await, Err(Error::NameNotFound(_))));

    let additional = client("additional", &[server.ip()], false);
    let listed = client("listed", &[ip("10.0.0.10"), server.ip()], true);
    for pod in [additional, listed] {
        assert_eq!(pod.lookup("db.corp.test").await.unwrap(), [ip("192.0.2.7")]);
        assert!(pod.lookup(web).await.is_ok());
    }

    let unreachable = client("unreachable", &[closed.ip()], true);
    assert!(matches!(unreachable.lookup("db").await, Err(Error::LookupTimedOut(_))));
}

/// An upstream name server, and a node that forwards to it.
async fn with_upstream() -> (Fabric, UdpSocket) {
    let upstream = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let name_servers = vec![upstream.local_addr().unwrap()];
    let config = Config { egress: Egress::Allow, name_servers, ..Config::new("node-a", ip("127.0.0.1")) };
    (fabric_with(config), upstream)
}

#[tokio::test]
async fn forwards_external_names_to_node_nameservers() {
    let (fabric, upstream) = with_upstream().await;
    fabric.sync(&request(1, &[])).unwrap();
    let mut socket = socket(&attach(&fabric, "pod"));
    let serve = async {
        let mut buffer = [0; 512];
        let (length, client) = upstream.recv_from(&mut buffer).await.unwrap();
        let mut answer = buffer[..length].to_vec();
        // Answer with one A record for the queried name.
        answer[2] = 0x81;
        answer[7] = 1;
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 192, 0, 2, 1]);
        // A forged response with the wrong id arrives first.
        let forged = [&[!answer[0]], &answer[1..answer.len() - 1], &[66]].concat();
        for message in [forged, answer] {
            upstream.send_to(&message, client).await.unwrap();
        }
    };
    let (answer, ()) = tokio::join!(query_dns(&mut socket, 7, "example.org"), serve);
    assert_eq!(answer, (0, Some([192, 0, 2, 1])));
}

// Threat model: DNS queries; Hostile DNS queries
#[tokio::test]
async fn dns_flood_does_not_starve_other_pods() {
    let (fabric, upstream) = with_upstream().await;
    fabric.sync(&request(1, &[])).unwrap();
    let [mut greedy, mut modest] = ["greedy", "modest"].map(|name| socket(&attach(&fabric, name)));
    for id in 0..=64 {
        greedy.send(question(id, "greedy.org").into(), SERVER.parse().unwrap()).unwrap();
    }
    // The other queries stay pending, but one is refused.
    assert_eq!(parse_response(&greedy.receive().await.unwrap().bytes), (5, None));
    modest.send(question(1, "modest.org").into(), SERVER.parse().unwrap()).unwrap();
    let mut buffer = [0; 512];
    while !buffer.windows(6).any(|window| window == b"modest") {
        upstream.recv_from(&mut buffer).await.unwrap();
    }
}

// Threat model: Hostile DNS queries
#[tokio::test(start_paused = true)]
async fn policies_are_evaluated_by_pod_address() {
    let (fabric, upstream) = with_upstream().await;
    let [free, silent] = ["free", "silent"].map(|name| attach(&fabric, name));
    let held = [("free", None, Some(1)), ("silent", None, Some(0))];
    let request = SyncRequest { policies: Some(policies(&[ip("10.0.0.10")], &held)), ..request(1, &[]) };
    fabric.sync(&request).unwrap();
    let web = "web.default.svc.cluster.local";
    assert_eq!(query_dns(&mut socket(&free), 1, web).await.0, 0);
    let refused = socket(&silent).send(question(1, web).into(), SERVER.parse().unwrap());
    assert!(matches!(refused, Err(Error::ConnectionRefused(_))));
    assert!(free.connect(SERVER.parse().unwrap()).await.is_ok());
    assert!(matches!(silent.connect(SERVER.parse().unwrap()).await, Err(Error::DeniedByPolicy(_))));
    // The same applies to lookups, except for cluster names.
    assert_eq!(silent.lookup("web").await.unwrap(), [ip("10.0.0.9")]);
    assert!(matches!(silent.lookup("example.org").await, Err(Error::NameNotFound(_))));
    assert!(upstream.try_recv(&mut [0]).is_err(), "the upstream server should not be queried");
}

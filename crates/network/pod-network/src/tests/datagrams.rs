//! Datagrams between pods of a node, and to Services.

use std::net::SocketAddr;

use coracle_cri::network::v1::{Node, Protocol, SyncRequest};

use super::fixtures::{attach, endpoint, fabric, fabric_with, ip, pod, web};
use crate::{AttachSpec, Config, Error, HostPort};

#[tokio::test]
async fn pods_exchange_datagrams() {
    let fabric = fabric();
    let one = attach(&fabric, "one");
    let other = attach(&fabric, "other");
    let mut server = other.bind_datagrams(ip("0.0.0.0"), 53).unwrap();
    assert!(matches!(other.bind_datagrams(other.ip(), 53), Err(Error::AddressInUse(_))));
    assert!(other.bind(other.ip(), 53).is_ok(), "TCP and UDP ports should be independent");
    let mut client = one.bind_datagrams(ip("0.0.0.0"), 0).unwrap();
    let to = SocketAddr::new(other.ip(), 53);
    client.send("question".into(), to).unwrap();
    let question = server.receive().await.unwrap();
    assert_eq!(
        (question.from, &question.bytes[..]),
        ((one.ip(), client.local_addr().port()).into(), &b"question"[..])
    );
    server.send("answer".into(), question.from).unwrap();
    assert_eq!(client.receive().await.unwrap().from, to);

    let refused = client.send("x".into(), SocketAddr::new(other.ip(), 54));
    assert!(matches!(refused, Err(Error::ConnectionRefused(_))));
    // Datagrams beyond the queue's capacity are dropped silently.
    for _ in 0..1000 {
        client.send("x".into(), to).unwrap();
    }
    other.detach();
    assert!(matches!(client.send("x".into(), to), Err(Error::ConnectionRefused(_))));
    assert!(matches!(server.send("x".into(), question.from), Err(Error::Detached)));
}

#[tokio::test]
async fn replies_come_from_service_address() {
    let fabric = fabric();
    let client = attach(&fabric, "client");
    let servers = [attach(&fabric, "a"), attach(&fabric, "b")];
    let elsewhere = Node {
        name: "node-b".to_owned(),
        pod_cidrs: vec!["10.128.64.0/18".to_owned()],
        tunnel_address: "127.0.0.1:1".to_owned(),
        ..Node::default()
    };
    let endpoints = servers.iter().map(|server| endpoint((server.ip(), 5353).into())).collect();
    let request = SyncRequest {
        generation: 1,
        services: vec![web(Protocol::Udp, 53, endpoints)],
        nodes: vec![elsewhere],
        ..SyncRequest::default()
    };
    fabric.sync(&request).unwrap();
    for server in &servers {
        let mut socket = server.bind_datagrams(ip("0.0.0.0"), 5353).unwrap();
        let name = server.ip().to_string();
        tokio::spawn(async move {
            while let Ok(question) = socket.receive().await {
                socket.send(name.clone().into(), question.from).unwrap();
            }
        });
    }
    let mut socket = client.bind_datagrams(ip("0.0.0.0"), 0).unwrap();
    let to = "10.0.0.9:53".parse().unwrap();
    let mut answers = Vec::new();
    for _ in 0..10 {
        socket.send("who?".into(), to).unwrap();
        let response = socket.receive().await.unwrap();
        assert_eq!(response.from, to);
        answers.push(response.bytes);
    }
    answers.dedup();
    assert_eq!(answers.len(), 1, "a flow should stick to one endpoint");
    let error = socket.send("x".into(), "10.128.64.5:53".parse().unwrap()).unwrap_err().to_string();
    assert!(error.contains("no tunnel to node node-b"), "{error}");
    assert!(matches!(
        socket.send("x".into(), "10.0.0.9:54".parse().unwrap()),
        Err(Error::ConnectionRefused(_))
    ));
    assert!(matches!(
        socket.send("x".into(), "1.1.1.1:53".parse().unwrap()),
        Err(Error::AccessDenied { .. })
    ));
}

#[tokio::test]
async fn host_reaches_node_ports_and_host_ports() {
    let fabric = fabric_with(Config::new("node-a", ip("127.93.0.2")));
    let free = [(), ()].map(|()| std::net::UdpSocket::bind("127.93.0.2:0").unwrap());
    let [port, host_port] = free.map(|socket| socket.local_addr().unwrap().port());
    let host_ports = vec![HostPort { address: None, port: host_port, pod_port: 53, is_udp: true }];
    let server = fabric.attach(AttachSpec { host_ports, ..pod("server") }).unwrap();
    let mut socket = server.bind_datagrams(ip("0.0.0.0"), 53).unwrap();
    let mut service = web(Protocol::Udp, 53, vec![endpoint((server.ip(), 53).into())]);
    service.ports[0].node_port = port.into();
    let request = SyncRequest { generation: 1, services: vec![service], ..SyncRequest::default() };
    assert!(fabric.sync(&request).unwrap().problems.is_empty());

    let client = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for port in [port, host_port] {
        let to = SocketAddr::new(ip("127.93.0.2"), port);
        for text in ["one", "two"] {
            client.send_to(text.as_bytes(), to).await.unwrap();
            let question = socket.receive().await.unwrap();
            assert_eq!((question.from.ip(), &question.bytes[..]), (ip("10.128.0.1"), text.as_bytes()));
            socket.send(question.bytes, question.from).unwrap();
            let mut buffer = [0; 100];
            let (length, from) = client.recv_from(&mut buffer).await.unwrap();
            assert_eq!((&buffer[..length], from), (text.as_bytes(), to));
        }
    }

    let guest = attach(&fabric, "guest");
    for port in [port, host_port] {
        let mut guest = guest.bind_datagrams(ip("0.0.0.0"), 0).unwrap();
        let to = SocketAddr::new(ip("127.93.0.2"), port);
        guest.send("hello".into(), to).unwrap();
        let hello = socket.receive().await.unwrap();
        socket.send("hello yourself".into(), hello.from).unwrap();
        assert_eq!(guest.receive().await.unwrap().from, to);
    }
}

#[tokio::test]
async fn host_network_pod_binds_host_udp_ports() {
    let fabric = fabric_with(Config { allow_host_network: true, ..Config::new("node-a", ip("127.93.0.1")) });
    let sharing = fabric.attach(AttachSpec { host_network: true, ..pod("host") }).unwrap();
    let taken = std::net::UdpSocket::bind("127.93.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    assert!(matches!(sharing.bind_datagrams(ip("0.0.0.0"), port), Err(Error::HostPort { .. })));
    drop(taken);
    let mut server = sharing.bind_datagrams(ip("0.0.0.0"), port).unwrap();
    let to = SocketAddr::new(ip("127.93.0.1"), port);

    // An unsolicited datagram from the host.
    let stranger = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    stranger.send_to(b"question", to).unwrap();
    let question = server.receive().await.unwrap();
    assert_eq!((question.from, &question.bytes[..]), (stranger.local_addr().unwrap(), &b"question"[..]));
    server.send("answer".into(), question.from).unwrap();
    let mut buffer = [0; 100];
    let (length, from) = stranger.recv_from(&mut buffer).unwrap();
    assert_eq!((&buffer[..length], from), (&b"answer"[..], to));

    // From another pod through a Service.
    let services = vec![web(Protocol::Udp, 53, vec![endpoint(to)])];
    fabric.sync(&SyncRequest { generation: 1, services, ..SyncRequest::default() }).unwrap();
    let mut guest = attach(&fabric, "guest").bind_datagrams(ip("0.0.0.0"), 0).unwrap();
    let service = "10.0.0.9:53".parse().unwrap();
    guest.send("hello".into(), service).unwrap();
    let hello = server.receive().await.unwrap();
    server.send("hello yourself".into(), hello.from).unwrap();
    assert_eq!(guest.receive().await.unwrap().from, service);

    // From another pod through the node's address.
    let mut other = attach(&fabric, "other").bind_datagrams(ip("0.0.0.0"), 0).unwrap();
    other.send("hello".into(), to).unwrap();
    let hello = server.receive().await.unwrap();
    server.send("hello yourself".into(), hello.from).unwrap();
    assert_eq!(other.receive().await.unwrap().from, to);
}

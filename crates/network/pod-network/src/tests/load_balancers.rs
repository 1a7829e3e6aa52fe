//! Load balancers: Service ports on the host, restricted to the allowed source ranges.

use std::net::SocketAddr;

use coracle_cri::network::v1::{LoadBalancer, PortProblem, Protocol, SyncRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};

use super::fixtures::{self, attach, endpoint, fabric, free_port, ip};
use crate::{Fabric, PodNet};

/// A pod that answers every connection with a byte.
fn server(fabric: &Fabric) -> PodNet {
    let pod = attach(fabric, "server");
    let mut listener = pod.listen(None, 8080).unwrap();
    tokio::spawn(async move {
        while let Ok(mut stream) = listener.accept().await {
            stream.write_u8(1).await.unwrap();
        }
    });
    pod
}

fn sync(fabric: &Fabric, server: &PodNet, port: u16, balancer: LoadBalancer) -> Vec<PortProblem> {
    let mut web = fixtures::web(Protocol::Tcp, port.into(), vec![endpoint((server.ip(), 8080).into())]);
    web.ports[0].load_balanced = true;
    web.load_balancer = Some(balancer);
    fabric
        .sync(&SyncRequest { generation: 1, services: vec![web], ..SyncRequest::default() })
        .unwrap()
        .problems
}

fn texts(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

async fn is_answered(from: &str, to: &str, port: u16) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(ip(from), 0)).unwrap();
    let Ok(mut stream) = socket.connect(SocketAddr::new(ip(to), port)).await else { return false };
    stream.read_u8().await.is_ok()
}

#[tokio::test]
async fn node_address_enforces_source_ranges() {
    let fabric = fabric();
    let port = free_port();
    let node_addresses = texts("127.0.0.1 127.0.0.2");
    let source_ranges = texts("127.0.7.0/24");
    let balancer = LoadBalancer { node_addresses, source_ranges, ..Default::default() };
    let server = server(&fabric);
    assert_eq!(sync(&fabric, &server, port, balancer), []);
    assert!(is_answered("127.0.7.1", "127.0.0.1", port).await);
    assert!(!is_answered("127.0.8.1", "127.0.0.1", port).await);
    assert!(
        !is_answered("127.0.7.1", "127.0.0.2", port).await,
        "another node's address should not be served"
    );
    let client = attach(&fabric, "client");
    client
        .connect(SocketAddr::new(ip("10.0.0.9"), port))
        .await
        .expect("source ranges should not apply to the cluster IP");
}

#[tokio::test]
async fn pods_reach_virtual_address_not_assigned_to_host() {
    let fabric = fabric();
    let port = free_port();
    let server = server(&fabric);
    let admitted = attach(&fabric, "admitted");
    let other = attach(&fabric, "other");
    let balancer = LoadBalancer {
        virtual_addresses: texts("127.0.9.1 192.0.2.1"),
        source_ranges: texts(&format!("{}/32 127.0.0.0/8", admitted.ip())),
        ..Default::default()
    };
    let problems = sync(&fabric, &server, port, balancer);
    assert!(
        matches!(&problems[..], [problem] if problem.is_load_balancer && problem.message.contains("192.0.2.1")),
        "{problems:?}"
    );
    assert!(is_answered("127.0.0.1", "127.0.9.1", port).await);
    let at = SocketAddr::new(ip("192.0.2.1"), port);
    assert!(admitted.connect(at).await.is_ok() && other.connect(at).await.is_err());
}

#[tokio::test]
async fn port_in_use_is_reported_and_retried() {
    let fabric = fabric();
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = server(&fabric);
    let port = taken.local_addr().unwrap().port();
    let balancer = LoadBalancer { node_addresses: texts("127.0.0.1"), ..Default::default() };
    let problems = sync(&fabric, &server, port, balancer.clone());
    assert!(
        matches!(&problems[..], [problem] if problem.is_load_balancer && problem.fallback_port == 0),
        "{problems:?}"
    );
    drop(taken);
    assert_eq!(sync(&fabric, &server, port, balancer), []);
    assert!(is_answered("127.0.0.1", "127.0.0.1", port).await);
}

#[tokio::test]
async fn port_80_is_served_at_8080_without_the_privilege() {
    let fabric = fabric();
    let at = "127.0.9.80";
    let is_privileged = std::net::TcpListener::bind((at, 80)).is_ok();
    let server = server(&fabric);
    let problems =
        sync(&fabric, &server, 80, LoadBalancer { virtual_addresses: texts(at), ..Default::default() });
    let fallbacks: Vec<u32> = problems.iter().map(|problem| problem.fallback_port).collect();
    assert_eq!(fallbacks, if is_privileged { vec![] } else { vec![8080] }, "{problems:?}");
    assert!(is_answered("127.0.0.1", at, if is_privileged { 80 } else { 8080 }).await);
}

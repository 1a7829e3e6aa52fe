//! NetworkPolicy ingress and egress on one node. Denials take seconds, so the clock is paused.

use std::net::{IpAddr, SocketAddr};

use coracle_cri::network::v1::{Policies, Protocol, SyncRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::fixtures::{self, attach, endpoint, fabric, policies};
use crate::{Error, Fabric, IngressVerdict};

/// Syncs only [`policies`].
fn sync(fabric: &Fabric, generation: u64, addresses: &[IpAddr], pods: &[(&str, Option<u32>, Option<u32>)]) {
    let policies = Some(policies(addresses, pods));
    fabric.sync(&SyncRequest { generation, policies, ..SyncRequest::default() }).unwrap();
}

fn is_refused<T>(outcome: &Result<T, Error>) -> bool {
    outcome.as_ref().is_err_and(|error| error.io_kind() == std::io::ErrorKind::ConnectionRefused)
}

#[tokio::test(start_paused = true)]
async fn enforces_latest_ingress_and_egress_policies() {
    let fabric = fabric();
    let [web, friend, stranger] = ["web", "friend", "stranger"].map(|name| attach(&fabric, name));
    let to = SocketAddr::new(web.ip(), 80);
    let mut listener = web.listen(None, 80).unwrap();
    sync(
        &fabric,
        1,
        &[friend.ip()],
        &[("web", Some(1), None), ("friend", None, None), ("stranger", None, None)],
    );
    let mut kept = friend.connect(to).await.unwrap();
    let mut accepted = listener.accept().await.unwrap();
    assert!(is_refused(&stranger.connect(to).await));
    assert!(web.connect(to).await.is_ok(), "a pod should reach itself");
    assert!(fabric.dial(web.ip(), 80).await.is_ok(), "a node should reach its pods");
    assert!(fabric.dial_sandbox("web", 80).await.is_ok());

    sync(&fabric, 2, &[], &[("web", None, None), ("friend", None, Some(0)), ("stranger", None, None)]);
    assert!(is_refused(&friend.connect(to).await), "all egress should be denied");
    assert!(stranger.connect(to).await.is_ok());
    kept.write_all(b"x").await.unwrap();
    assert_eq!(accepted.read(&mut [0]).await.unwrap(), 1, "established connections should stay open");

    fabric.sync(&SyncRequest { generation: 3, ..SyncRequest::default() }).unwrap();
    assert!(is_refused(&friend.connect(to).await), "traffic should be denied until policies are synced");
    let none = Some(Policies::default());
    fabric.sync(&SyncRequest { generation: 4, policies: none, ..SyncRequest::default() }).unwrap();
    assert!(friend.connect(to).await.is_ok());
}

// Threat model: Gateway policies
#[tokio::test(start_paused = true)]
async fn verdict_for_a_client_agrees_with_its_connection() {
    let fabric = fabric();
    let web = attach(&fabric, "web");
    let host = web.ip().to_string();
    let _listener = web.listen(None, 80).unwrap();
    let clients: [IpAddr; 2] = [[192, 0, 2, 1].into(), [192, 0, 2, 2].into()];

    for (generation, allowed, denied) in [(1, clients[0], clients[1]), (2, clients[1], clients[0])] {
        sync(&fabric, generation, &[allowed], &[("web", Some(1), None)]);
        assert_eq!(fabric.ingress_verdict(allowed, (web.ip(), 80).into()), IngressVerdict::Allowed);
        assert_eq!(fabric.ingress_verdict(denied, (web.ip(), 80).into()), IngressVerdict::Unknown);
        assert!(fabric.dial_for_client(allowed, &host, 80).await.is_ok());
        assert!(matches!(fabric.dial_for_client(denied, &host, 80).await, Err(Error::DeniedByPolicy(_))));
        assert!(matches!(fabric.dial_for_client(allowed, &host, 81).await, Err(Error::ConnectionRefused(_))));
    }
    assert_eq!(fabric.ingress_verdict(clients[0], (clients[1], 80).into()), IngressVerdict::Unknown);
}

#[tokio::test(start_paused = true)]
async fn policies_apply_to_service_endpoint() {
    let fabric = fabric();
    let [web, friend] = ["web", "friend"].map(|name| attach(&fabric, name));
    let _listener = web.listen(None, 8080).unwrap();
    let service = fixtures::web(Protocol::Tcp, 80, vec![endpoint((web.ip(), 8080).into())]);
    let to = "10.0.0.9:80".parse().unwrap();
    for (generation, allowed) in [(1, web.ip()), (2, "10.0.0.9".parse().unwrap())] {
        let policies = Some(policies(&[allowed], &[("web", None, Some(1)), ("friend", None, Some(1))]));
        let services = vec![service.clone()];
        fabric.sync(&SyncRequest { generation, services, policies, ..SyncRequest::default() }).unwrap();
        assert_eq!(friend.connect(to).await.is_ok(), allowed == web.ip());
        assert!(web.connect(to).await.is_ok(), "a Service may route a pod to itself");
    }
}

// Threat model: Policy enforcement
#[tokio::test(start_paused = true)]
async fn new_pod_waits_for_policy_sync() {
    let fabric = fabric();
    let web = attach(&fabric, "web");
    let _listener = web.listen(None, 80).unwrap();
    sync(&fabric, 1, &[], &[("web", None, None)]);
    let new = attach(&fabric, "new");
    let learn = async { sync(&fabric, 2, &[], &[("web", None, None), ("new", None, None)]) };
    let to = SocketAddr::new(web.ip(), 80);
    let (connected, ()) = tokio::join!(new.connect(to), learn);
    assert!(connected.is_ok());

    // The policies of its peers may not list its address yet either.
    let friend = attach(&fabric, "friend");
    let pods = [("web", Some(1), None), ("friend", None, None)];
    sync(&fabric, 3, &[new.ip()], &pods);
    let learn = async { sync(&fabric, 4, &[friend.ip()], &pods) };
    let (connected, ()) = tokio::join!(friend.connect(to), learn);
    assert!(connected.is_ok());

    let newest = attach(&fabric, "newest");
    let learn = async { sync(&fabric, 5, &[], &[("web", None, None), ("newest", None, Some(0))]) };
    let (connected, ()) = tokio::join!(newest.connect(to), learn);
    assert!(is_refused(&connected));
}

#[tokio::test(start_paused = true)]
async fn allows_datagram_replies() {
    let fabric = fabric();
    let [server, client] = ["server", "client"].map(|name| attach(&fabric, name));
    // The client may only initiate flows; the server may only accept them.
    let held = [("server", Some(1), Some(0)), ("client", Some(0), Some(2))];
    sync(&fabric, 1, &[client.ip(), server.ip()], &held);
    let mut requested = server.bind_datagrams(server.ip(), 53).unwrap();
    let mut requesting = client.bind_datagrams(client.ip(), 5000).unwrap();
    assert!(is_refused(&requested.send("unasked".into(), requesting.local_addr())));
    for question in ["one", "two"] {
        requesting.send(question.into(), requested.local_addr()).unwrap();
        let datagram = requested.receive().await.unwrap();
        requested.send(datagram.bytes, datagram.from).unwrap();
        assert_eq!(&requesting.receive().await.unwrap().bytes[..], question.as_bytes());
    }
    let mut other = client.bind_datagrams(client.ip(), 5001).unwrap();
    assert!(is_refused(&requested.send("unasked".into(), other.local_addr())));
    let stranger = attach(&fabric, "stranger");
    let mut stranger = stranger.bind_datagrams(stranger.ip(), 0).unwrap();
    // No sync has listed this pod yet.
    stranger.send("lost".into(), requested.local_addr()).unwrap();
    other.send("heard".into(), requested.local_addr()).unwrap();
    assert_eq!(&requested.receive().await.unwrap().bytes[..], b"heard");

    // A datagram from an address that the server's node does not know yet waits for the next sync.
    let address = stranger.local_addr().ip();
    let held = [("server", Some(1), Some(0)), ("stranger", None, None)];
    sync(&fabric, 2, &[client.ip()], &held);
    stranger.send("early".into(), requested.local_addr()).unwrap();
    tokio::task::yield_now().await;
    sync(&fabric, 3, &[address], &held);
    assert_eq!(&requested.receive().await.unwrap().bytes[..], b"early");
}

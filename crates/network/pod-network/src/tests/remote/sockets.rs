//! Ports, listeners, datagrams, names and draining through the node.

use std::pin::pin;

use coracle_util::budget::Exhausted;
use futures::FutureExt as _;
use tokio::io::AsyncWriteExt as _;

use super::*;
use crate::{DATAGRAM_BYTES_MAX, DestinationFilter, Error, Peer};

#[tokio::test(flavor = "multi_thread")]
async fn errors_keep_their_variants() {
    let (node, worker) = Node::with_worker();
    for to in [at(&node.other, 1), "169.254.169.254:80".parse().unwrap(), "10.128.9.9:1".parse().unwrap()] {
        assert_eq!(format!("{:?}", worker.connect(to).await), format!("{:?}", node.pod.connect(to).await));
    }
    assert!(matches!(worker.bind(node.other.ip(), 80), Err(Error::AddressNotAvailable(_))));
    assert_eq!(worker.lookup("pod").await.unwrap(), [worker.ip()]);
    for length in [255, 9999] {
        assert!(matches!(worker.lookup(&"x".repeat(length)).await, Err(Error::NameNotFound(_))));
    }
    let restricted = worker.clone().restricted_to(DestinationFilter::new(|_, _| false));
    assert!(matches!(restricted.connect(at(&worker, 1)).await, Err(Error::AccessDenied { .. })));
    assert!(matches!(restricted.listen(None, 1), Err(Error::AccessDenied { .. })));
    node.budget.set_limit(Resource::NetworkBuffers, Some(0));
    assert!(matches!(worker.listen(None, 1), Err(Error::Exhausted(Exhausted(Resource::NetworkBuffers)))));
    worker.drain().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_port_can_be_bound_again_at_once() {
    let (node, worker) = Node::with_worker();
    let _server = node.other.listen(None, 80).unwrap();
    for _ in 0..30 {
        let bind = || worker.bind(worker.ip(), 80).unwrap();
        drop(bind());
        drop(bind().listen(1).unwrap());
        drop(bind().connect(at(&node.other, 80)).now_or_never());
        let _stream = bind().connect(at(&node.other, 80)).await.unwrap();
        assert!(matches!(worker.listen(None, 80), Err(Error::AddressInUse(_))));
        drop(worker.bind_datagrams(worker.ip(), 80).unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backlog_is_bounded_and_non_blocking_accepts_identify_the_peer() {
    let (node, worker) = Node::with_worker();
    let mut listener = worker.bind(worker.ip(), 80).unwrap().listen(40).unwrap();
    assert!(listener.accept().now_or_never().is_none());
    let mut clients = vec![node.fabric.dial(worker.ip(), 80).await.unwrap()];
    while clients.len() < 40 {
        clients.push(node.other.connect(at(&worker, 80)).await.unwrap());
    }
    assert!(node.other.connect(at(&worker, 80)).now_or_never().is_none());
    let mut accepted = Vec::new();
    until(|| {
        accepted.extend(listener.accept().now_or_never().map(Result::unwrap));
        accepted.len() == 40
    })
    .await;
    assert_eq!([worker.peer(&accepted[0]), worker.peer(&accepted[1])], [Peer::Kubelet, Peer::Other]);
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_ignores_the_backlog_of_a_guest_that_never_accepted() {
    let (node, worker) = Node::with_worker();
    let mut listener = worker.listen(None, 80).unwrap();
    assert!(listener.accept().now_or_never().is_none());
    let client = node.other.connect(at(&worker, 80)).await.unwrap();
    until(|| node.budget.used(Resource::Descriptors) > 1).await;
    worker.wait_until_unrouted().await;
    worker.drain().await;
    assert!(matches!(node.other.connect(at(&worker, 80)).await, Err(Error::ConnectionRefused(_))));
    drop(listener);
    read_to_reset(client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_waits_for_the_guest_to_close_but_not_for_the_client() {
    let (node, worker) = Node::with_worker();
    let mut listener = worker.listen(None, 80).unwrap();
    let client = node.other.connect(at(&worker, 80)).await.unwrap();
    let mut guest = listener.accept().await.unwrap();
    let mut drained = pin!(worker.drain());
    guest.write_all(&[1; 66_000]).await.unwrap();
    guest.shutdown().await.unwrap();
    tokio::select! {
        () = &mut drained => panic!("a connection is open"),
        () = worker.wait_until_unrouted() => drop(guest),
    }
    drained.await;
    assert_eq!(read_to_end(client).await.len(), 66_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn datagrams_are_sent_while_others_are_unread() {
    let (node, worker) = Node::with_worker();
    worker.wait_for_policies().await;
    let mut socket = worker.bind_datagrams(worker.ip(), 53).unwrap();
    let own = at(&worker, 53);
    let sizes = [0, DATAGRAM_BYTES_MAX, 1, DATAGRAM_BYTES_MAX];
    sizes.iter().for_each(|size| socket.send(vec![1; *size].into(), own).unwrap());
    assert!(matches!(socket.send("x".into(), at(&node.other, 1)), Err(Error::ConnectionRefused(_))));
    assert!(socket.send(vec![1; DATAGRAM_BYTES_MAX + 1].into(), own).is_err());
    for size in sizes {
        let check =
            |datagram: crate::Datagram| assert_eq!((datagram.from, datagram.bytes.len()), (own, size));
        until(|| socket.receive().now_or_never().map(Result::unwrap).map(check).is_some()).await;
    }
    node.budget.set_limit(Resource::NetworkBuffers, Some(0));
    socket.send(vec![1; 5000].into(), own).unwrap();
    node.budget.set_limit(Resource::NetworkBuffers, None);
    socket.send("next".into(), own).unwrap();
    assert_eq!(socket.receive().await.unwrap().bytes, "next");
}

#[tokio::test(flavor = "multi_thread")]
async fn sockets_close_when_the_pod_is_detached_or_serving_stops() {
    for detaches in [true, false] {
        let (mut node, worker) = Node::with_worker();
        let mut listener = worker.listen(None, 80).unwrap();
        let mut socket = worker.bind_datagrams(worker.ip(), 0).unwrap();
        let table = worker.socket_table();
        assert_eq!([table.tcp(), table.udp()], [[listener.local_addr()], [socket.local_addr()]]);
        if detaches {
            node.pod.detach()
        } else {
            node.stop_serving().await
        }
        assert!(node.pod.socket_table().tcp().is_empty() && node.pod.socket_table().udp().is_empty());
        assert!(matches!(listener.accept().await, Err(Error::Detached)));
        assert!(matches!(socket.receive().await, Err(Error::Detached)));
        assert!(matches!(socket.send("x".into(), at(&worker, 1)), Err(Error::Detached)));
        assert!(matches!(worker.listen(None, 81), Err(Error::Detached)));
        node.wait_until_released().await;
    }
}

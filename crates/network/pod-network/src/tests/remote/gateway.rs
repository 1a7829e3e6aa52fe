//! A gateway's connections to a worker, which need no relay.

use futures::FutureExt as _;
use tokio::io::AsyncWriteExt as _;

use super::*;
use crate::Peer;

/// The guest's end of a new connection, and the gateway's.
async fn connect(node: &Node, worker: &PodNet) -> (Stream, Stream) {
    let mut listener = worker.listen(None, 80).unwrap();
    let gateway = dial(node).await;
    (listener.accept().await.unwrap(), gateway)
}

async fn dial(node: &Node) -> Stream {
    let client = [192, 0, 2, 7].into();
    node.fabric.dial_as(Peer::Gateway, client, &node.pod.ip().to_string(), 80).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn echoes_and_half_closes_with_large_and_small_buffers() {
    for free in [8 << 20, 96 << 10] {
        let (node, worker) = Node::with_worker();
        node.budget.set_limit(Resource::NetworkBuffers, Some(8 << 20));
        let used = node.budget.reserve(Resource::NetworkBuffers, (8 << 20) - free).unwrap();
        let (guest, gateway) = connect(&node, &worker).await;
        tokio::spawn(async {
            let (mut reader, mut writer) = tokio::io::split(guest);
            tokio::io::copy(&mut reader, &mut writer).await.unwrap();
        });

        let (reader, mut writer) = tokio::io::split(gateway);
        let echoed = tokio::spawn(read_to_end(reader));
        let data: Vec<_> = (0..2 << 20).map(|index| (index % 251) as u8).collect();
        writer.write_all(&data).await.unwrap();
        writer.shutdown().await.unwrap();
        assert!(echoed.await.unwrap() == data);

        drop((writer, used));
        node.wait_until_released().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_kernel_buffers_a_request() {
    let (node, worker) = Node::with_worker();
    let (_guest, mut gateway) = connect(&node, &worker).await;
    let mut written = 0;
    for _ in 0..200 {
        written += gateway.write(&[1; 1000]).now_or_never().map_or(0, Result::unwrap);
        tokio::task::yield_now().await;
    }
    // A pipe would accept 64 KiB.
    assert!((1000..16 << 10).contains(&written), "{written}");
}

#[tokio::test(flavor = "multi_thread")]
async fn closes_and_resets_arrive_after_the_data_in_both_directions() {
    let (node, worker) = Node::with_worker();
    for is_guest_closing in [true, false] {
        let connect = async || {
            let (guest, gateway) = connect(&node, &worker).await;
            let (mut closing, open) = if is_guest_closing { (guest, gateway) } else { (gateway, guest) };
            closing.write_all(&[1; 30_000]).await.unwrap();
            (closing, open)
        };
        let (closing, open) = connect().await;
        closing.abort();
        assert_eq!(read_to_reset(open).await.len(), 30_000);

        let (mut closing, mut open) = connect().await;
        open.write_all(b"unread").await.unwrap();
        closing.read_u8().await.unwrap();
        drop(closing);
        assert_eq!(read_to_reset(open).await.len(), 30_000);

        let (closing, mut open) = connect().await;
        drop(closing);
        assert_eq!(read_to_end(&mut open).await.len(), 30_000);
        let error = tokio::io::copy(&mut tokio::io::repeat(0), &mut open).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
    node.wait_until_released().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn early_response_is_not_lost_to_a_failed_write() {
    let (node, worker) = Node::with_worker();
    let (mut guest, mut gateway) = connect(&node, &worker).await;
    guest.write_all(b"413").await.unwrap();
    drop(guest);

    gateway.write_all(&vec![0; 1 << 20]).await.unwrap();
    assert_eq!(read_to_end(&mut gateway).await, b"413");
    assert_eq!(gateway.write(b"x").await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_fail_after_a_half_close_and_a_reset() {
    let (node, worker) = Node::with_worker();
    let (mut guest, mut gateway) = connect(&node, &worker).await;
    guest.shutdown().await.unwrap();
    assert_eq!(read_to_end(&mut gateway).await, b"");
    guest.abort();

    let error = gateway.write_all(&vec![0; 1 << 20]).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_input_is_charged_until_the_worker_closes() {
    let (node, worker) = Node::with_worker();
    let (mut guest, mut gateway) = connect(&node, &worker).await;
    gateway.write_all(b"request").await.unwrap();
    drop(gateway);
    assert_eq!(read_to_end(&mut guest).await, b"request");
    assert_eq!(node.budget.used(Resource::Descriptors), 1);

    drop(guest);
    node.wait_until_released().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_in_the_backlog_is_reset_with_its_listener() {
    let (node, _worker) = Node::with_worker();
    let listener = node.pod.listen(None, 80).unwrap();
    let mut gateway = dial(&node).await;
    assert!(gateway.write(b"x").now_or_never().is_none());

    drop(listener);
    assert_eq!(read_to_reset(gateway).await, b"");
}

#[tokio::test]
async fn worker_cannot_keep_a_connection_after_its_container() {
    let (mut node, worker) = Node::with_worker();
    // Listening blocks the thread, on which the node also runs.
    let mut listener = tokio::task::spawn_blocking(move || worker.listen(None, 80)).await.unwrap().unwrap();
    let mut gateway = dial(&node).await;
    let mut guest = listener.accept().await.unwrap();
    node.stop_serving().await;
    tokio::task::yield_now().await;

    gateway.write_all(b"late").await.unwrap();
    guest.write_all(b"last").await.unwrap();
    tokio::time::pause();
    assert_eq!(read_to_reset(gateway).await, b"last");
    assert_eq!(read_to_reset(guest).await, b"");
    node.wait_until_released().await;
}

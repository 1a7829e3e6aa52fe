//! Relayed connections behave like pipes.

use futures::FutureExt as _;
use tokio::io::AsyncWriteExt as _;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn echoes_and_half_closes_with_large_and_small_buffers() {
    for free in [8 << 20, (4 << 20) + (24 << 10), 44 << 10] {
        let (node, worker) = Node::with_worker();
        node.budget.set_limit(Resource::NetworkBuffers, Some(8 << 20));
        let used = node.budget.reserve(Resource::NetworkBuffers, (8 << 20) - free).unwrap();
        let (guest, peer) = node.connect(&worker).await;
        assert_eq!((guest.local_addr(), guest.peer_addr()), (peer.peer_addr(), peer.local_addr()));
        tokio::spawn(async {
            let (mut reader, mut writer) = tokio::io::split(peer);
            tokio::io::copy(&mut reader, &mut writer).await.unwrap();
        });
        let (reader, mut writer) = tokio::io::split(guest);
        let echoed = tokio::spawn(read_to_end(reader));
        let data: Vec<_> = (0..2 << 20).map(|index| (index % 251) as u8).collect();
        writer.write_all(&data).await.unwrap();
        writer.shutdown().now_or_never().unwrap().unwrap();
        assert_eq!(writer.write(b"x").await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
        assert!(echoed.await.unwrap() == data);
        drop((writer, used));
        node.wait_until_released().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_need_no_flush_and_leave_no_relay_buffer() {
    let (node, worker) = Node::with_worker();
    let (mut guest, mut peer) = node.connect(&worker).await;
    for size in [1, 64 << 10, 100, 5000].repeat(20) {
        let mut data = vec![1; size];
        guest.write_all(&data).now_or_never().unwrap().unwrap();
        peer.read_exact(&mut data).await.unwrap();
        peer.write_all(&data).await.unwrap();
        guest.read_exact(&mut data).await.unwrap();
    }
    until(|| node.budget.used(Resource::Descriptors) == 1).await;
    until(|| node.budget.used(Resource::NetworkBuffers) == 104 << 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn closes_and_resets_arrive_after_the_data_in_both_directions() {
    let (node, worker) = Node::with_worker();
    for is_guest_closing in [true, false] {
        let connect = async || {
            let (guest, peer) = node.connect(&worker).await;
            let (mut closing, open) = if is_guest_closing { (guest, peer) } else { (peer, guest) };
            closing.write_all(&[1; 60_000]).await.unwrap();
            (closing, open)
        };
        let (closing, open) = connect().await;
        closing.abort();
        assert_eq!(read_to_reset(open).await.len(), 60_000);

        let (mut closing, mut open) = connect().await;
        open.write_all(b"unread").await.unwrap();
        closing.read_u8().await.unwrap();
        drop(closing);
        assert_eq!(read_to_reset(open).await.len(), 60_000);

        let (closing, mut open) = connect().await;
        drop(closing);
        assert_eq!(read_to_end(&mut open).await.len(), 60_000);

        let (closing, mut open) = connect().await;
        drop(closing);
        let error = tokio::io::copy(&mut tokio::io::repeat(0), &mut open).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        open.read_exact(&mut [0; 60_000]).await.unwrap();
    }
    node.wait_until_released().await;
}

#[tokio::test]
async fn backpressure_stops_the_guest_and_its_output_outlives_the_container() {
    let (mut node, worker) = Node::with_worker();
    let (mut guest, peer) = node.connect(&worker).await;
    let mut written = 0;
    for _ in 0..200 {
        written += guest.write(&[1; 10_000]).now_or_never().map_or(0, Result::unwrap);
        tokio::task::yield_now().await;
    }
    assert!((128 << 10..256 << 10).contains(&written), "{written}");
    drop(guest);
    node.stop_serving().await;
    assert_eq!(read_to_end(peer).await.len(), written);
    node.wait_until_released().await;
}

// Threat model: Worker requests
#[tokio::test]
async fn worker_cannot_keep_a_connection_after_its_container() {
    let (mut node, worker) = Node::with_worker();
    let (guest, mut peer) = node.connect(&worker).await;
    node.stop_serving().await;
    tokio::task::yield_now().await;
    peer.write_all(b"late").await.unwrap();
    tokio::time::pause();
    assert_eq!(read_to_reset(peer).await, b"");
    assert_eq!(read_to_reset(guest).await, b"");
    node.wait_until_released().await;
}

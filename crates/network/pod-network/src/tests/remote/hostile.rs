//! A worker that does not follow the protocol. A request is written as its variant's number and its fields.

use std::os::fd::AsFd as _;

use tokio::io::AsyncWriteExt as _;

use super::*;
use crate::Error;

const CONNECT: u8 = 0;
const BIND: u8 = 1;
const LISTEN: u8 = 2;
const BIND_DATAGRAMS: u8 = 3;
const SEND: u8 = 4;
const SOCKET_INTENT: u8 = 0;

fn encode(request: impl serde::Serialize) -> Vec<u8> {
    let bytes = postcard::to_vec(&request).unwrap();
    [&(bytes.len() as u32).to_le_bytes(), &bytes[..]].concat()
}

// Threat model: Worker requests
#[tokio::test]
async fn invalid_requests_are_violations() {
    let any = SocketAddr::from(([0; 4], 80));
    let cases = [
        vec![vec![255; 4]],
        vec![encode(99_u8)],
        vec![encode((LISTEN, 1_usize))],
        vec![encode((BIND, any)), encode((BIND, any))],
        vec![encode((BIND, any)), encode((LISTEN, usize::MAX)), vec![0]],
        vec![encode((BIND_DATAGRAMS, any)), encode((SEND, any, usize::MAX))],
    ];
    for case in cases {
        let (mut node, channel) = Node::with_channel();
        let mut call = channel.dial().await.unwrap();
        call.write_all(&case.concat()).await.unwrap();
        assert!(coracle_util::ipc::is_violation(&(&mut node.served).await.unwrap().unwrap_err()), "{case:?}");
        node.wait_until_released().await;
    }
}

// Threat model: Worker requests
#[tokio::test]
async fn idle_calls_are_limited_by_the_budget() {
    let (node, channel) = Node::with_channel();
    let mut calls = Vec::new();
    node.budget.set_limit(Resource::Descriptors, Some(8));
    for _ in 0..30 {
        calls.push(channel.dial().await.unwrap());
    }
    for call in &calls[10..] {
        assert!(matches!(call.receive::<Result<(), _>>(99).await.unwrap().0, Err(Error::Exhausted(_))));
    }
    drop(calls);
    node.wait_until_released().await;
}

#[tokio::test]
async fn descriptors_are_discarded_and_a_crash_is_a_reset() {
    let (node, channel) = Node::with_channel();
    let mut listener = node.other.listen(None, 80).unwrap();
    let call = channel.dial().await.unwrap();
    let (witness, smuggled) = Channel::pair().unwrap();
    call.send(&(CONNECT, at(&node.other, 80), SOCKET_INTENT), &[smuggled.as_fd()]).await.unwrap();
    let socket = Channel::from(call.receive::<()>(99).await.unwrap().1.remove(0));
    // A message is also a valid frame.
    socket.send(b"partial", &[smuggled.as_fd()]).await.unwrap();
    drop(smuggled);
    assert_eq!(read_to_end(witness).await, b"");
    drop(socket);
    assert_eq!(read_to_reset(listener.accept().await.unwrap()).await, b"partial");
    node.wait_until_released().await;
}

//! Tests channels over real sockets.

use std::os::fd::AsFd as _;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{Channel, is_violation};

fn pair() -> (Channel, Channel) {
    let (near, far) = Channel::pair().unwrap();
    (near, far.into())
}

#[tokio::test]
async fn large_message_arrives_with_its_descriptor_and_leaves_later_bytes() {
    let (mut sender, mut receiver) = pair();
    let (near, far) = pair();
    let text = "x".repeat(1 << 20);
    let descriptors = [far.as_fd()];
    let send = async {
        sender.send(&text, &descriptors).await.unwrap();
        sender.write_u8(7).await.unwrap();
    };
    let (message, mut received) = tokio::join!(send, receiver.receive::<String>(2 << 20)).1.unwrap();
    assert_eq!((message, received.len(), receiver.read_u8().await.unwrap()), (text, 1, 7));
    near.send_blocking(&true, &[]).unwrap();
    assert!(Channel::from(received.remove(0)).receive_blocking::<bool>(1).unwrap().0);
}

#[tokio::test]
async fn oversized_and_malformed_messages_are_violations_but_a_close_is_not() {
    for (bytes, expected) in [(&[255, 255, 255, 255][..], true), (&[1, 0, 0, 0, 9], true), (&[1, 0], false)] {
        let (mut sender, receiver) = pair();
        sender.write_all(bytes).await.unwrap();
        drop(sender);
        assert_eq!(is_violation(&receiver.receive::<bool>(8).await.unwrap_err()), expected, "{bytes:?}");
    }
}

#[tokio::test]
async fn server_outlives_an_abandoned_call_but_not_a_violation() {
    let (client, server) = pair();
    let negate = async |call: Channel| call.send(&!call.receive::<bool>(1).await?.0, &[]).await;
    let served = tokio::spawn(async move { server.serve(1, &|call| Box::pin(negate(call))).await });
    drop(client.dial().await.unwrap());
    let call = client.dial().await.unwrap();
    call.send(&false, &[]).await.unwrap();
    assert!(call.receive::<bool>(1).await.unwrap().0);
    client.dial().await.unwrap().send(&"text", &[]).await.unwrap();
    assert!(is_violation(&served.await.unwrap().unwrap_err()));
}

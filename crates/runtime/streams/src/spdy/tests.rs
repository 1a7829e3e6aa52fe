//! Tests with a scripted client that writes raw frames.

use super::*;
use bytes::Bytes;
use tokio::io::DuplexStream;

struct Client {
    io: DuplexStream,
    opener: testing::Opener,
}

impl Client {
    async fn open(&mut self, stream: u32, headers: &[(&str, &str)]) {
        let frame = self.opener.open(stream, headers);
        self.io.write_all(&frame).await.unwrap();
    }

    async fn send(&mut self, stream: u32, content: &[u8], is_last: bool) {
        let mut frame = Vec::new();
        frame::write_data(stream, content, is_last, &mut frame);
        self.io.write_all(&frame).await.unwrap();
    }

    async fn receive(&mut self) -> (FrameHeader, Bytes) {
        let mut head = [0; frame::HEADER_BYTES];
        self.io.read_exact(&mut head).await.unwrap();
        let head = FrameHeader::parse(head);
        let (FrameHeader::Data { length, .. } | FrameHeader::Control { length, .. }) = head;
        let mut content = vec![0; length];
        self.io.read_exact(&mut content).await.unwrap();
        (head, content.into())
    }
}

fn connect() -> (Client, Streams, tokio::task::JoinHandle<Result<(), ConnectionError>>) {
    let (near, far) = tokio::io::duplex(256);
    let (streams, driver) = serve(far);
    (Client { io: near, opener: testing::Opener::default() }, streams, tokio::spawn(driver))
}

#[tokio::test]
async fn streams_are_bidirectional() {
    let (mut client, mut streams, driver) = connect();
    client.open(1, &[("streamtype", "data"), ("port", "80")]).await;
    let stream = streams.next().await.unwrap();
    assert_eq!((stream.header("streamtype"), stream.header("port"), stream.header("x")), ("data", "80", ""));
    let (head, _) = client.receive().await;
    assert!(matches!(head, FrameHeader::Control { kind: 2, .. }), "{head:?}");

    // Longer than one chunk, and than the buffers in between.
    let long = vec![7; 3 * CHUNK_BYTES + 5];
    let read = async {
        let mut all = Vec::new();
        while let Some(bytes) = stream.input.recv(usize::MAX).await {
            all.extend_from_slice(&bytes);
        }
        all
    };
    let (read, ()) = tokio::join!(read, client.send(1, &long, true));
    assert!(read == long);

    stream.output.send("answer".into()).await.unwrap();
    stream.output.finish("").await;
    assert_eq!(
        client.receive().await,
        (FrameHeader::Data { stream: 1, is_last: false, length: 6 }, "answer".into())
    );
    assert_eq!(client.receive().await.0, FrameHeader::Data { stream: 1, is_last: true, length: 0 });

    drop((stream, streams));
    assert_eq!(client.io.read(&mut [0]).await.unwrap(), 0, "the server closes the connection when finished");
    drop(client);
    driver.await.unwrap().unwrap();
}

#[tokio::test]
async fn responds_to_pings_and_rejects_unwanted_streams() {
    let (mut client, mut streams, driver) = connect();
    client.io.write_all(&[0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 9]).await.unwrap();
    assert_eq!(
        client.receive().await,
        (FrameHeader::Control { kind: 6, flags: 0, length: 4 }, vec![0, 0, 0, 9].into())
    );
    client.open(1, &[]).await;
    let stream = streams.next().await.unwrap();
    client.receive().await;
    drop(streams);
    client.open(3, &[]).await;
    assert_eq!(client.receive().await.1[..], [0, 0, 0, 3, 0, 0, 0, 3]);
    // A disconnect is EOF on every stream.
    drop(client);
    assert_eq!(stream.input.recv(1).await, None);
    driver.await.unwrap().unwrap();
}

#[tokio::test]
async fn malformed_frames_close_the_connection() {
    for bytes in [&[0x80, 3, 0, 1, 0, 255, 255, 255][..], &[0x80, 3, 0, 6, 0, 0, 0, 1, 0]] {
        let (mut client, streams, driver) = connect();
        client.io.write_all(bytes).await.unwrap();
        assert!(matches!(driver.await.unwrap(), Err(ConnectionError::Frame(_))));
        drop(streams);
    }
}

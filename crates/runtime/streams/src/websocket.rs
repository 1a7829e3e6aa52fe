//! The Kubernetes channel protocol over WebSocket. The first byte of each message identifies the channel: a
//! number in binary messages, or a digit in text messages, whose payload is base64. In v5, a client closes a
//! channel with the message `255, channel`.

use std::collections::HashMap;
use std::pin::pin;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};

use crate::channel::{ChannelChunk, LINGER_MAX};
use crate::pipe::Pipe;

/// Largest message that a client may send, in bytes, as other servers of this protocol have it.
const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// The most data in one message to a client, in bytes; more is split. Clients such as kr8s disconnect at 64 KiB,
/// which the channel byte and base64 must fit in too.
const PAYLOAD_BYTES_MAX: usize = 32 << 10;
/// Ends a channel in v5.
const CLOSE_CHANNEL: u8 = 255;
/// Buffer size of a tunnel, per direction.
const TUNNEL_BYTES: usize = 64 << 10;

async fn open<T: AsyncRead + AsyncWrite + Unpin>(io: T) -> WebSocketStream<T> {
    let config = WebSocketConfig::default()
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await
}

/// Relays channels until the client disconnects, or all outputs are dropped and flushed. Data for channels
/// not in `inputs` is discarded.
///
/// # Errors
/// If the connection fails, or the client breaks the WebSocket protocol.
pub async fn relay_channels<T: AsyncRead + AsyncWrite + Unpin>(
    io: T,
    base64: bool,
    inputs: HashMap<u8, Pipe>,
    chunks: mpsc::Receiver<ChannelChunk>,
) -> Result<(), Error> {
    let (to, from) = open(io).await.split();
    let mut reading = pin!(read(from, base64, &inputs));
    tokio::select! {
        read = &mut reading => return read,
        written = write(to, base64, chunks) => written?,
    }
    tokio::time::timeout(LINGER_MAX, reading).await.unwrap_or(Ok(()))
}

async fn read<T: AsyncRead + AsyncWrite + Unpin>(
    mut from: SplitStream<WebSocketStream<T>>,
    base64: bool,
    inputs: &HashMap<u8, Pipe>,
) -> Result<(), Error> {
    let outcome = loop {
        let message = match from.next().await {
            Some(Ok(Message::Binary(bytes))) => bytes,
            Some(Ok(Message::Text(text))) => text.into(),
            Some(Ok(Message::Close(_)) | Err(Error::ConnectionClosed)) | None => break Ok(()),
            Some(Ok(_)) => continue,
            Some(Err(error)) => break Err(error),
        };
        match decode_message(&message, base64) {
            Some((CLOSE_CHANNEL, channel)) if !base64 => {
                if let Some(input) = channel.first().and_then(|channel| inputs.get(channel)) {
                    input.close_write();
                }
            }
            Some((channel, content)) => {
                if let Some(input) = inputs.get(&channel) {
                    let _ = input.send(content).await;
                }
            }
            None => tracing::debug!("ignoring WebSocket message without a valid channel"),
        }
    };
    inputs.values().for_each(Pipe::close_write);
    outcome
}

/// Splits a message into its channel and payload.
fn decode_message(message: &Bytes, base64: bool) -> Option<(u8, Bytes)> {
    let first = *message.first()?;
    let rest = message.slice(1..);
    match base64 {
        false => Some((first, rest)),
        true => Some((first.checked_sub(b'0').filter(|n| *n < 10)?, STANDARD.decode(rest).ok()?.into())),
    }
}

async fn write<T: AsyncRead + AsyncWrite + Unpin>(
    mut to: SplitSink<WebSocketStream<T>, Message>,
    base64: bool,
    mut chunks: mpsc::Receiver<ChannelChunk>,
) -> Result<(), Error> {
    while let Some(ChannelChunk { channel, bytes, is_last }) = chunks.recv().await {
        // There is no per-channel close toward the client; closing the connection suffices.
        if is_last && bytes.is_empty() {
            continue;
        }
        let Ok(channel) = u8::try_from(channel) else { continue };
        // An empty chunk is still a message, which tells the client that the channel is open.
        for start in (0..bytes.len().max(1)).step_by(PAYLOAD_BYTES_MAX) {
            let end = bytes.len().min(start + PAYLOAD_BYTES_MAX);
            to.feed(encode_message(channel, &bytes[start..end], base64)).await?;
        }
        to.flush().await?;
    }
    to.send(normal_close()).await
}

/// Clients treat a close without this code as a broken connection.
fn normal_close() -> Message {
    Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: Utf8Bytes::default() }))
}

fn encode_message(channel: u8, content: &[u8], base64: bool) -> Message {
    if base64 {
        return Message::text(format!("{channel}{}", STANDARD.encode(content)));
    }
    let mut message = BytesMut::with_capacity(content.len() + 1);
    message.put_u8(channel);
    message.put_slice(content);
    Message::Binary(message.freeze())
}

/// Exposes a WebSocket's binary messages as a byte stream. Also returns the future that drives it.
pub fn tunnel<T: AsyncRead + AsyncWrite + Unpin + Send>(
    io: T,
) -> (DuplexStream, impl Future<Output = Result<(), Error>> + Send) {
    let (near, far) = tokio::io::duplex(TUNNEL_BYTES);
    let driver = async move {
        let (mut to, mut from) = open(io).await.split();
        let (mut responses, mut requests) = tokio::io::split(far);
        let reading = async {
            while let Some(message) = from.next().await {
                match message? {
                    Message::Binary(bytes) if requests.write_all(&bytes).await.is_err() => break,
                    Message::Close(_) => break,
                    _ => {}
                }
            }
            let _ = requests.shutdown().await;
            Ok(())
        };
        let writing = async {
            let mut buffer = BytesMut::with_capacity(TUNNEL_BYTES);
            while responses.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
                while !buffer.is_empty() {
                    let part = buffer.split_to(buffer.len().min(PAYLOAD_BYTES_MAX));
                    to.feed(Message::Binary(part.freeze())).await?;
                }
                to.flush().await?;
                buffer.reserve(TUNNEL_BYTES);
            }
            to.send(normal_close()).await
        };
        let mut reading = pin!(reading);
        tokio::select! {
            read = &mut reading => return read,
            written = writing => written?,
        }
        tokio::time::timeout(LINGER_MAX, reading).await.unwrap_or(Ok(()))
    };
    (near, driver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_carry_their_channel_number() {
        assert_eq!(encode_message(1, b"hi", false), Message::binary(vec![1, b'h', b'i']));
        assert_eq!(encode_message(1, b"hi", true), Message::text("1aGk="));
        assert_eq!(decode_message(&b"\x00in"[..].into(), false), Some((0, "in".into())));
        assert_eq!(decode_message(&b"0aW4="[..].into(), true), Some((0, "in".into())));
        for broken in ["", "xaW4=", "0?"] {
            assert_eq!(decode_message(&broken.into(), true), None, "{broken}");
        }
    }

    #[tokio::test]
    async fn channels_are_bidirectional() {
        let (near, far) = tokio::io::duplex(1024);
        let stdin = Pipe::default();
        let (chunks, queued) = crate::channel::queue();
        let carried = tokio::spawn({
            let inputs = HashMap::from([(0, stdin.clone())]);
            async move { relay_channels(far, false, inputs, queued).await }
        });
        let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        client.send(encode_message(0, b"typed", false)).await.unwrap();
        client.send(encode_message(9, b"nobody's", false)).await.unwrap();
        client.send(encode_message(CLOSE_CHANNEL, &[0], false)).await.unwrap();
        assert_eq!([stdin.recv(99).await, stdin.recv(99).await], [Some("typed".into()), None]);
        chunks.send(ChannelChunk { channel: 1, bytes: "said".into(), is_last: true }).await.unwrap();
        drop(chunks);
        assert_eq!(client.next().await.unwrap().unwrap(), encode_message(1, b"said", false));
        assert!(matches!(client.next().await.unwrap().unwrap(), Message::Close(_)));
        assert!(client.next().await.is_none());
        carried.await.unwrap().unwrap();
    }

    /// Reads messages until the server closes, and returns their payloads.
    async fn read_all(io: DuplexStream, payload: impl Fn(Bytes) -> Bytes) -> Vec<u8> {
        let mut client = WebSocketStream::from_raw_socket(io, Role::Client, None).await;
        let mut all = Vec::new();
        while let Some(message) =
            client.next().await.map(Result::unwrap).filter(|message| !message.is_close())
        {
            assert!(message.len() < 64 << 10, "{} bytes", message.len());
            all.extend_from_slice(&payload(message.into_data()));
        }
        all
    }

    #[tokio::test]
    async fn messages_stay_within_64_kib() {
        let data: Bytes = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
        for base64 in [false, true] {
            let (near, far) = tokio::io::duplex(1024);
            let (chunks, queued) = crate::channel::queue();
            tokio::spawn(relay_channels(far, base64, HashMap::new(), queued));
            chunks.send(ChannelChunk { channel: 1, bytes: data.clone(), is_last: true }).await.unwrap();
            drop(chunks);
            assert!(read_all(near, |message| decode_message(&message, base64).unwrap().1).await == data);
        }
        let (near, far) = tokio::io::duplex(1024);
        let (mut stream, driver) = tunnel(far);
        tokio::spawn(driver);
        let sent = data.clone();
        tokio::spawn(async move { stream.write_all(&sent).await });
        assert!(read_all(near, |message| message).await == data);
    }
}

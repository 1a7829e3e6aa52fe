//! Port forwarding: connects a client's streams to ports on the pod's loopback address.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};

use bytes::{Bytes, BytesMut};
use coracle_pod_network::{BoxIo, PodNet};
use coracle_streams::channel::{Output, queue};
use coracle_streams::{spdy, websocket};
use coracle_wasi::stdio::{PIPE_BYTES, Pipe};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

use super::handshake::Framing;
use super::remote_command::drive_session;

/// Maximum streams waiting for the other stream of their pair; more close the connection.
const UNPAIRED_MAX: usize = 256;
/// Ports that one WebSocket can forward: there are two channels for each, named by a byte.
const PORTS_MAX: usize = 100;

/// Serves one port forwarding session.
pub(super) async fn serve(io: BoxIo, framing: Framing, net: PodNet, ports: &[u16]) {
    match framing {
        Framing::Spdy => over_spdy(io, net).await,
        Framing::Tunnel => {
            let (inner, driver) = websocket::tunnel(io);
            drive_session(over_spdy(Box::new(inner), net), driver).await;
        }
        Framing::WebSocket { base64 } => over_websocket(io, base64, net, ports).await,
    }
}

/// Each forwarded connection uses a pair of streams: data and error.
async fn over_spdy(io: BoxIo, net: PodNet) {
    let (mut streams, driver) = spdy::serve(io);
    let session = async move {
        let mut unpaired: HashMap<String, spdy::Stream> = HashMap::new();
        let mut connections = JoinSet::new();
        while let Some(stream) = streams.next().await {
            while connections.try_join_next().is_some() {}
            let id = stream.header("requestid").to_owned();
            let Some(other) = unpaired.remove(&id) else {
                if unpaired.len() >= UNPAIRED_MAX {
                    return tracing::debug!("too many unpaired port-forward streams");
                }
                unpaired.insert(id, stream);
                continue;
            };
            let (data, error) = match stream.header("streamtype") {
                "data" => (stream, other),
                _ => (other, stream),
            };
            let net = net.clone();
            connections.spawn(async move {
                let port = data.header("port").parse().unwrap_or(0);
                forward(&net, port, &data.input, &data.output, &error.output).await;
            });
        }
    };
    drive_session(session, driver).await;
}

/// Opens one connection per port up front. Each channel starts with its port number.
async fn over_websocket(io: BoxIo, base64: bool, net: PodNet, ports: &[u16]) {
    let (chunks, queued) = queue();
    let channels = ports.iter().take(PORTS_MAX).zip((0_u8..).step_by(2)).map(|(port, channel)| {
        let output = |channel: u8| Output::new(u32::from(channel), chunks.clone());
        (*port, channel, Pipe::default(), output(channel), output(channel + 1))
    });
    let channels: Vec<_> = channels.collect();
    drop(chunks);
    let inputs = channels.iter().map(|(_, channel, input, ..)| (*channel, input.clone())).collect();
    let session = async move {
        let all = channels.iter().map(async |(port, _, input, data, error)| {
            let port_prefix = Bytes::copy_from_slice(&port.to_le_bytes());
            if data.send(port_prefix.clone()).await.is_ok() && error.send(port_prefix).await.is_ok() {
                forward(&net, *port, input, data, error).await;
            }
        });
        futures::future::join_all(all).await;
    };
    drive_session(session, websocket::relay_channels(io, base64, inputs, queued)).await;
}

async fn forward(net: &PodNet, port: u16, input: &Pipe, data: &Output, error: &Output) {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let reason = match net.connect(address).await {
        Ok(stream) => {
            let (mut from, mut to) = tokio::io::split(stream);
            let sending = async {
                while let Some(bytes) = input.recv(PIPE_BYTES).await {
                    if to.write_all(&bytes).await.is_err() {
                        break;
                    }
                }
                let _ = to.shutdown().await;
            };
            let receiving = async {
                let mut buffer = BytesMut::with_capacity(PIPE_BYTES);
                while from.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
                    if data.send(buffer.split().freeze()).await.is_err() {
                        break;
                    }
                    buffer.reserve(PIPE_BYTES);
                }
                data.finish("").await;
                // The pod's side has closed; discard further input.
                input.close_read();
            };
            tokio::join!(sending, receiving);
            String::new()
        }
        Err(reason) => format!("failed to connect to port {port} in the pod: {reason}"),
    };
    data.finish("").await;
    error.finish(reason).await;
}

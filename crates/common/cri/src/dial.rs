//! A TCP stream into a node's network, over the `Dial` call of the node network API.

use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::Channel;
use crate::network::v1 as network;
use crate::network::v1::dial_request::Frame as Out;
use crate::network::v1::dial_response::Frame as In;
use crate::network::v1::node_network_client::NodeNetworkClient;

/// Bytes in flight in each direction of a stream.
const BUFFER_BYTES: usize = 16 << 10;
/// Frames queued toward the runtime.
const FRAMES_MAX: usize = 4;

/// Connects; `None` when the runtime does not provide a network. The stream ends when either side has finished.
///
/// # Errors
/// The status returned by the network service.
pub fn dial(
    network: NodeNetworkClient<Channel>,
    open: network::DialOpen,
) -> BoxFuture<'static, Result<Option<DuplexStream>, Status>> {
    Box::pin(dial_inner(network, open))
}

async fn dial_inner(
    mut network: NodeNetworkClient<Channel>,
    open: network::DialOpen,
) -> Result<Option<DuplexStream>, Status> {
    let (out, queue) = mpsc::channel(FRAMES_MAX);
    let closed = || Status::aborted("the connection was closed");
    out.send(network::DialRequest { frame: Some(Out::Open(open)) }).await.map_err(|_| closed())?;
    let opened = async {
        let mut incoming = network.dial(ReceiverStream::new(queue)).await?.into_inner();
        match incoming.message().await? {
            Some(network::DialResponse { frame: Some(In::Opened(_)) }) => Ok(incoming),
            _ => Err(closed()),
        }
    };
    match opened.await {
        Ok(incoming) => {
            let (near, far) = tokio::io::duplex(BUFFER_BYTES);
            tokio::spawn(pump(far, out, incoming));
            Ok(Some(near))
        }
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        Err(status) => Err(status),
    }
}

/// Moves bytes between the near end's peer and the runtime until either side is done.
async fn pump(
    far: DuplexStream,
    out: mpsc::Sender<network::DialRequest>,
    mut incoming: Streaming<network::DialResponse>,
) {
    let (mut from_near, mut to_near) = tokio::io::split(far);
    let sending = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let count = from_near.read(&mut buffer).await.unwrap_or(0);
            let frame = match buffer.get(..count) {
                Some(data) if count > 0 => Out::Data(data.to_vec().into()),
                _ => Out::HalfClose(true),
            };
            let last = count == 0;
            let sent = out.send(network::DialRequest { frame: Some(frame) }).await;
            if last || sent.is_err() {
                break;
            }
        }
    };
    let receiving = async {
        while let Ok(Some(response)) = incoming.message().await {
            match response.frame {
                Some(In::Data(data)) => {
                    if to_near.write_all(&data).await.is_err() {
                        break;
                    }
                }
                Some(In::HalfClose(_)) | None => break,
                Some(In::Opened(_)) => {}
            }
        }
        // The caller may already have dropped its end.
        let _ = to_near.shutdown().await;
    };
    // Once either direction ends, close the call to the runtime too.
    tokio::select! {
        () = sending => {}
        () = receiving => {}
    }
}

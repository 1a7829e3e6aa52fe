//! UDP between pods on different nodes. Each direction uses one stream of the link, opened by the sending
//! node. Datagrams are dropped when the stream cannot keep up.
//!
//! Such a stream begins with the byte [`DATAGRAMS`]. Each datagram is a [`Header`], a length of two bytes,
//! big endian, and as many bytes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{self, Receiver};

use super::Tunnels;
use super::wire::Header;
use crate::routes::NodeRoute;

/// The first byte of a datagram stream, in place of a header's version.
pub(crate) const DATAGRAMS: u8 = 2;
/// Maximum queued datagrams per peer node; further ones are dropped.
const QUEUE_MAX: usize = 256;
/// A stream that is idle for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A datagram's addresses and payload.
pub(crate) type TunneledDatagram = (Header, Bytes);

impl Tunnels {
    /// Sends a datagram to a pod of another node; it may be lost.
    pub(crate) fn send_datagram(
        self: &Arc<Self>,
        node: &Arc<NodeRoute>,
        tunneled: TunneledDatagram,
        runtime: &Handle,
    ) {
        let mut senders = self.senders.lock();
        let open = senders.get(&node.name).filter(|sender| !sender.is_closed()).cloned();
        let sender = open.unwrap_or_else(|| {
            let (sender, queue) = mpsc::channel(QUEUE_MAX);
            let tunnels = Arc::clone(self);
            let to = Arc::clone(node);
            runtime.spawn(async move {
                tunnels.stop.run_until_cancelled(tunnels.run_datagram_sender(&to, queue)).await;
            });
            senders.insert(node.name.clone(), sender.clone());
            sender
        });
        // Dropped if the queue is full.
        let _ = sender.try_send(tunneled);
    }

    /// Sends queued datagrams until the link fails or the stream goes idle. The next datagram starts a new
    /// task.
    async fn run_datagram_sender(self: &Arc<Self>, node: &NodeRoute, mut queue: Receiver<TunneledDatagram>) {
        let Ok(link) = self.get_or_dial_link(node).await else { return };
        let Some(mut stream) = link.open().await else { return };
        if stream.write_all(&[DATAGRAMS]).await.is_err() {
            return;
        }
        while let Ok(Some((header, bytes))) = tokio::time::timeout(IDLE_TIMEOUT, queue.recv()).await {
            let Ok(length) = u16::try_from(bytes.len()) else { continue };
            let frame = [&header.encode()[..], &length.to_be_bytes()[..], &bytes[..]].concat();
            if stream.write_all(&frame).await.is_err() {
                return;
            }
        }
    }
}

/// Reads the next datagram from a datagram stream.
pub(crate) async fn read_datagram<R: AsyncRead + Unpin>(reader: &mut R) -> io::Result<TunneledDatagram> {
    let header = Header::read(reader).await?;
    let mut bytes = vec![0; usize::from(reader.read_u16().await?)];
    reader.read_exact(&mut bytes).await?;
    Ok((header, bytes.into()))
}

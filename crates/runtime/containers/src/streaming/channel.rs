//! The sending side of a channel multiplexed on a connection, independent of the framing.

use std::time::Duration;

use bytes::Bytes;
use coracle_wasi::stdio::Closed;
use tokio::sync::mpsc;

/// Capacity of a connection's send queue, shared by all its channels.
const CHUNKS_MAX: usize = 8;

/// A chunk of data for one channel.
#[derive(Debug)]
pub(super) struct ChannelChunk {
    pub(super) channel: u32,
    pub(super) bytes: Bytes,
    /// Nothing follows on this channel.
    pub(super) is_last: bool,
}

/// Sends on one channel.
#[derive(Debug, Clone)]
pub(super) struct Output {
    channel: u32,
    chunks: mpsc::Sender<ChannelChunk>,
}

/// How long to wait for the client to disconnect after everything is sent. Its data is read meanwhile:
/// closing a socket with unread data can make the client lose what it has not read yet.
pub(super) const LINGER_MAX: Duration = Duration::from_secs(5);

/// Creates a connection's send queue.
pub(super) fn queue() -> (mpsc::Sender<ChannelChunk>, mpsc::Receiver<ChannelChunk>) {
    mpsc::channel(CHUNKS_MAX)
}

impl Output {
    pub(super) fn new(channel: u32, chunks: mpsc::Sender<ChannelChunk>) -> Self {
        Self { channel, chunks }
    }

    /// Queues bytes, waiting for capacity.
    ///
    /// # Errors
    /// [`Closed`] if the client has disconnected.
    pub(super) async fn send(&self, bytes: Bytes) -> Result<(), Closed> {
        self.queue(bytes, false).await
    }

    /// Sends the final, possibly empty, chunk. Ignores a disconnected client.
    pub(super) async fn finish(&self, bytes: impl Into<Bytes>) {
        let _ = self.queue(bytes.into(), true).await;
    }

    async fn queue(&self, bytes: Bytes, is_last: bool) -> Result<(), Closed> {
        let chunk = ChannelChunk { channel: self.channel, bytes, is_last };
        self.chunks.send(chunk).await.map_err(|_| Closed)
    }
}

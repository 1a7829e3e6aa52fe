//! The sending side of a channel multiplexed on a connection, independent of the framing.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::pipe::Closed;

/// Capacity of a connection's send queue, shared by all its channels.
const CHUNKS_MAX: usize = 8;

/// A chunk of data for one channel.
#[derive(Debug)]
pub struct ChannelChunk {
    /// The number of the channel.
    pub channel: u32,
    /// The data, which may be empty.
    pub bytes: Bytes,
    /// Nothing follows on this channel.
    pub is_last: bool,
}

/// Sends on one channel.
#[derive(Debug, Clone)]
pub struct Output {
    channel: u32,
    chunks: mpsc::Sender<ChannelChunk>,
}

/// How long to wait for the client to disconnect after everything is sent. Its data is read meanwhile:
/// closing a socket with unread data can make the client lose what it has not read yet.
pub(crate) const LINGER_MAX: Duration = Duration::from_secs(5);

/// Creates a connection's send queue.
pub fn queue() -> (mpsc::Sender<ChannelChunk>, mpsc::Receiver<ChannelChunk>) {
    mpsc::channel(CHUNKS_MAX)
}

impl Output {
    /// Creates the sender of `channel` on a connection's [`queue`].
    pub fn new(channel: u32, chunks: mpsc::Sender<ChannelChunk>) -> Self {
        Self { channel, chunks }
    }

    /// Queues bytes, waiting for capacity.
    ///
    /// # Errors
    /// [`Closed`] if the client has disconnected.
    pub async fn send(&self, bytes: Bytes) -> Result<(), Closed> {
        self.queue(bytes, false).await
    }

    /// Sends the final, possibly empty, chunk. Ignores a disconnected client.
    pub async fn finish(&self, bytes: impl Into<Bytes>) {
        let _ = self.queue(bytes.into(), true).await;
    }

    async fn queue(&self, bytes: Bytes, is_last: bool) -> Result<(), Closed> {
        let chunk = ChannelChunk { channel: self.channel, bytes, is_last };
        self.chunks.send(chunk).await.map_err(|_| Closed)
    }
}

//! One direction of one logical stream among several on a connection, whatever frames them.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::stdio::Closed;

/// Pieces of all channels of a connection that wait to be sent; more wait to be queued.
const CHUNKS_MAX: usize = 8;

/// A piece of what a channel carries.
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

/// How long a client may take to hang up once everything was sent. Until then what it still sends is
/// read, since closing a connection on unread bytes may take from the client what it has not read.
pub(super) const LINGER_MAX: Duration = Duration::from_secs(5);

/// Where the pieces of a connection are queued: the sending end, and the one that frames them.
pub(super) fn queue() -> (mpsc::Sender<ChannelChunk>, mpsc::Receiver<ChannelChunk>) {
    mpsc::channel(CHUNKS_MAX)
}

impl Output {
    pub(super) fn new(channel: u32, chunks: mpsc::Sender<ChannelChunk>) -> Self {
        Self { channel, chunks }
    }

    /// Sends bytes once it is their turn.
    ///
    /// # Errors
    /// [`Closed`] when the client is gone.
    pub(super) async fn send(&self, bytes: Bytes) -> Result<(), Closed> {
        self.queue(bytes, false).await
    }

    /// Sends the last bytes, which may be none. That the client is gone does not matter then.
    pub(super) async fn finish(&self, bytes: impl Into<Bytes>) {
        let _ = self.queue(bytes.into(), true).await;
    }

    async fn queue(&self, bytes: Bytes, is_last: bool) -> Result<(), Closed> {
        let chunk = ChannelChunk { channel: self.channel, bytes, is_last };
        self.chunks.send(chunk).await.map_err(|_| Closed)
    }
}

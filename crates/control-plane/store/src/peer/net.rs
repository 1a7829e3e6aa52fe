//! Establishes byte streams between servers. A stream's peer is already authenticated when it is returned, so
//! the layers above only read and write.

use std::io;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// A stream of bytes to or from another server.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + ?Sized> PeerStream for T {}

/// Dials and accepts streams between servers. Implementations handle encryption and authentication, so the
/// store never sees a certificate.
pub trait PeerNet: Send + Sync + 'static {
    /// Connects to a member.
    ///
    /// # Errors
    /// If the member is unreachable or fails authentication.
    fn dial(&self, member: u64, address: &str) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>>;

    /// Waits for the next member that connects.
    ///
    /// # Errors
    /// If the listener fails. A single connection's failure is not an error.
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>>;

    /// Closes the listener, freeing the address even while the store is still referenced. Not called
    /// concurrently with `accept`.
    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

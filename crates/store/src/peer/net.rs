//! How streams of bytes between masters come about. Who is at the other end was settled
//! before a stream is handed over; everything above only reads and writes.

use std::io;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// A stream of bytes to or from another master.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + ?Sized> PeerStream for T {}

/// Dials and accepts streams between masters. Encryption and the check of who is at the
/// other end are inside, so the store never sees a certificate.
pub trait PeerNet: Send + Sync + 'static {
    /// Connects to a member.
    ///
    /// # Errors
    /// When it cannot be reached or is not who it should be.
    fn dial(&self, member: u64, address: &str) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>>;

    /// Waits for the next member that connects.
    ///
    /// # Errors
    /// When nobody can connect any more; a single connection's failure is not one.
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>>;

    /// Stops listening, so that the address is free whoever still holds the store. Nobody accepts meanwhile.
    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

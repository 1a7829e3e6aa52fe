//! Erases the types of connectors and streams, so that hyper's client is compiled only once.

use hyper::Uri;
use hyper::rt::{Read, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use tokio::io::{AsyncRead, AsyncWrite};
use tower::BoxError;
use tower::util::BoxCloneSyncService;

/// Opens the connections of a pool.
pub(super) type Connector = BoxCloneSyncService<Uri, Box<dyn Pooled>, BoxError>;

/// A connection that a connector has opened.
pub(super) trait Pooled: Connection + Read + Write + Send + Unpin {}

impl<T: Connection + Read + Write + Send + Unpin> Pooled for T {}

impl Connection for Box<dyn Pooled> {
    fn connected(&self) -> Connected {
        (**self).connected()
    }
}

/// A connection that the caller has opened.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

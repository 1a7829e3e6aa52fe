//! What the capabilities need from the container that a guest runs in.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use coracle_util::budget::Budget;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

use crate::keyvalue;

/// A byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// An open connection.
pub type BoxIo = Box<dyn Io>;

/// A container's files, network and limits.
#[async_trait]
pub trait Container: Send + Sync {
    /// The budget that memory is charged to.
    fn budget(&self) -> &Budget;

    /// Opens a TCP connection from the pod. `host` is a name or an IP address.
    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxIo>;

    /// The TLS configuration with the CAs that the container trusts. It offers no ALPN protocols.
    async fn tls_config(&self) -> io::Result<Arc<ClientConfig>>;

    /// Runs `job` on one of the pod's blocking threads. It continues if the future is dropped after it has started.
    async fn run_blocking(&self, job: Box<dyn FnOnce() + Send>);

    /// Reads a file of at most `bytes_max` bytes. Returns `None` if it does not exist.
    async fn read_file(&self, path: &str, bytes_max: u64) -> io::Result<Option<Vec<u8>>>;

    /// Opens the key-value store in the directory `path`, or the pod's in-memory store if `path` is empty.
    async fn open_directory_store(&self, path: &str) -> Result<Arc<dyn keyvalue::Store>, keyvalue::Error>;

    /// Opens one of the application's key-value stores in the cluster.
    fn open_cluster_store(&self, name: &str) -> Result<Arc<dyn keyvalue::Store>, keyvalue::Error>;
}

impl dyn Container {
    /// Runs `operation` with [`Container::run_blocking`] and returns its result.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (sender, receiver) = oneshot::channel();
        self.run_blocking(Box::new(move || drop(sender.send(operation())))).await;
        receiver.await.map_err(|_| io::Error::other("the operation was canceled"))
    }
}

//! What the capabilities need from the container that a guest runs in.

use std::io;
use std::sync::Arc;

use coracle_telemetry::Logger;
use coracle_util::budget::Budget;
use coracle_util::io::BoxIo;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use rustls::ClientConfig;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::keyvalue;

/// The body of an HTTP request or response.
pub type HttpBody = http_body_util::combinators::UnsyncBoxBody<bytes::Bytes, io::Error>;

/// A container's files, network and limits.
pub trait Container: Send + Sync {
    /// The budget that memory is charged to.
    fn budget(&self) -> &Budget;

    /// Opens a TCP connection from the pod. `host` is a name or an IP address.
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<BoxIo>>;

    /// The TLS configuration with the CAs that the container trusts. It offers no ALPN protocols.
    fn tls_config(&self) -> BoxFuture<'_, io::Result<Arc<ClientConfig>>>;

    /// Sends an HTTP request from the pod. It is not restricted to the hosts that a component may use.
    fn send(&self, request: http::Request<HttpBody>) -> BoxFuture<'_, io::Result<http::Response<HttpBody>>>;

    /// The container's file system.
    fn files(&self) -> io::Result<Arc<dyn crate::files::Files>>;

    /// Runs `job` on one of the pod's blocking threads. It continues if the future is dropped after it has started.
    fn run_blocking(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()>;

    /// Charges the CPU time of the calling [`Self::run_blocking`] job. If the container is at its CPU limit, sleeps
    /// briefly and returns `true`. A long job calls this periodically, and repeats the call while it returns `true`.
    fn throttle_job(&self) -> bool;

    /// Wraps a background task so that it runs within the container's CPU limit.
    fn run_task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;

    /// Writes a line, which ends with a newline, to the container's log.
    fn log(&self, line: String);

    /// Takes the guest's structured log records, if the node exports logs.
    fn logger(&self) -> Option<&Logger>;

    /// Reads a file of at most `bytes_max` bytes. Returns `None` if it does not exist.
    fn read_file<'a>(&'a self, path: &'a str, bytes_max: u64) -> BoxFuture<'a, io::Result<Option<Vec<u8>>>>;

    /// Returns the file that stands for `path`. Fails with [`io::ErrorKind::Unsupported`] unless `path` is on a
    /// writable volume on disk. Blocking.
    fn private_file(&self, path: &str) -> io::Result<crate::files::PrivateFile>;

    /// Opens the key-value store in the directory at the absolute `path`, which is created if missing.
    fn open_directory_store<'a>(
        &'a self,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn keyvalue::Store>, keyvalue::Error>>;

    /// Opens a key-value store with a valid name: on the node if the pod selects that, and otherwise in the cluster.
    fn open_default_store<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn keyvalue::Store>, keyvalue::Error>> {
        Box::pin(async move { self.open_cluster_store(name) })
    }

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

/// Spawns `task` with [`Container::run_task`].
pub(crate) fn spawn<T: Send + 'static>(
    container: &dyn Container,
    task: BoxFuture<'static, T>,
) -> AbortOnDropHandle<T> {
    let (task, output) = task.remote_handle();
    AbortOnDropHandle::new(tokio::spawn(container.run_task(Box::pin(task)).then(|()| output)))
}

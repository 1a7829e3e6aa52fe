//! Both ends of the runtime's unix socket: a tonic channel for clients, a listener for servers.
//!
//! The socket file is private to its owner (mode 0600), because any user who can open it can run code on the
//! node.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use coracle_http_server::{Limits, router_handler, with_grpc_timeout};
use coracle_util::grpc;
use coracle_util::grpc::Dialer;
use coracle_util::io::BoxIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint};

/// Largest message either side accepts, in bytes. The gRPC default of 4 MiB is too
/// small for the list of containers of a node with thousands of pods, and this is what
/// kubelets use.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// How long opening the socket may take before the runtime counts as absent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed accept, for example when out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The socket could not be reached.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// No process is listening on the socket, or this user lacks permission to open it.
    #[error("failed to connect to the container runtime at {path}")]
    Unreachable {
        /// The socket's path.
        path: PathBuf,
        /// The underlying transport error.
        #[source]
        source: tonic::transport::Error,
    },
}

/// The socket could not be opened for serving.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process is listening on the socket.
    #[error("socket {path} is in use by another process; stop that process or choose another socket")]
    InUse {
        /// The socket's path.
        path: PathBuf,
    },
    /// The path is longer than the system's socket addresses allow, its directory is
    /// missing, or it may not be written.
    #[error("failed to listen on {path}")]
    Io {
        /// The socket's path.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}

/// Connects to a runtime and waits until it responds. `endpoint` is a path with an optional `unix://` prefix.
///
/// # Errors
/// [`ConnectError::Unreachable`] if the connection is not accepted within five seconds.
pub async fn connect(endpoint: impl AsRef<Path>) -> Result<Channel, ConnectError> {
    let path = socket_path(endpoint.as_ref());
    grpc::connect(channel_options(), dialer(path.clone()))
        .await
        .map_err(|source| ConnectError::Unreachable { path, source })
}

/// A channel over a stream that is open already; it ends with the stream.
///
/// # Errors
/// When the other side does not speak HTTP/2.
pub async fn connect_over<S>(stream: S) -> Result<Channel, tonic::transport::Error>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let mut stream: Option<BoxIo> = Some(Box::new(stream));
    let once = Dialer::new(move || {
        std::future::ready(stream.take().ok_or_else(|| io::Error::other("the stream is closed")))
    });
    grpc::connect(Endpoint::from_static("http://stream"), once).await
}

/// Returns a channel that connects on its first call and reconnects after the runtime restarts.
pub fn connect_lazy(endpoint: &Path) -> Channel {
    grpc::connect_lazy(channel_options(), dialer(socket_path(endpoint)))
}

/// Listens on `path`, replacing a socket file that a dead process left behind.
///
/// # Errors
/// [`BindError::InUse`] when a live process is listening there, else [`BindError::Io`].
pub async fn bind(path: impl AsRef<Path>) -> Result<Incoming, BindError> {
    let path = path.as_ref().to_path_buf();
    let io_error = |source| BindError::Io { path: path.clone(), source };
    if path.exists() {
        if UnixStream::connect(&path).await.is_ok() {
            return Err(BindError::InUse { path });
        }
        std::fs::remove_file(&path).map_err(io_error)?;
    }
    let listener = UnixListener::bind(&path).map_err(io_error)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map_err(io_error)?;
    Ok(Incoming { listener, path })
}

/// Connections accepted on a unix socket. Dropping it removes the socket file.
#[derive(Debug)]
pub struct Incoming {
    listener: UnixListener,
    path: PathBuf,
}

impl Incoming {
    /// Where it listens.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Serves `routes` until `shutdown` has resolved and all clients have disconnected.
    pub async fn serve(self, routes: Routes, shutdown: impl Future<Output = ()>) {
        let router = routes.prepare().into_axum_router();
        let connections = TaskTracker::new();
        let stop = CancellationToken::new();
        // Connections also drain if this future is dropped.
        let _stop = stop.clone().drop_guard();
        let accepting = async {
            loop {
                match self.listener.accept().await {
                    Ok((stream, _)) => {
                        let handler = with_grpc_timeout(router_handler(router.clone()));
                        connections.spawn(coracle_http_server::serve(
                            Box::new(stream),
                            handler,
                            Limits::CRI,
                            None,
                            &stop,
                        ));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept CRI connection");
                        tokio::time::sleep(ACCEPT_BACKOFF).await;
                    }
                }
            }
        };
        tokio::select! {
            () = accepting => {}
            () = shutdown => {}
        }
        stop.cancel();
        connections.close();
        connections.wait().await;
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        // Ignore errors: the next server replaces a stale file anyway.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Opens the socket each time a channel connects or reconnects.
fn dialer(path: PathBuf) -> Dialer {
    Dialer::new(move || open(path.clone()))
}

async fn open(path: PathBuf) -> io::Result<BoxIo> {
    Ok(Box::new(UnixStream::connect(path).await?))
}

/// The address is never resolved; it only fills the `:authority` of requests.
fn channel_options() -> Endpoint {
    Endpoint::from_static("http://localhost").connect_timeout(CONNECT_TIMEOUT)
}

fn socket_path(endpoint: &Path) -> PathBuf {
    endpoint
        .to_str()
        .and_then(|text| text.strip_prefix("unix://"))
        .map_or_else(|| endpoint.to_path_buf(), PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_formats_resolve_to_the_same_socket() {
        for form in ["/run/r.sock", "unix:///run/r.sock"] {
            assert_eq!(socket_path(Path::new(form)), Path::new("/run/r.sock"));
        }
    }

    #[tokio::test]
    async fn a_stale_socket_is_replaced_and_a_live_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("r.sock");
        // A listener whose process died leaves its file behind.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let incoming = bind(&path).await.unwrap();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(matches!(bind(&path).await, Err(BindError::InUse { .. })));
        drop(incoming);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn connect_error_includes_socket_path() {
        let error = connect("unix:///nonexistent/r.sock").await.unwrap_err();
        assert_eq!(error.to_string(), "failed to connect to the container runtime at /nonexistent/r.sock");
    }
}

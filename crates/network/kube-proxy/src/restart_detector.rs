//! Detects when the network's process exits. The node network API has no call that lasts as long as the
//! server, so one idle connection to its socket is held open and watched for EOF. It costs nothing meanwhile.

use std::io;
use std::path::{Path, PathBuf};

use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

/// An idle connection to the network's socket.
pub(crate) struct RestartDetector {
    path: PathBuf,
    connection: Option<UnixStream>,
}

impl RestartDetector {
    pub(crate) fn new(endpoint: &Path) -> Self {
        let path = endpoint
            .strip_prefix("unix:/")
            .map_or_else(|_| endpoint.to_path_buf(), |rest| Path::new("/").join(rest));
        Self { path, connection: None }
    }

    /// Connects, if it is not connected.
    pub(crate) async fn connect(&mut self) -> io::Result<()> {
        if self.connection.is_none() {
            self.connection = Some(UnixStream::connect(&self.path).await?);
        }
        Ok(())
    }

    /// Waits until the connection closes; pends forever if not connected. Cancel safe.
    pub(crate) async fn disconnected(&mut self) {
        let Some(connection) = &mut self.connection else {
            return std::future::pending().await;
        };
        // Discard anything that the server sends unprompted.
        let mut ignored = [0; 64];
        while matches!(connection.read(&mut ignored).await, Ok(count) if count > 0) {}
        self.connection = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_paths_with_or_without_a_scheme() {
        for endpoint in ["/run/x.sock", "unix:///run/x.sock"] {
            assert_eq!(RestartDetector::new(Path::new(endpoint)).path, Path::new("/run/x.sock"));
        }
    }
}

//! Why a stream cannot be opened.

/// Why a stream cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// This side has no connection to a server.
    #[error("not connected to a server: {reason}")]
    Offline {
        /// Why the last attempt failed.
        reason: String,
    },
    /// The server is another Kubernetes distribution.
    #[error("the server does not support uplink connections (tunnels from agents)")]
    Unsupported,
    /// No server has the uplink of that node.
    #[error("node {node} is not connected to any server")]
    NotConnected {
        /// Its name.
        node: String,
    },
    /// The node has an uplink, but did not accept the stream in time.
    #[error("node {node} is not responding")]
    Unresponsive {
        /// Its name.
        node: String,
    },
    /// Another running agent has the uplink of this node.
    #[error("another agent is already connected as this node; its data directory may have been cloned")]
    Duplicate,
    /// The caller may not open this stream, or has too many.
    #[error("the server rejected the request: {reason}")]
    Refused {
        /// The reason that the server gave.
        reason: String,
    },
}

impl From<h2::Error> for Error {
    fn from(error: h2::Error) -> Self {
        Self::Offline { reason: error.to_string() }
    }
}

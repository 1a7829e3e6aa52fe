//! Fatal kubelet errors. Errors of one pod go to its status and events; transient errors are retried and show
//! in the Node's conditions.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// A failure to start the kubelet.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A required directory cannot be created.
    #[error("failed to create directory {path}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The node API's address is in use or not local.
    #[error("kubelet API failed to listen on {address}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The node has no name.
    #[error("node name must not be empty")]
    NoName,
}

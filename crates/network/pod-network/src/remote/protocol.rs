//! The messages of a call. Each response is a `Result` with the fabric's [`Error`](crate::Error).
//!
//! Requests have the format of `coracle_util::ipc`, but the node reads them as plain bytes, which discards descriptors.

use std::io;
use std::net::SocketAddr;

use coracle_util::ipc::{Channel, violation};
use rustix::io::retry_on_intr;
use rustix::net::SendFlags;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;

use crate::peer::Peer;
use crate::proxied_names::Intent;

/// Maximum length of a name in a request. No longer name exists.
pub(crate) const NAME_BYTES_MAX: usize = 255;
/// Maximum size of a request. A larger one is a violation.
const REQUEST_BYTES_MAX: usize = NAME_BYTES_MAX + 32;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Returns a [`Connection`].
    Connect(SocketAddr, Intent),
    /// Returns the bound address. `Listen` or `Connect` can follow.
    Bind(SocketAddr),
    /// After the response, the node sends each [`Connection`], and the worker sends a byte when it accepts one.
    Listen {
        backlog: usize,
    },
    /// Returns the bound address, and a channel that carries the source, length and payload of each datagram. Any
    /// number of `Send` can follow.
    BindDatagrams(SocketAddr),
    /// Precedes the payload.
    Send {
        to: SocketAddr,
        length: usize,
    },
    Lookup(String),
    ListSockets {
        is_udp: bool,
    },
    WaitForPolicies,
    WaitUntilUnrouted {
        has_accepted: bool,
    },
    Drain {
        has_accepted: bool,
    },
}

/// Accompanies the worker's end of a socket pair.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Connection {
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
    pub(super) peer: Peer,
}

impl Request {
    /// Blocks only for a large payload, since a call has one request in flight.
    pub(super) fn send(&self, call: &Channel, payload: &[u8]) -> io::Result<()> {
        let request = postcard::to_vec(self).map_err(|error| io::Error::other(error.to_string()))?;
        let bytes = [&(request.len() as u32).to_le_bytes(), &request[..], payload].concat();
        let mut sent = 0;
        while sent < bytes.len() {
            sent += retry_on_intr(|| rustix::net::send(call, &bytes[sent..], SendFlags::empty()))?;
        }
        Ok(())
    }

    pub(super) async fn receive(call: &mut Channel) -> io::Result<Self> {
        let length = call.read_u32_le().await? as usize;
        let mut buffer = [0; REQUEST_BYTES_MAX];
        let bytes = buffer.get_mut(..length).ok_or_else(|| violation("network request is too large"))?;
        call.read_exact(bytes).await?;
        postcard::from_bytes(bytes).map_err(|error| violation(format!("malformed network request: {error}")))
    }
}

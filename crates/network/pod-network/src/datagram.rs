//! A UDP datagram as passed between pods and nodes inside the fabric.

use std::net::SocketAddr;

use bytes::Bytes;

/// Maximum payload size of a datagram.
pub const DATAGRAM_BYTES_MAX: usize = 65_507;

/// A UDP payload and its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    /// The source address, to which the receiver can reply.
    pub from: SocketAddr,
    /// The payload, at most [`DATAGRAM_BYTES_MAX`] long.
    pub bytes: Bytes,
}

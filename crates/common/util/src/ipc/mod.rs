//! Messages and file descriptors between a node and its worker processes.
//!
//! A [`Channel`] is one end of a Unix stream socket pair. Nothing is multiplexed: a caller [dials](Channel::dial) a
//! new channel for each call, and closing that channel cancels the call. A message is a little-endian 32-bit length,
//! followed by a value in the postcard format. Both ends run the same binary, so there are no versions.
//!
//! The peer is not trusted. A receiver limits the size of each message, and an asynchronous operation never blocks,
//! whatever descriptor the peer has passed. See [`is_violation`].
mod channel;
mod frame;
#[cfg(test)]
mod tests;

use std::io;

pub use channel::Channel;
pub use frame::DESCRIPTORS_MAX;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Violation(String);

/// Creates the error for a message that a correct peer never sends.
pub fn violation(problem: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Violation(problem.into()))
}

/// Whether the peer has broken the protocol. Other errors mean that it has closed the channel, or that this process
/// lacks a resource.
#[must_use]
pub fn is_violation(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Violation>())
}

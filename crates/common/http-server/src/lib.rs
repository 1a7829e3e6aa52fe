//! Serves HTTP connections for Coracle's listeners.
//!
//! A listener accepts a connection, completes any TLS handshake, and passes the stream to [`serve`]. The stream,
//! the handler, and the response body are boxed, so that hyper's and h2's connection loops are compiled only once.
//! Each listener's settings are a constant of [`Limits`].
//!
//! A listener that serves untrusted clients also has a [`MemoryPool`], which bounds what they can hold.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod body;
mod connection;
mod grpc;
mod limits;
mod memory;
mod meter;
pub mod proxy_protocol;
mod service;
#[cfg(test)]
mod tests;
mod transport;

pub use axum::body::Body;
pub use body::RequestBody;
pub use connection::serve;
pub use grpc::{grpc_timeout, with_grpc_timeout};
pub use limits::{Limits, MemoryLimits, Protocol};
pub use memory::{Account, MemoryPool};
pub use service::{Handler, handler, router_handler};

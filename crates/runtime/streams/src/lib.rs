//! Pipes for standard streams, and the Kubernetes protocols that carry them to a client.
//!
//! [`spdy`] and [`websocket`] write a client's input to a [`pipe`], and send what is queued on a [`channel`]. Clients
//! are untrusted. This crate does not depend on wasmtime, which keeps its fuzz targets quick to build.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod channel;
pub mod pipe;
pub mod spdy;
pub mod websocket;

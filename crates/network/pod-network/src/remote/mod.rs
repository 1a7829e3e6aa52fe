//! A container's network across a process boundary: `client` runs in a worker, and the rest in the node.
//!
//! The worker dials a call for each operation. A call that binds a port holds it until either side closes the call.
//! No request names a pod, and the worker receives only socket pairs. The node charges each call and connection to the
//! pod's budget, and rejects those that exceed it.

mod client;
mod direct;
mod protocol;
mod relay;
mod server;

pub(crate) use client::{RemoteDatagramSocket, RemoteListener, RemoteNet, RemotePort};
pub(crate) use protocol::NAME_BYTES_MAX;
pub(crate) use server::serve;

//! The one connection that an agent dials to a master, and the relay between such connections.
//!
//! A device behind a router can open connections and accept none. So its [`Uplink`] dials a master, and all else is
//! a stream inside that connection: to the API server, from the API server to the kubelet, and to and from other
//! nodes. The master's end is its [`Hub`]. Every stream carries TLS of its own between its two ends, so a master
//! cannot read what it relays, and nobody is believed for the stream that they arrive on.
//!
//! - `wire`: paths, lines and windows;
//! - `agent`: choosing a master, noticing that it is gone, and replacing it;
//! - `hub`: who may open what, and finding the master that has a node's uplink;
//! - [`Directory`]: where the other nodes are;
//! - [`Dialer`]: TCP by a proxy where the environment names one, or a stream of an uplink.
//!
//! # The protocol
//!
//! Mutual TLS at the API server's port, chosen by the ALPN name [`ALPN`]. Inside is HTTP/2 (RFC 9113), for its
//! streams and flow control. Each stream is a `POST` whose two bodies are the two directions.
//!
//! | path | who may | leads to |
//! |---|---|---|
//! | `/control/{ports}` | everybody, once | heartbeats, and offers of streams for the ports of the caller's node |
//! | `/offers/{id}` | who got the offer | whoever asked for that stream |
//! | `/api` | a node | the API server of this master |
//! | `/directory` | a node | the directory |
//! | `/nodes/{name}/network` | a node, a master | the network of that node |
//! | `/nodes/{name}/kubelet` | a master | the kubelet of that node |
//!
//! On the control stream the agent sends an empty line as its heartbeat. The master answers with lines: an empty
//! one for each heartbeat, `offer {id} {port}`, and `ready` or `unready` when its store begins or ceases to take
//! writes. Unknown lines and ports are ignored, so that later versions can add some.
//!
//! Architecture invariant: nothing here knows Kubernetes objects, or what a stream carries.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod agent;
mod dialer;
mod directory;
mod error;
mod hub;
mod read_ahead;
mod stream;
mod tcp;
#[cfg(test)]
mod tests;
mod wire;

pub use agent::{Config, Incoming, Uplink};
pub use dialer::{Dialed, Dialer};
pub use directory::Directory;
pub use error::Error;
pub use hub::{Caller, Hub};
pub use read_ahead::ReadAhead;
pub use stream::{BoxIo, Io};
pub use tcp::{API_DEAD_PEER_TIMEOUT, DEAD_PEER_TIMEOUT, connect};
pub use wire::{ALPN, Port};

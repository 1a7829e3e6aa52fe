//! The one connection that an agent dials to a server, and the relay between such connections.
//!
//! A device behind NAT can open connections but not accept them. So its [`Uplink`] dials a server, and
//! everything else is a stream inside that connection: to the API server, from the API server to the kubelet,
//! and to and from other nodes. The server's end is its [`Hub`]. Every stream carries its own end-to-end TLS,
//! so a server cannot read what it relays, and arriving on a stream confers no trust.
//!
//! - `wire`: paths, control messages and flow control windows;
//! - `agent`: server selection, failure detection and failover;
//! - `hub`: stream authorization, and finding the server that has a node's uplink;
//! - [`Directory`]: where the other nodes are.
//!
//! # The protocol
//!
//! Mutual TLS at the API server's port, chosen by the ALPN name [`ALPN`]. Inside is HTTP/2 (RFC 9113), for its
//! streams and flow control. Each stream is a `POST` whose two bodies are the two directions.
//!
//! | path | allowed callers | connects to |
//! |---|---|---|
//! | `/control/{ports}` | any, once | heartbeats, and offers of streams for the ports of the caller's node |
//! | `/offers/{id}` | the offer's recipient | the requester of that stream |
//! | `/api` | a node | the API server of this server |
//! | `/directory` | a node | the directory |
//! | `/nodes/{name}/network` | a node, a server | the network of that node |
//! | `/nodes/{name}/kubelet` | a server | the kubelet of that node |
//! | `/claims/{name}/{port}/{instance}` | a server | nothing; 409 if another process serves that port here |
//!
//! On the control stream the agent sends an empty line as its heartbeat. The server sends an empty line for
//! each heartbeat, `offer {id} {port}`, and `ready` or `unready` when its store starts or stops accepting
//! writes. It sends `time {seconds}` at first and whenever its clock is set, and `duplicate` before it closes the
//! connection of a cloned node. Unknown lines and ports are ignored for forward compatibility.
//!
//! The agent announces its heartbeat interval in a header. Both ends count any received data as a heartbeat. If a
//! heartbeat is overdue while other data arrives, the server sends its empty line anyway.
//!
//! Architecture invariant: nothing here knows Kubernetes objects, or what a stream carries.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod activity;
mod agent;
mod directory;
mod error;
mod hub;
mod relay;
mod server_clock;
mod stream;
#[cfg(test)]
mod tests;
mod wire;

pub use agent::{Config, Incoming, Uplink};
pub use directory::{Directory, Interest};
pub use error::Error;
pub use hub::{Caller, Hub};
pub use wire::{ALPN, HEARTBEAT_DEFAULT, HEARTBEAT_MAX, HEARTBEAT_MIN, Port};

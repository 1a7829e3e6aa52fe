//! The peer transport between servers: streams, frames, requests and snapshots.
//!
//! A member dials each peer that it sends requests to. There is one connection per [lane](wire::Lane), so
//! that a large append cannot delay a heartbeat. A connection starts with a hello from each side, which
//! rejects members of other clusters, and then multiplexes requests and responses by id.
//!
//! This module only transports requests; [`crate::raft`] and [`crate::embedded`] interpret them.

mod frame;
mod link;
mod net;
pub(crate) mod network;
pub(crate) mod pool;
pub(crate) mod reply;
pub(crate) mod server;
pub(crate) mod snapshot;
mod tls;
pub(crate) mod wire;

use std::time::Duration;

pub use net::{PeerNet, PeerStream};
pub use tls::TlsPeerNet;

/// The peer protocol version. No other is supported, so raise it when adding a command or a command field.
const PROTOCOL: u64 = 2;

/// Maximum frame size. Larger messages are split; receiving a larger frame closes the connection.
const FRAME_BYTES_MAX: usize = 1024 * 1024;
/// Maximum message size. Receiving a larger one closes the connection; an oversized response is replaced by
/// an error.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Capacity of a connection's send queue. Senders wait when it is full.
const QUEUE_MESSAGES_MAX: usize = 256;
/// Maximum concurrently handled requests per connection. Further ones stay unread.
const REQUESTS_IN_FLIGHT_MAX: usize = 1_024;
/// Maximum bytes of in-flight requests per connection. Further ones wait to be sent.
const REQUEST_BYTES_IN_FLIGHT_MAX: usize = 64 * 1024 * 1024;
/// Maximum in-flight appends per stream. Further ones wait to be sent.
const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Maximum number of incoming connections. Further ones are closed at once.
const CONNECTIONS_MAX: usize = 256;
/// Timeout for connecting and exchanging hellos.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial and maximum backoff after a failed dial.
const REDIAL_BACKOFF: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(400));
/// A connection is closed if it receives nothing for this long while a response is outstanding.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Idle time after which a connection is pinged.
const PING_AFTER: Duration = Duration::from_secs(5);
/// An incoming connection that sends nothing for this long is considered dead.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a graceful close waits for requests in progress.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(2);

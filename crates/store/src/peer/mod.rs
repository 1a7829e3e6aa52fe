//! Speaking to the other masters: streams, frames, calls, and snapshots.
//!
//! A member dials every other one it has something to say to, and is dialled by those who
//! have something to say to it. Each connection is a [lane](wire::Lane) of its own, so that
//! a large append cannot delay a heartbeat. It begins with a hello from both ends, which
//! refuses members of other clusters, and then carries numbered requests and their answers
//! in any order.
//!
//! Nothing here decides anything: what a request means is [`crate::raft`]'s and
//! [`crate::embedded`]'s.

pub(crate) mod answer;
mod frame;
mod link;
mod net;
pub(crate) mod network;
pub(crate) mod pool;
pub(crate) mod server;
pub(crate) mod snapshot;
mod tls;
pub(crate) mod wire;

use std::time::Duration;

pub use net::{PeerNet, PeerStream};
pub use tls::TlsPeerNet;

/// Version of the protocol that this version speaks, and the only one.
const PROTOCOL: u64 = 1;
/// What commands this version understands; see `Embedded::command_level`. Whoever adds a
/// command, or a field to one, raises it.
pub(crate) const COMMAND_LEVEL: u64 = crate::command::LEVEL;

/// Largest frame, in bytes; messages beyond it travel in several. Larger frames end the
/// connection.
const FRAME_BYTES_MAX: usize = 1024 * 1024;
/// Largest message, in bytes. Larger ones end the connection; an answer that would be
/// larger is an error instead.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Messages that wait to be written to a connection; whoever adds one more waits.
const QUEUE_MESSAGES_MAX: usize = 256;
/// Requests of one connection that are worked on at the same time; more wait unread.
const REQUESTS_IN_FLIGHT_MAX: usize = 1_024;
/// Bytes of requests on one connection that wait for their answers; more wait unsent.
const REQUEST_BYTES_IN_FLIGHT_MAX: usize = 64 * 1024 * 1024;
/// Appends of one stream that wait for their answers; more wait unsent.
const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Connections from members that are served at the same time; more are closed at once.
const CONNECTIONS_MAX: usize = 256;
/// Longest time that connecting and the hello take.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait before dialling again after a failure: at first, and at most.
const REDIAL_BACKOFF: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(400));
/// How long a connection may owe every answer before it is given up.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long a connection rests before it is asked whether it is still there.
const PING_AFTER: Duration = Duration::from_secs(5);
/// How long a member that dialled may say nothing before it is taken for dead.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest time that closing a connection waits for what is being worked on.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(2);

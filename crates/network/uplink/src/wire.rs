//! The uplink's wire protocol, which the crate documentation describes.

use std::fmt;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Response, StatusCode};

use crate::error::Error;

/// The protocol's name in the TLS handshake (RFC 7301).
pub const ALPN: &[u8] = b"coracle-uplink/1";

/// The heartbeat interval that the timeouts of servers assume. A longer one extends them by the difference.
pub const HEARTBEAT_DEFAULT: Duration = Duration::from_secs(8);
/// The shortest heartbeat interval.
pub const HEARTBEAT_MIN: Duration = Duration::from_secs(1);
/// The longest heartbeat interval, which bounds how long a server keeps a dead node's connection and Lease.
pub const HEARTBEAT_MAX: Duration = Duration::from_secs(600);

/// The flow control window of one stream. It bounds a server's memory per relay direction, and a stream's
/// throughput per round trip.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 512 * 1024;
/// The connection-level window, shared by all of a node's streams.
pub(crate) const NODE_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// The send buffer of one stream; its writer waits when it is full.
pub(crate) const SEND_BUFFER_BYTES: usize = 128 * 1024;
/// The maximum frame size, and so the granularity at which streams are interleaved.
pub(crate) const FRAME_BYTES_MAX: u32 = 64 * 1024;

/// Control stream response header: `false` if the server's store does not accept writes.
pub(crate) const READY: &str = "coracle-ready";
/// Control stream response header: the server's number of uplinks, which all reconnect if it dies.
pub(crate) const UPLINKS: &str = "coracle-uplinks";
/// Control stream request header: a random number that identifies the agent's process.
pub(crate) const INSTANCE: &str = "coracle-instance";
/// Control stream request header: present if the agent is replacing a connection that a server accepted.
pub(crate) const RECONNECT: &str = "coracle-reconnect";
/// Control stream request header: the heartbeat interval in milliseconds.
pub(crate) const HEARTBEAT: &str = "coracle-heartbeat";
/// Error response header: the reason.
const REASON: &str = "coracle-reason";

/// A service on which a node accepts streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Port {
    /// The node API: logs, exec, metrics.
    Kubelet,
    /// Tunnels of other nodes.
    Network,
}

impl Port {
    fn name(self) -> &'static str {
        match self {
            Self::Kubelet => "kubelet",
            Self::Network => "network",
        }
    }

    fn parse(name: &str) -> Option<Self> {
        [Self::Kubelet, Self::Network].into_iter().find(|port| port.name() == name)
    }
}

/// The destination of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StreamTarget {
    Control(Vec<Port>),
    Offer(u64),
    Api,
    Directory,
    Node(String, Port),
    /// Fails with [`Error::Duplicate`] if an instance other than this one serves the node's port.
    Claim(String, Port, u64),
}

impl StreamTarget {
    pub(crate) fn parse(path: &str) -> Option<Self> {
        let segments: Vec<&str> = path.strip_prefix('/')?.split('/').collect();
        match segments[..] {
            ["control", ports] => Some(Self::Control(ports.split(',').filter_map(Port::parse).collect())),
            ["offers", id] => id.parse().ok().map(Self::Offer),
            ["directory"] => Some(Self::Directory),
            ["api"] => Some(Self::Api),
            ["nodes", node, port] => Some(Self::Node(node.to_owned(), Port::parse(port)?)),
            ["claims", node, port, instance] => {
                Some(Self::Claim(node.to_owned(), Port::parse(port)?, instance.parse().ok()?))
            }
            _ => None,
        }
    }

    /// Converts an error response for this target to an error.
    pub(crate) fn error<B>(&self, refusal: &Response<B>) -> Error {
        match (self, refusal.status()) {
            (Self::Node(node, _), StatusCode::NOT_FOUND) => Error::NotConnected { node: node.clone() },
            (Self::Node(node, _), StatusCode::GATEWAY_TIMEOUT) => Error::Unresponsive { node: node.clone() },
            (_, StatusCode::CONFLICT) => Error::Duplicate,
            (_, status) => {
                let reason = refusal.headers().get(REASON).and_then(|reason| reason.to_str().ok());
                Error::Refused { reason: reason.map_or_else(|| status.to_string(), str::to_owned) }
            }
        }
    }
}

impl fmt::Display for StreamTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Control(ports) => {
                let names: Vec<&str> = ports.iter().map(|port| port.name()).collect();
                write!(f, "/control/{}", names.join(","))
            }
            Self::Offer(id) => write!(f, "/offers/{id}"),
            Self::Directory => f.write_str("/directory"),
            Self::Api => f.write_str("/api"),
            Self::Node(node, port) => write!(f, "/nodes/{node}/{}", port.name()),
            Self::Claim(node, port, instance) => write!(f, "/claims/{node}/{}/{instance}", port.name()),
        }
    }
}

/// The heartbeat interval that a control stream announces, within the allowed range.
pub(crate) fn heartbeat_interval(headers: &HeaderMap) -> Duration {
    let millis: Option<u64> = headers.get(HEARTBEAT).and_then(|value| value.to_str().ok()?.parse().ok());
    millis.map_or(HEARTBEAT_DEFAULT, Duration::from_millis).clamp(HEARTBEAT_MIN, HEARTBEAT_MAX)
}

/// Builds the error response that [`StreamTarget::error`] parses.
pub(crate) fn error_response(error: &Error) -> Response<()> {
    let mut response = Response::new(());
    let (status, reason) = match error {
        Error::NotConnected { .. } => (StatusCode::NOT_FOUND, None),
        Error::Unresponsive { .. } => (StatusCode::GATEWAY_TIMEOUT, None),
        Error::Refused { reason } => (StatusCode::FORBIDDEN, Some(reason.clone())),
        Error::Duplicate => (StatusCode::CONFLICT, Some(error.to_string())),
        other => (StatusCode::BAD_GATEWAY, Some(other.to_string())),
    };
    *response.status_mut() = status;
    response.headers_mut().extend(
        reason
            .and_then(|reason| HeaderValue::try_from(reason).ok())
            .map(|reason| (http::HeaderName::from_static(REASON), reason)),
    );
    response
}

/// A message from the server on the control stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Notice {
    Heartbeat,
    Offer(u64, Port),
    Ready(bool),
    /// The server's wall clock, in Unix seconds.
    Time(u64),
    /// Another agent is connected as this node, so the server is closing this connection.
    Duplicate,
}

impl Notice {
    /// Parses a line. An unknown one counts as a heartbeat.
    pub(crate) fn parse(line: &str) -> Self {
        let offer = |id: &str, port| Some(Self::Offer(id.parse().ok()?, Port::parse(port)?));
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["offer", id, port] => offer(id, port).unwrap_or(Self::Heartbeat),
            ["time", seconds] => seconds.parse().map_or(Self::Heartbeat, Self::Time),
            ["duplicate"] => Self::Duplicate,
            ["ready"] => Self::Ready(true),
            ["unready"] => Self::Ready(false),
            _ => Self::Heartbeat,
        }
    }

    pub(crate) fn to_line(self) -> String {
        match self {
            Self::Heartbeat => "\n".to_owned(),
            Self::Offer(id, port) => format!("offer {id} {}\n", port.name()),
            Self::Time(seconds) => format!("time {seconds}\n"),
            Self::Duplicate => "duplicate\n".to_owned(),
            Self::Ready(true) => "ready\n".to_owned(),
            Self::Ready(false) => "unready\n".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Servers and agents of different versions rely on this wire format.
    #[test]
    fn wire_format_is_stable() {
        for (path, target) in [
            ("/control/kubelet,network", StreamTarget::Control(vec![Port::Kubelet, Port::Network])),
            ("/control/", StreamTarget::Control(Vec::new())),
            ("/offers/7", StreamTarget::Offer(7)),
            ("/api", StreamTarget::Api),
            ("/directory", StreamTarget::Directory),
            ("/nodes/a.b/network", StreamTarget::Node("a.b".into(), Port::Network)),
        ] {
            assert_eq!((target.to_string().as_str(), StreamTarget::parse(path)), (path, Some(target)));
        }
        for (line, notice) in [
            ("\n", Notice::Heartbeat),
            ("offer 7 kubelet\n", Notice::Offer(7, Port::Kubelet)),
            ("ready\n", Notice::Ready(true)),
            ("unready\n", Notice::Ready(false)),
        ] {
            assert_eq!((notice.to_line().as_str(), Notice::parse(line)), (line, notice));
        }
    }

    // Threat model: Node connections
    #[test]
    fn announced_heartbeat_interval_is_bounded() {
        for (text, seconds) in [("60000", 60), ("0", 1), ("18446744073709551615", 600), ("soon", 8)] {
            let mut headers = HeaderMap::new();
            headers.insert(HEARTBEAT, HeaderValue::from_static(text));
            assert_eq!(heartbeat_interval(&headers).as_secs(), seconds);
        }
    }

    #[test]
    fn ignores_unknown_extensions() {
        assert_eq!(
            StreamTarget::parse("/control/gpu,kubelet"),
            Some(StreamTarget::Control(vec![Port::Kubelet]))
        );
        assert_eq!(StreamTarget::parse("/nodes/a/gpu"), None);
        assert_eq!(Notice::parse("offer 7 gpu\n"), Notice::Heartbeat);
    }
}

//! The HTTP settings of each listener.

use std::time::Duration;

/// The HTTP/1 idle timeout. It exceeds the 60 to 90 seconds of proxies and of Go and Rust clients, since closing
/// first could lose a request in flight.
const IDLE_TIMEOUT: Duration = Duration::from_secs(100);

/// The HTTP versions that a listener accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1, with upgrades.
    Http1,
    /// HTTP/2.
    Http2,
    /// HTTP/2 if the connection starts with its preface, and HTTP/1 otherwise.
    Detect,
}

/// The settings and limits of one connection.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The accepted HTTP versions.
    pub protocol: Protocol,
    /// Whether responses get a `Date` header.
    pub sends_date: bool,
    /// HTTP/1: whether a connection can serve more than one request.
    pub keep_alive: bool,
    /// HTTP/1: the connection is closed if its next request head takes longer. This includes idle time.
    pub head_timeout: Duration,
    /// HTTP/1: the buffer size per direction, at least 8 KiB. A request head that does not fit gets 431.
    pub buffer_bytes: usize,
    /// HTTP/2: the maximum decoded size of a request head. A larger one gets 431.
    pub header_list_bytes: u32,
    /// HTTP/2: the maximum number of concurrent streams. Further requests wait in the client.
    pub streams: u32,
    /// HTTP/2: streams that a client may reset before they are accepted. More close the connection
    /// (CVE-2023-44487).
    pub early_resets: usize,
    /// HTTP/2: unread request data per stream. The client waits when the window is full.
    pub stream_window_bytes: u32,
    /// HTTP/2: unread request data per connection.
    pub connection_window_bytes: u32,
    /// HTTP/2: unsent response data per stream. The response body is not polled while the buffer is full.
    pub send_buffer_bytes: usize,
    /// HTTP/2: the idle time after which the client is pinged. `None` disables pings.
    pub ping_interval: Option<Duration>,
    /// HTTP/2: the connection is closed if a ping is not acknowledged within this time.
    pub ping_timeout: Duration,
}

impl Limits {
    /// The API server, which also serves the registry and the console. Heads are sized for long selectors, and
    /// the stream window is kube-apiserver's.
    pub const API_SERVER: Self = Self {
        buffer_bytes: 64 << 10,
        header_list_bytes: 64 << 10,
        streams: 250,
        stream_window_bytes: 256 << 10,
        ping_interval: Some(Duration::from_secs(30)),
        ping_timeout: Duration::from_secs(15),
        ..Self::BASE
    };

    /// The gateway's HTTP/2 connections. Single sign-on cookies need larger heads than nginx's 8 KB.
    pub const GATEWAY: Self = Self {
        protocol: Protocol::Http2,
        header_list_bytes: 60 << 10,
        early_resets: 32,
        stream_window_bytes: 512 << 10,
        connection_window_bytes: 2 << 20,
        send_buffer_bytes: 128 << 10,
        ..Self::BASE
    };

    /// The kubelet API. The timeouts are generous enough for a poor link.
    ///
    /// A server has a stream for each of its runs on the node. The connection's window covers those of all streams, so
    /// that one whose input is not being read cannot block the others.
    pub const KUBELET: Self = Self {
        head_timeout: Duration::from_secs(30),
        streams: 8000,
        early_resets: 8000,
        stream_window_bytes: 256 << 10,
        connection_window_bytes: 8000 * (256 << 10),
        ping_interval: Some(Duration::from_secs(60)),
        ping_timeout: Duration::from_secs(60),
        ..Self::BASE
    };

    /// Clients of the kubelet API without an authorized certificate. They can only read, with a bearer token.
    pub const KUBELET_UNAUTHORIZED: Self = Self {
        buffer_bytes: 16 << 10,
        streams: 8,
        stream_window_bytes: 64 << 10,
        connection_window_bytes: 64 << 10,
        head_timeout: Self::KUBELET.head_timeout,
        ..Self::BASE
    };

    /// A `wasi:http` component.
    pub const COMPONENT: Self = Self::BASE;

    /// The etcd API.
    pub const ETCD: Self = Self {
        protocol: Protocol::Http2,
        sends_date: false,
        streams: 8192,
        ping_interval: Some(Duration::from_secs(60)),
        ..Self::BASE
    };

    /// The runtime's Unix socket, which only its owner can open. A node has a stream for each connection that it
    /// forwards, so streams are not limited.
    pub const CRI: Self = Self {
        protocol: Protocol::Http2,
        streams: u32::MAX,
        stream_window_bytes: Self::KUBELET.stream_window_bytes,
        connection_window_bytes: Self::KUBELET.connection_window_bytes,
        ..Self::BASE
    };

    /// The runtime's server for `exec`, `attach`, and port forwarding.
    pub const STREAMING: Self =
        Self { protocol: Protocol::Http1, head_timeout: Duration::from_secs(10), ..Self::BASE };

    /// Ports without authentication that serve metrics or files.
    pub const PLAIN: Self = Self { protocol: Protocol::Http1, buffer_bytes: 16 << 10, ..Self::BASE };

    /// Ports for health checks.
    pub const HEALTH: Self = Self { head_timeout: Duration::from_secs(10), ..Self::PLAIN };

    const BASE: Self = Self {
        protocol: Protocol::Detect,
        sends_date: true,
        keep_alive: true,
        head_timeout: IDLE_TIMEOUT,
        buffer_bytes: 128 << 10,
        header_list_bytes: 16 << 10,
        streams: 128,
        early_resets: 20,
        stream_window_bytes: 1 << 20,
        connection_window_bytes: 1 << 20,
        send_buffer_bytes: 400 << 10,
        ping_interval: None,
        ping_timeout: Duration::from_secs(20),
    };
}

/// The limits of a memory pool, and its estimates of what a stream costs. All are in bytes.
#[derive(Debug, Clone, Copy)]
pub struct MemoryLimits {
    /// The limit of all clients. Beyond it, the largest connections of the heaviest client are closed.
    pub total_bytes: usize,
    /// The limit of one client. Its new streams are refused beyond half of it, and its largest connections are
    /// closed beyond all of it.
    pub client_bytes: usize,
    /// What each connection may hold without being counted. A request that fits is never refused, so a client cannot
    /// lock out others at its address.
    pub free_bytes: usize,
    /// The cost of a request that is waiting for its response, in addition to its head.
    pub request_bytes: usize,
    /// The cost of a stream with unsent response data, in addition to that data.
    pub backlog_bytes: usize,
    /// Whether unsent response data is counted.
    pub counts_response_data: bool,
    /// Whether HTTP/1 connections are counted too, because the listener accepts more than it could afford with full
    /// buffers.
    pub counts_http1: bool,
}

impl MemoryLimits {
    /// The API server, which has a separate quota for unsent response data.
    pub const API_SERVER: Self = Self {
        total_bytes: 256 << 20,
        client_bytes: 128 << 20,
        free_bytes: 128 << 10,
        request_bytes: 16 << 10,
        backlog_bytes: 4 << 10,
        counts_response_data: false,
        counts_http1: false,
    };

    /// The gateway's direct clients. The costs include the buffers of the connection to the endpoint.
    pub const GATEWAY: Self = Self {
        total_bytes: 512 << 20,
        client_bytes: 128 << 20,
        free_bytes: 128 << 10,
        request_bytes: 32 << 10,
        backlog_bytes: 64 << 10,
        counts_response_data: true,
        counts_http1: false,
    };

    /// The gateway's trusted proxies. One may use the whole pool, since it carries many clients.
    pub const GATEWAY_PROXIES: Self = Self { client_bytes: Self::GATEWAY.total_bytes, ..Self::GATEWAY };

    /// All `wasi:http` components of a process. One client may use the whole pool, since it is usually a gateway.
    pub const COMPONENTS: Self = Self {
        total_bytes: 96 << 20,
        client_bytes: 96 << 20,
        free_bytes: 32 << 10,
        request_bytes: 8 << 10,
        backlog_bytes: 4 << 10,
        counts_response_data: true,
        counts_http1: true,
    };
}

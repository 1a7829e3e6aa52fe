//! State shared by the requests of one connection, and activity tracking to detect slow clients.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use coracle_network_client::load_reports::Reporter;
use coracle_objects::gateway::nodes::OpenPorts;
use coracle_routing::gateway::table::Reference;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::access::{PasswordChecker, RateLimiter};
use crate::api_host::ApiHosts;
use crate::cache::Cache;
use crate::certificates::Certificates;
use crate::challenges::Challenges;
use crate::io::Observer;
use crate::network::Network;
use crate::routing::Router;
use crate::settings::Settings;
use crate::telemetry::Telemetry;
use crate::upstream::{Endpoint, Endpoints, Pool, Verdicts};

/// Maximum recorded size of a request head. hyper does not read more than this either.
const RECORDED_BYTES_MAX: usize = 128 << 10;

/// State shared by all connections of a gateway.
#[derive(Debug)]
pub(crate) struct GatewayState {
    pub(crate) settings: Settings,
    pub(crate) network: Network,
    pub(crate) certificates: Certificates,
    pub(crate) challenges: Challenges,
    pub(crate) api_hosts: ApiHosts,
    pub(crate) cache: Arc<Cache>,
    pub(crate) verdicts: Verdicts,
    pub(crate) rate_limiter: RateLimiter,
    pub(crate) passwords: PasswordChecker,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) reporter: Reporter,
    pub(crate) open_ports: ArcSwap<OpenPorts>,
}

/// An open port.
#[derive(Debug)]
pub(crate) struct Port {
    /// The port number in API objects.
    pub(crate) number: u16,
    /// The port actually bound on the host.
    pub(crate) bound_port: u16,
    /// The additional port on 127.0.0.1, if any.
    pub(crate) localhost_port: Option<u16>,
    pub(crate) router: ArcSwap<Router>,
}

/// The outcome of a TLS handshake.
#[derive(Debug)]
pub(crate) struct TlsSession {
    /// The SNI name in lower case; empty if the client sent none.
    pub(crate) server_name: String,
    /// The CAs that the client's certificate was verified against; empty if it was not verified.
    pub(crate) client_authorities: Vec<Reference>,
}

/// A client's connection.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) gateway: Arc<GatewayState>,
    pub(crate) port: Arc<Port>,
    /// The worker thread's connection pool.
    pub(crate) pool: Arc<Pool>,
    /// The peer's address, or the source in the PROXY protocol header.
    pub(crate) client: IpAddr,
    pub(crate) tls: Option<TlsSession>,
    pub(crate) activity: Activity,
    /// `client` as text.
    pub(super) client_text: HeaderValue,
    /// Whether `client` is a proxy whose forwarding headers are trusted.
    pub(super) is_trusted: bool,
    /// Makes shutdown wait for the connection, also after an upgrade.
    _open: TaskTrackerToken,
}

/// Tracks a connection's requests and I/O progress.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// Unfinished responses and uploads.
    in_flight: AtomicUsize,
    has_progress: AtomicBool,
    is_write_blocked: AtomicBool,
    /// The longest idle timeout of any request so far, in seconds.
    idle_timeout_s: AtomicU64,
    /// The raw HTTP/1 bytes read since the last request ended.
    head: Mutex<Vec<u8>>,
}

/// Counts as in flight on its connection until it is dropped.
#[derive(Debug)]
pub(super) struct InFlight(Arc<Connection>);

impl Connection {
    /// Whether this client may use a connection to `endpoint`, or a response from it, that was meant for another client.
    pub(super) fn may_share(&self, endpoint: &Endpoint, endpoints: &Endpoints) -> bool {
        !endpoints.is_isolated || self.gateway.verdicts.allows(&self.gateway.network, endpoint, self.client)
    }

    pub(crate) fn new(
        gateway: Arc<GatewayState>,
        port: Arc<Port>,
        pool: Arc<Pool>,
        client: IpAddr,
        open: TaskTrackerToken,
    ) -> Self {
        Self {
            is_trusted: gateway.settings.trusts(client),
            client_text: client.to_string().parse().unwrap_or(HeaderValue::from_static("unknown")),
            gateway,
            port,
            pool,
            client,
            tls: None,
            activity: Activity::default(),
            _open: open,
        }
    }

    /// Whether the client uses TLS, to this gateway or to a trusted proxy in front of it.
    pub(super) fn client_has_tls(&self, headers: &HeaderMap) -> bool {
        let forwarded = self.is_trusted.then(|| headers.get("x-forwarded-proto")).flatten();
        forwarded.map_or(self.tls.is_some(), |scheme| scheme == "https")
    }

    /// The client's address: the last one in `X-Forwarded-For` that a trusted proxy has reported. Clients can
    /// forge those before it. `None` if it is malformed.
    pub(super) fn client_address(&self, headers: &HeaderMap) -> Option<IpAddr> {
        let hops = headers.get_all("x-forwarded-for").into_iter();
        let mut hops = hops.flat_map(|list| list.as_bytes().split(|byte| *byte == b',')).rev();
        let mut address = self.client;
        while self.gateway.settings.trusts(address) {
            let Some(hop) = hops.next() else { break };
            let text = str::from_utf8(hop).ok()?.trim();
            let hop =
                text.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|address| address.ip()));
            address = hop.ok()?.to_canonical();
        }
        Some(address)
    }

    /// Maps `port` to the port that the client can reach, given the one in its `Host`. A client that used
    /// 8080 for 80 finds 443 at 8443; one that used 80 is behind a port mapping.
    pub(super) fn reachable_port(&self, port: u16, requested_port: Option<u16>) -> u16 {
        let ports = self.gateway.open_ports.load();
        if requested_port.is_some() && requested_port == self.port.localhost_port {
            return ports.localhost.get(&port).copied().unwrap_or(port);
        }
        let open = ports.node.get(&port).copied().flatten();
        open.filter(|_| requested_port == Some(self.port.bound_port)).unwrap_or(port)
    }
}

impl Activity {
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) == 0 && !self.is_write_blocked.load(Ordering::Relaxed)
    }

    /// Whether a request started or any body or response bytes were transferred since the last call.
    pub(crate) fn take_progress(&self) -> bool {
        self.has_progress.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_secs(self.idle_timeout_s.load(Ordering::Relaxed))
    }

    /// Whether an HTTP/1 request head has been partly received.
    pub(crate) fn has_partial_head(&self) -> bool {
        // Some clients end a body with an empty line (RFC 9112, 2.2).
        !self.head.lock().trim_ascii().is_empty()
    }

    /// Frees the buffer of the recorded head.
    pub(crate) fn release_head(&self) {
        *self.head.lock() = Vec::new();
    }

    pub(super) fn mark_progress(&self) {
        self.has_progress.store(true, Ordering::Relaxed);
    }

    pub(super) fn extend_idle_timeout(&self, timeout: Duration) {
        self.idle_timeout_s.fetch_max(timeout.as_secs(), Ordering::Relaxed);
    }

    /// Passes the bytes recorded for the current request to `inspect`, then clears them. They include its
    /// head unless it was pipelined.
    pub(super) fn take_head<T>(&self, inspect: impl FnOnce(&[u8]) -> T) -> T {
        let mut head = self.head.lock();
        let found = inspect(&head);
        head.clear();
        found
    }
}

/// HTTP/1 only: HTTP/2's control frames do not indicate progress of its requests.
impl Observer for Arc<Connection> {
    fn on_read(&self, bytes: &[u8]) {
        if self.activity.in_flight.load(Ordering::Relaxed) > 0 {
            return self.activity.mark_progress();
        }
        let mut head = self.activity.head.lock();
        let available = RECORDED_BYTES_MAX.saturating_sub(head.len());
        head.extend_from_slice(&bytes[..bytes.len().min(available)]);
    }

    fn on_write(&self, is_blocked: bool) {
        self.on_flush(is_blocked);
        if !is_blocked {
            self.activity.mark_progress();
        }
    }

    fn on_flush(&self, is_blocked: bool) {
        self.activity.is_write_blocked.store(is_blocked, Ordering::Relaxed);
    }
}

impl InFlight {
    pub(super) fn begin(connection: Arc<Connection>) -> Self {
        connection.activity.in_flight.fetch_add(1, Ordering::Relaxed);
        connection.activity.mark_progress();
        Self(connection)
    }
}

impl std::ops::Deref for InFlight {
    type Target = Arc<Connection>;

    fn deref(&self) -> &Arc<Connection> {
        &self.0
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.activity.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.0.activity.mark_progress();
    }
}

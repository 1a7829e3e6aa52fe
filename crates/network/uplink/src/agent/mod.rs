//! The client side of an uplink: a handle that opens and accepts streams over the current connection.
//!
//! `session` is one connection, and `connection_manager` decides when to replace it.

mod connection_manager;
mod session;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use coracle_dialer::{API_DEAD_PEER_TIMEOUT, connect};
use coracle_util::io::BoxIo;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::session::Opener;
use crate::directory::{Directory, Interest};
use crate::error::Error;
use crate::server_clock::Reading;
use crate::wire::{Port, StreamTarget};

/// The accept backlog of each port; further streams are closed.
const BACKLOG_MAX: usize = 128;
/// How long opening a stream waits for a connection that is being made.
const CONNECTING_WAIT_MAX: Duration = Duration::from_secs(20);
/// Timeout for a plain TCP connection to a server that does not support uplinks.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before reopening a failed directory stream on a live connection.
const DIRECTORY_RETRY: Duration = Duration::from_secs(5);
/// How long a node can be without a responsive server, as during a failover, before it counts as offline.
const OUTAGE_GRACE: Duration = Duration::from_secs(3);
/// How long [`Uplink::check_link`] waits for a result.
const CHECK_WAIT_MAX: Duration = Duration::from_secs(5);

/// How an uplink is dialed.
#[derive(Clone)]
pub struct Config {
    /// The node's name. It decides which server is preferred, so that a fleet spreads over all of them.
    pub name: String,
    /// The URLs of the servers that are known now, as `https://HOST:PORT`.
    pub servers: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    /// The node's client certificate and the cluster's CA.
    pub tls: rustls::ClientConfig,
    /// The ports on which this process accepts streams.
    pub ports: Vec<Port>,
    /// Interval between heartbeats (about 220 bytes each), up to [`HEARTBEAT_MAX`](crate::HEARTBEAT_MAX).
    /// A silent link failure is detected after this plus a few seconds.
    pub heartbeat: Duration,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The inbound streams of one port.
pub type Incoming = mpsc::Receiver<BoxIo>;

/// A node's connection to the servers, and through them to other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Uplink(Arc<NodeEndpoint>);

/// This node's end of the uplink, which outlives each connection.
struct NodeEndpoint {
    state: watch::Sender<State>,
    listeners: Listeners,
    /// The last reading that a server sent.
    server_clock: Mutex<Option<Reading>>,
    /// Canceled when a server first rejects this process as a duplicate.
    rejected: CancellationToken,
    /// Since when no server has been responsive.
    unreachable_since: Mutex<Option<tokio::time::Instant>>,
    /// Requests a link check from the current session.
    check_requested: Notify,
    check_finished: Notify,
}

impl NodeEndpoint {
    fn set_reachable(&self, is_reachable: bool) {
        let mut since = self.unreachable_since.lock();
        *since = (!is_reachable).then(|| since.unwrap_or_else(tokio::time::Instant::now));
    }
}

/// The accept queue of each port.
#[derive(Clone, Default)]
pub(crate) struct Listeners(Arc<Mutex<HashMap<Port, mpsc::Sender<BoxIo>>>>);

impl Listeners {
    /// Queues a stream for its port's listener. Returns `false` if there is none or its backlog is full.
    pub(crate) fn deliver(&self, port: Port, stream: BoxIo) -> bool {
        self.0.lock().get(&port).is_some_and(|listener| listener.try_send(stream).is_ok())
    }
}

/// Opens streams for a node that runs inside a server's process.
pub(crate) type OpenLocally =
    Arc<dyn Fn(String, Port) -> futures::future::BoxFuture<'static, Result<BoxIo, Error>> + Send + Sync>;

#[derive(Clone)]
enum State {
    /// The first attempt, at startup or after a disconnect, is in progress.
    Connecting,
    Connected(Opener),
    /// The last attempt has failed.
    Offline(String),
    /// The servers at these URLs do not support uplinks.
    Unsupported(Vec<String>),
    /// In a server's own process.
    Local(OpenLocally),
}

impl fmt::Debug for Uplink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Uplink")
    }
}

impl Uplink {
    /// Begins to dial, and keeps a connection until `stop`. Must be called inside a tokio runtime.
    #[must_use]
    pub fn start(config: Config, stop: CancellationToken) -> Self {
        let uplink = Self::from_state(State::Connecting, Listeners::default());
        let endpoint = Arc::clone(&uplink.0);
        tokio::spawn(async move {
            stop.run_until_cancelled(connection_manager::maintain_connection(config, &endpoint)).await;
            endpoint.state.send_replace(State::Offline("shutting down".to_owned()));
        });
        uplink
    }

    pub(crate) fn local(open: OpenLocally, listeners: Listeners) -> Self {
        Self::from_state(State::Local(open), listeners)
    }

    fn from_state(state: State, listeners: Listeners) -> Self {
        let (server_clock, rejected) = Default::default();
        let unreachable_since = Mutex::new(Some(tokio::time::Instant::now()));
        Self(Arc::new(NodeEndpoint {
            state: watch::Sender::new(state),
            listeners,
            server_clock,
            rejected,
            unreachable_since,
            check_requested: Notify::new(),
            check_finished: Notify::new(),
        }))
    }

    /// Listens on one of [`Config::ports`], replacing any earlier listener.
    #[must_use]
    pub fn listen(&self, port: Port) -> Incoming {
        let (sender, incoming) = mpsc::channel(BACKLOG_MAX);
        self.0.listeners.0.lock().insert(port, sender);
        incoming
    }

    /// Whether the node is in a server's own process, where [`Uplink::open_api`] is not needed.
    #[must_use]
    pub fn is_local(&self) -> bool {
        matches!(*self.0.state.borrow(), State::Local(_))
    }

    /// The URL of the server that is connected now.
    #[must_use]
    pub fn server(&self) -> Option<String> {
        match &*self.0.state.borrow() {
            State::Connected(opener) => Some(opener.server.to_string()),
            _ => None,
        }
    }

    /// Brings [`Self::outage`] up to date without waiting for the next heartbeat, which can be minutes away.
    pub async fn check_link(&self) {
        let mut state = self.0.state.subscribe();
        let is_dialed = matches!(*state.borrow(), State::Connected(_) | State::Connecting);
        if is_dialed && self.outage().is_none() {
            let finished = self.0.check_finished.notified();
            self.0.check_requested.notify_one();
            tokio::select! {
                _ = tokio::time::timeout(CHECK_WAIT_MAX, finished) => {}
                _ = state.changed() => {}
            }
        }
    }

    /// Why the node is offline; `None` if it is connected, or may only be switching servers.
    #[must_use]
    pub fn outage(&self) -> Option<String> {
        let is_overdue = self.0.unreachable_since.lock().is_some_and(|since| since.elapsed() >= OUTAGE_GRACE);
        match &*self.0.state.borrow() {
            State::Offline(reason) => Some(reason.clone()),
            State::Connected(opener) if is_overdue => Some(format!("{} is not responding", opener.server)),
            State::Connecting if is_overdue => Some("no server has responded yet".to_owned()),
            _ => None,
        }
    }

    /// The time by the clock of the last server, to within a few seconds; `None` until one has reported it.
    #[must_use]
    pub fn server_time(&self) -> Option<SystemTime> {
        self.0.server_clock.lock().and_then(Reading::extrapolate)
    }

    /// Completes once a server has reported that another agent is running as this node. The uplink continues
    /// to retry.
    pub async fn wait_until_rejected(&self) {
        self.0.rejected.cancelled().await;
    }

    /// Between servers: whether a process other than `instance` serves a node's port at the other server.
    pub(crate) async fn is_taken(&self, node: &str, port: Port, instance: u64) -> bool {
        let Ok(opener) = self.settled_state().await.opener() else { return false };
        matches!(
            opener.open(&StreamTarget::Claim(node.to_owned(), port, instance)).await,
            Err(Error::Duplicate)
        )
    }

    /// Waits until the connection state matches `is_connected`.
    pub async fn wait_for_connection_state(&self, is_connected: bool) {
        let mut states = self.0.state.subscribe();
        // `self` keeps the sender alive.
        let _ = states.wait_for(|state| matches!(state, State::Connected(_)) == is_connected).await;
    }

    /// Opens a stream to the API server, or a plain TCP connection if the servers do not support uplinks.
    ///
    /// # Errors
    /// [`Error::Offline`], [`Error::Refused`]; [`Error::Unsupported`] in a server's own process.
    pub fn open_api(&self) -> BoxFuture<'_, Result<BoxIo, Error>> {
        Box::pin(async move {
            match self.settled_state().await {
                State::Unsupported(servers) => connect_any(&servers).await,
                state => Ok(Box::new(state.opener()?.open(&StreamTarget::Api).await?) as BoxIo),
            }
        })
    }

    /// A stream to a port of another node, relayed by one or two servers.
    ///
    /// # Errors
    /// Every kind of [`Error`].
    pub fn open<'a>(&'a self, node: &'a str, port: Port) -> BoxFuture<'a, Result<BoxIo, Error>> {
        Box::pin(self.open_inner(node, port))
    }

    async fn open_inner(&self, node: &str, port: Port) -> Result<BoxIo, Error> {
        match self.settled_state().await {
            State::Local(open) => open(node.to_owned(), port).await,
            state => {
                Ok(Box::new(state.opener()?.open(&StreamTarget::Node(node.to_owned(), port)).await?) as BoxIo)
            }
        }
    }

    /// Calls `updated` with the nodes of `interest`, and again after each change, across reconnects. Returns only if
    /// the servers do not support uplinks or the node runs inside a server.
    pub async fn watch_directory(
        &self,
        mut interest: watch::Receiver<Interest>,
        mut updated: impl FnMut(&Directory),
    ) {
        let mut directory = Directory::default();
        let mut states = self.0.state.subscribe();
        loop {
            let state = states.borrow_and_update().clone();
            let wanted = interest.borrow_and_update().clone();
            let opener = match state {
                State::Unsupported(_) | State::Local(_) => return,
                State::Connecting | State::Offline(_) => None,
                State::Connected(opener) => Some(opener),
            };

            let following = async {
                if let Some(opener) = opener
                    && let Ok(stream) = opener.open(&StreamTarget::Directory).await
                    && let Err(error) = directory.follow(Box::new(stream), &wanted, &mut updated).await
                {
                    tracing::debug!(%error, "failed to receive node list updates from server");
                }
                // Retry immediately on a new connection, or after a delay on the same one.
                let _ = tokio::time::timeout(DIRECTORY_RETRY, states.changed()).await;
            };
            tokio::select! {
                () = following => {}
                Ok(()) = interest.changed() => {}
            }
        }
    }

    async fn settled_state(&self) -> State {
        let mut states = self.0.state.subscribe();
        let settled = async { states.wait_for(|state| !matches!(state, State::Connecting)).await.is_ok() };
        // The state read below tells whether this timed out.
        let _ = tokio::time::timeout(CONNECTING_WAIT_MAX, settled).await;
        self.0.state.borrow().clone()
    }
}

impl State {
    fn opener(self) -> Result<Opener, Error> {
        match self {
            Self::Connected(opener) => Ok(opener),
            Self::Connecting => Err(Error::Offline { reason: "still connecting".to_owned() }),
            Self::Offline(reason) => Err(Error::Offline { reason }),
            Self::Unsupported(_) | Self::Local(_) => Err(Error::Unsupported),
        }
    }
}

async fn connect_any(servers: &[String]) -> Result<BoxIo, Error> {
    let mut reason = String::new();
    for url in servers.iter().filter_map(|url| url.parse().ok()) {
        match tokio::time::timeout(FALLBACK_TIMEOUT, connect(url, API_DEAD_PEER_TIMEOUT)).await {
            Ok(Ok(connection)) => return Ok(Box::new(connection)),
            Ok(Err(error)) => reason = error.to_string(),
            Err(elapsed) => reason = elapsed.to_string(),
        }
    }
    Err(Error::Offline { reason })
}

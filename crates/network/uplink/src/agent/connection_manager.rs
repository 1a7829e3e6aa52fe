//! Server selection, failover and rebalancing for an uplink.
//!
//! Failover is make-before-break: while the server is unresponsive or unready, others are dialed, and the
//! old connection stays if it recovers first. So a flaky link loses no streams, and a dead one costs a few
//! seconds. Each node ranks the servers by rendezvous hashing, which spreads a fleet evenly.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coracle_util::backoff::Backoff;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::{HeaderMap, HeaderValue};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use super::session::{Health, Opener, Session, handshake};
use super::{Config, NodeEndpoint, State};
use crate::error::Error;
use crate::wire::{self, ALPN};

/// How long to wait for one server before dialing the next in parallel.
const HEAD_START: Duration = Duration::from_millis(750);
/// Timeout for TCP and TLS, and again for the control stream. Enough for a link that loses a third of its
/// packets.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// Backoff after all servers have failed, doubling up to the maximum. Jitter shortens it by up to half.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(8);
/// When a server dies, its nodes spread their reconnects over this much time per node, up to the maximum. A
/// reconnect takes three TLS handshakes and five watches, 10 ms on a slow server, so a higher rate would
/// starve its other work. A node whose own connection was reset waits too: behind a load balancer it cannot
/// tell the two cases apart.
const SPREAD_PER_UPLINK: Duration = Duration::from_millis(15);
const SPREAD_MAX: Duration = Duration::from_secs(25);
/// Seconds until a node tries to move to its preferred server. The delay doubles after each attempt, up to
/// the maximum: that server may never be reachable from here.
const REBALANCE_S: Range<u64> = 60..180;
const REBALANCE_MAX: Duration = Duration::from_secs(3600);
/// How often to retry servers that do not support uplinks, in case they were replaced.
const UNSUPPORTED_RETRY: Duration = Duration::from_secs(30);
/// How often to retry while another agent is connected as this node.
const DUPLICATE_RETRY: Duration = Duration::from_secs(30);

struct ConnectionManager<'a> {
    config: Config,
    tls: TlsConnector,
    endpoint: &'a NodeEndpoint,
    /// Set while a new connection registers as the uplink. The server may already have closed the old one, so
    /// the attempt must not be canceled.
    is_committed: AtomicBool,
    /// Tells this process from others with the same certificate. Never 0.
    instance: u64,
    /// Whether a server has accepted this process, and none has rejected it as a duplicate since.
    is_accepted: AtomicBool,
}

/// Maintains the connection forever, reconnecting as needed.
pub(super) async fn maintain_connection(config: Config, endpoint: &NodeEndpoint) {
    let mut tls = config.tls.clone();
    // Also offer HTTP/1.1: with no common protocol the server aborts the handshake, which would look like any
    // other failure.
    tls.alpn_protocols = vec![ALPN.to_vec(), b"http/1.1".to_vec()];
    let manager = ConnectionManager {
        config,
        tls: Arc::new(tls).into(),
        endpoint,
        is_committed: AtomicBool::new(false),
        instance: rand::random_range(1..=u64::MAX),
        is_accepted: AtomicBool::new(false),
    };
    let mut session = manager.connect().await;
    loop {
        manager.is_accepted.store(true, Ordering::Relaxed);
        let opener = session.opener.clone();
        let uplinks = session.uplinks;
        tracing::info!(server = %opener.server, "connected to server");
        endpoint.set_reachable(true);
        endpoint.state.send_replace(State::Connected(opener.clone()));
        let (health, health_rx) = watch::channel(Health::Good);
        let mut replacement = Box::pin(manager.replacement(&opener, health_rx));
        let next = tokio::select! {
            reason = session.run(manager.config.heartbeat, endpoint, &health) => Err(reason),
            next = &mut replacement => Ok(next),
        };
        let next = match next {
            Err(reason) if manager.is_committed() => {
                timeout(HANDSHAKE_TIMEOUT, &mut replacement).await.map_err(|_| reason)
            }
            other => other,
        };
        drop(replacement);
        let reason = match next {
            Ok(next) => {
                session = next;
                continue;
            }
            Err(reason) => reason,
        };
        tracing::info!(server = %opener.server, why = %reason, "lost connection to server");
        // A server may learn of the other agent only after it has accepted this one.
        if reason == Error::Duplicate {
            endpoint.rejected.cancel();
            manager.is_accepted.store(false, Ordering::Relaxed);
            endpoint.state.send_replace(State::Offline(reason.to_string()));
            tracing::warn!(error = %reason, "disconnected by server");
            sleep(jittered(DUPLICATE_RETRY)).await;
        }
        endpoint.set_reachable(false);
        endpoint.state.send_replace(State::Connecting);
        sleep((SPREAD_PER_UPLINK * uplinks).min(SPREAD_MAX).mul_f32(rand::random())).await;
        session = manager.connect().await;
    }
}

impl ConnectionManager<'_> {
    /// Retries until some server is connected. Consecutive identical errors are logged once.
    async fn connect(&self) -> Session {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut logged = None;
        loop {
            let servers = self.ranked();
            let error = match self.dial(&servers).await {
                Ok(session) => return session,
                Err(error) => error,
            };
            let delay = backoff.next_delay();
            let (state, wait) = match &error {
                Error::Unsupported => (State::Unsupported(servers), UNSUPPORTED_RETRY),
                Error::Offline { reason } => (State::Offline(reason.clone()), delay),
                Error::Duplicate => {
                    self.endpoint.rejected.cancel();
                    self.is_accepted.store(false, Ordering::Relaxed);
                    (State::Offline(error.to_string()), DUPLICATE_RETRY)
                }
                other => (State::Offline(other.to_string()), delay),
            };
            self.endpoint.state.send_replace(state);
            if logged.as_ref() != Some(&error) {
                tracing::warn!(%error, "failed to connect to any server");
                logged = Some(error);
            }
            sleep(jittered(wait)).await;
        }
    }

    /// Resolves to a connection that is better than the current one; stays pending while there is none.
    async fn replacement(&self, current: &Opener, mut health_rx: watch::Receiver<Health>) -> Session {
        loop {
            let health = *health_rx.borrow_and_update();
            self.endpoint.set_reachable(health != Health::Silent);
            let has_changed = async { while health_rx.changed().await.is_ok() && self.is_committed() {} };
            tokio::select! {
                next = self.find_better_session(current, health) => return next,
                () = has_changed => {}
            }
        }
    }

    fn is_committed(&self) -> bool {
        self.is_committed.load(Ordering::Relaxed)
    }

    async fn find_better_session(&self, current: &Opener, health: Health) -> Session {
        let mut backoff = match health {
            Health::Good => Backoff::new(Duration::from_secs(rand::random_range(REBALANCE_S)), REBALANCE_MAX),
            Health::Unready => Backoff::new(RETRY_MAX / 4, RETRY_MAX * 4),
            Health::Silent => Backoff::new(RETRY_MIN, RETRY_MAX),
        };
        loop {
            sleep(jittered(backoff.next_delay())).await;
            let mut servers = candidates(self.ranked(), &current.server, health);
            if health == Health::Good && current.has_relays() {
                // Rebalancing is not worth breaking a relay, such as an exec session.
                servers.clear();
            }
            // Try the other servers one by one: the first to respond may be unready too.
            let parallelism = if health == Health::Silent { servers.len().max(1) } else { 1 };
            for servers in servers.chunks(parallelism) {
                match self.dial(servers).await {
                    Ok(next) if next.is_ready || health == Health::Silent => return next,
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!(%error, "failed to switch servers; keeping the current connection")
                    }
                }
            }
        }
    }

    /// Dials the servers with staggered starts, and returns the first session established.
    async fn dial(&self, servers: &[String]) -> Result<Session, Error> {
        let timed_out = |server: &str| Error::Offline { reason: format!("{server}: connection timed out") };
        let attempt = async |server: &String| {
            let socket =
                timeout(HANDSHAKE_TIMEOUT, handshake(server, &self.tls, self.config.heartbeat)).await;
            (server.clone(), socket.unwrap_or_else(|_| Err(timed_out(server))))
        };
        let mut waiting = servers.iter();
        let mut attempts = FuturesUnordered::new();
        let mut failure = Error::Offline { reason: "no known server addresses".to_owned() };
        loop {
            attempts.extend(waiting.next().map(attempt));
            let Ok(ended) = timeout(HEAD_START, attempts.next()).await else { continue };
            let error = match ended {
                None => return Err(failure),
                Some((_, Err(error))) => error,
                Some((server, Ok(socket))) => {
                    let started = Session::start(&server, socket, &self.config.ports, self.headers());
                    self.is_committed.store(true, Ordering::Relaxed);
                    let started = timeout(HANDSHAKE_TIMEOUT, started).await;
                    self.is_committed.store(false, Ordering::Relaxed);
                    match started {
                        Ok(Ok(session)) => return Ok(session),
                        Ok(Err(Error::Duplicate)) => return Err(Error::Duplicate),
                        Ok(Err(error)) => error,
                        Err(_) => timed_out(&server),
                    }
                }
            };
            // Prefer an error reported by a server to a connection failure.
            if matches!(failure, Error::Offline { .. }) {
                failure = error;
            }
        }
    }

    /// The heartbeat interval, and the headers with which a server tells a reconnect from a restart or a clone.
    fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(wire::INSTANCE, self.instance.into());
        let heartbeat_ms = u64::try_from(self.config.heartbeat.as_millis()).unwrap_or(u64::MAX);
        headers.insert(wire::HEARTBEAT, heartbeat_ms.into());
        if self.is_accepted.load(Ordering::Relaxed) {
            headers.insert(wire::RECONNECT, HeaderValue::from_static("true"));
        }
        headers
    }

    fn ranked(&self) -> Vec<String> {
        rank(&self.config.name, (self.config.servers)())
    }
}

/// The servers in the order in which a node prefers them.
fn rank(node: &str, mut servers: Vec<String>) -> Vec<String> {
    servers.sort_by_cached_key(|server| {
        let mut hasher = DefaultHasher::new();
        (node, server).hash(&mut hasher);
        hasher.finish()
    });
    servers
}

/// The servers that are worth dialing while the connection to `current` has this health.
fn candidates(ranked: Vec<String>, current: &str, health: Health) -> Vec<String> {
    let is_other = |server: &String| server != current;
    match health {
        Health::Good => ranked.into_iter().take_while(is_other).collect(),
        Health::Unready => ranked.into_iter().filter(is_other).collect(),
        // Also redial the current server: a NAT router may have dropped the connection.
        Health::Silent => ranked.into_iter().filter(is_other).chain([current.to_owned()]).collect(),
    }
}

fn jittered(backoff: Duration) -> Duration {
    backoff.mul_f32(rand::random_range(0.5..1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(names: &str) -> Vec<String> {
        names.chars().map(String::from).collect()
    }

    #[test]
    fn nodes_spread_evenly_and_server_loss_moves_only_its_nodes() {
        let first = |node: u32, names| rank(&format!("device-{node}"), servers(names)).remove(0);
        for server in ["a", "b", "c"] {
            let share = (0..3000).filter(|node| first(*node, "abc") == server).count();
            assert!((900..1100).contains(&share), "{server} has {share}");
        }
        assert!((0..3000).all(|node| first(node, "cab") == "c" || first(node, "ab") == first(node, "abc")));
    }

    #[test]
    fn candidate_servers_increase_as_connection_health_degrades() {
        for (health, expected) in [(Health::Good, "a"), (Health::Unready, "ac"), (Health::Silent, "acb")] {
            assert_eq!(candidates(servers("abc"), "b", health), servers(expected), "{health:?}");
        }
    }
}

//! The API servers of one cluster, in the order in which they are tried.
//!
//! The first is the active one. A server that fails moves to the end, so all clients that share the list fail
//! over together. Watches on the previous server are then closed: one that lost its quorum sends nothing
//! on them until it notices the loss.

use std::sync::Arc;
use std::time::Duration;

use coracle_dialer::{Dialer, Relay};
use http::Uri;
use http::uri::{Authority, Scheme};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::connect::Error;

/// Maximum servers in the list. Those that the cluster no longer advertises are dropped first.
const SERVERS_MAX: usize = 16;
/// Default port, that of `coracle server`.
const PORT_DEFAULT: u16 = 6443;
/// Connect timeout, including TLS, while there are other servers to try.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// Connect timeout for a single server, or after all have failed: the link may be slow.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// Connect timeout through an uplink, which itself fails its streams when its server is unreachable.
const CONNECT_TIMEOUT_UPLINK: Duration = Duration::from_secs(60);

/// A cluster's API servers. Cheap to clone; clones share the list.
#[derive(Clone, Debug)]
pub struct ApiServers(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// The first is active; the most recently failed is last. Never empty.
    servers: Vec<Authority>,
    /// Canceled when the active server changes.
    failover: CancellationToken,
    /// Failures since the last response.
    failures: usize,
    dialer: Dialer,
}

impl ApiServers {
    /// The servers at these URLs, of the form `https://HOST[:PORT]`, in the order in which they are tried.
    ///
    /// # Errors
    /// If the list is empty or a URL is not of that form.
    pub fn new<T: AsRef<str>>(urls: &[T]) -> Result<Self, Error> {
        let parsed: Result<Vec<Authority>, Error> = urls.iter().map(|url| authority(url.as_ref())).collect();
        Self::from_authorities(parsed?).ok_or_else(|| Error::Url { url: String::new() })
    }

    /// Uses the server at the other end of an uplink, which handles failover itself.
    #[must_use]
    pub fn via_uplink(uplink: Arc<dyn Relay>) -> Self {
        let servers = vec![Authority::from_static(Dialer::UPLINK_AUTHORITY)];
        let state = State {
            servers,
            failover: CancellationToken::new(),
            failures: 0,
            dialer: Dialer::Uplink(uplink),
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// The dialer for connections to these servers.
    #[must_use]
    pub fn dialer(&self) -> Dialer {
        self.0.lock().dialer.clone()
    }

    /// The one server of a kubeconfig, whatever its scheme and path are.
    pub(crate) fn single(url: &Uri) -> Result<Self, Error> {
        let only = url.authority().cloned().into_iter().collect();
        Self::from_authorities(only).ok_or_else(|| Error::Url { url: url.to_string() })
    }

    fn from_authorities(mut servers: Vec<Authority>) -> Option<Self> {
        deduplicate(&mut servers);
        let dialer = Dialer::Tcp { dead_peer_timeout: coracle_dialer::API_DEAD_PEER_TIMEOUT };
        let state = State { servers, failover: CancellationToken::new(), failures: 0, dialer };
        (!state.servers.is_empty()).then(|| Self(Arc::new(Mutex::new(state))))
    }

    /// Their URLs, the one in use first.
    #[must_use]
    pub fn urls(&self) -> Vec<String> {
        self.0.lock().servers.iter().map(|server| format!("https://{server}")).collect()
    }

    /// Adds the servers that the cluster advertises, as `HOST:PORT`, and returns whether any was new.
    /// Unlisted ones are retained up to the size limit: a client that was long offline may reach only those.
    pub fn add_discovered<'a>(&self, listed: impl IntoIterator<Item = &'a str>) -> bool {
        let listed: Vec<Authority> = listed.into_iter().filter_map(|server| server.parse().ok()).collect();
        let mut state = self.0.lock();
        let before = state.servers.len();
        let new: Vec<Authority> = listed.iter().filter(|one| !state.servers.contains(one)).cloned().collect();
        state.servers.extend(new);
        deduplicate(&mut state.servers);
        let is_new = state.servers.len() > before;
        while state.servers.len() > SERVERS_MAX {
            let unlisted = state.servers.iter().skip(1).rposition(|server| !listed.contains(server));
            let last = state.servers.len() - 1;
            state.servers.remove(unlisted.map_or(last, |at| at + 1));
        }
        is_new
    }

    /// All servers, in the order in which a request is to try them.
    pub(crate) fn candidates(&self) -> Vec<Authority> {
        self.0.lock().servers.clone()
    }

    /// A token that is canceled once `server` is no longer active.
    pub(crate) fn failover_token(&self, server: &Authority) -> CancellationToken {
        let state = self.0.lock();
        if state.servers.first() == Some(server) {
            return state.failover.clone();
        }
        let cancelled = CancellationToken::new();
        cancelled.cancel();
        cancelled
    }

    /// Records a response from `server` and makes it the active one.
    pub(crate) fn record_success(&self, server: &Authority) {
        let mut state = self.0.lock();
        state.failures = 0;
        if let Some(at) = state.servers.iter().position(|one| one == server).filter(|at| *at > 0) {
            state.servers[..=at].rotate_right(1);
            state.notify_failover();
        }
    }

    /// Records a failed or broken connection and moves `server` to the end of the list.
    pub(crate) fn record_failure(&self, server: &Authority) {
        let mut state = self.0.lock();
        state.failures = state.failures.saturating_add(1);
        let Some(at) = state.servers.iter().position(|one| one == server) else { return };
        if at + 1 < state.servers.len() {
            state.servers[at..].rotate_left(1);
            if at == 0 {
                state.notify_failover();
            }
        }
    }

    /// The current connect timeout, including TLS.
    pub(crate) fn connect_timeout(&self) -> Duration {
        let state = self.0.lock();
        if let Dialer::Uplink(_) = state.dialer {
            return CONNECT_TIMEOUT_UPLINK;
        }
        if state.servers.len() == 1 {
            return CONNECT_TIMEOUT_MAX;
        }
        let rounds = u32::try_from(state.failures / state.servers.len()).unwrap_or(u32::MAX);
        CONNECT_TIMEOUT_MIN.saturating_mul(2_u32.saturating_pow(rounds)).min(CONNECT_TIMEOUT_MAX)
    }
}

impl State {
    fn notify_failover(&mut self) {
        tracing::info!(server = %self.servers[0], "switched to another API server");
        std::mem::take(&mut self.failover).cancel();
    }
}

fn deduplicate(servers: &mut Vec<Authority>) {
    let mut seen = Vec::with_capacity(servers.len());
    servers.retain(|server| {
        let is_new = !seen.contains(server);
        if is_new {
            seen.push(server.clone());
        }
        is_new
    });
}

fn authority(url: &str) -> Result<Authority, Error> {
    let invalid = || Error::Url { url: url.to_owned() };
    let parsed: Uri = url.parse().map_err(|_| invalid())?;
    let is_plain =
        parsed.scheme() == Some(&Scheme::HTTPS) && parsed.path() == "/" && parsed.query().is_none();
    let authority = parsed.authority().filter(|named| is_plain && !named.as_str().contains('@'));
    match authority.ok_or_else(invalid)? {
        named if named.port().is_some() => Ok(named.clone()),
        named => format!("{named}:{PORT_DEFAULT}").parse().map_err(|_| invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> ApiServers {
        ApiServers::new(&["https://a:1", "https://b:2", "https://c:3"]).unwrap()
    }

    fn order(servers: &ApiServers) -> String {
        servers.candidates().iter().map(Authority::host).collect()
    }

    fn at(text: &str) -> Authority {
        text.parse().unwrap()
    }

    #[test]
    fn failed_server_is_tried_last_and_its_term_is_canceled() {
        let servers = three();
        let term = servers.failover_token(&at("a:1"));
        servers.record_failure(&at("b:2"));
        assert_eq!((order(&servers).as_str(), term.is_cancelled()), ("acb", false));
        servers.record_failure(&at("a:1"));
        assert_eq!((order(&servers).as_str(), term.is_cancelled()), ("cba", true));
        // The token for the previous server is already canceled.
        assert!(servers.failover_token(&at("a:1")).is_cancelled());
        assert!(!servers.failover_token(&at("c:3")).is_cancelled());
    }

    #[test]
    fn sticks_with_responsive_server() {
        let servers = three();
        let term = servers.failover_token(&at("a:1"));
        servers.record_success(&at("a:1"));
        assert!(!term.is_cancelled());
        servers.record_success(&at("c:3"));
        assert_eq!((order(&servers).as_str(), term.is_cancelled()), ("cab", true));
    }

    #[test]
    fn only_server_retains_its_term() {
        let servers = ApiServers::new(&["https://a"]).unwrap();
        let term = servers.failover_token(&at("a:6443"));
        servers.record_failure(&at("a:6443"));
        assert!(!term.is_cancelled());
        assert_eq!(servers.connect_timeout(), CONNECT_TIMEOUT_MAX);
    }

    #[test]
    fn slow_links_get_more_time_after_each_round() {
        let servers = three();
        let mut timeouts = Vec::new();
        for _ in 0..4 {
            timeouts.push(servers.connect_timeout().as_secs());
            for name in ["a:1", "b:2", "c:3"] {
                servers.record_failure(&at(name));
            }
        }
        assert_eq!(timeouts, [2, 4, 8, 10]);
        servers.record_success(&at("b:2"));
        assert_eq!(servers.connect_timeout(), CONNECT_TIMEOUT_MIN);
    }

    #[test]
    fn adds_discovered_servers_and_retains_old_ones_up_to_limit() {
        let servers = ApiServers::new(&["https://a:1"]).unwrap();
        assert!(servers.add_discovered(["a:1", "b:2", "not an address"]));
        assert!(!servers.add_discovered(["b:2"]));
        assert_eq!(order(&servers), "ab");
        let many: Vec<String> = (0..SERVERS_MAX - 1).map(|port| format!("n:{port}")).collect();
        assert!(servers.add_discovered(many.iter().map(String::as_str)));
        let kept = servers.candidates();
        assert_eq!((kept.len(), kept[0].as_str()), (SERVERS_MAX, "a:1"));
        assert!(!kept.contains(&at("b:2")));
    }

    #[test]
    fn accepts_only_valid_server_urls() {
        let url = |url: &str| ApiServers::new(&[url]).map(|servers| servers.urls().remove(0));
        assert_eq!(url("https://[::1]").unwrap(), "https://[::1]:6443");
        assert_eq!(url("https://h:443/").unwrap(), "https://h:443");
        for wrong in ["", "h:6443", "http://h", "https://", "https://h/path", "https://u@h", "https://h?x"] {
            assert!(url(wrong).is_err(), "{wrong}");
        }
        assert!(ApiServers::new::<&str>(&[]).is_err());
    }
}

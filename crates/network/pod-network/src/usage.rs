//! Records which Services and devices a node uses, for a node that receives only those.
//!
//! The fabric records each use. The agent starts watching the endpoints, and reports when they have arrived. A
//! name or cluster IP that is not in the routes is requested first, and counts as used only if its Service exists.
//! The clients of a Service that needs no remote endpoints do not count.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// How long after its first use a Service's clients wait for its endpoints.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long endpoints that have arrived may take to reach the routes of the fabric and the gateway.
const PROPAGATION_MAX: Duration = Duration::from_secs(1);
/// Maximum unknown names and addresses. Beyond that, the least recently requested one is forgotten.
const REQUESTS_MAX: usize = 1024;
/// Maximum recorded nodes. Beyond that, the node needs all others: forgetting one would close its connections.
const NODES_MAX: usize = 256;

/// The namespace and name of a Service.
pub type ServiceKey = (String, String);

/// How a client refers to a Service that may not exist.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceRef {
    /// By namespace and name.
    Name(ServiceKey),
    /// By cluster IP.
    Address(IpAddr),
}

/// The Services in use. Only those that have routes are recorded, which bounds its size.
pub struct ServiceUsage {
    /// The range of cluster IPs.
    pub(crate) range: IpNet,
    is_online: Box<dyn Fn() -> bool + Send + Sync>,
    state: Mutex<State>,
    added: Notify,
}

#[derive(Default)]
struct State {
    /// The first and last use.
    used: BTreeMap<ServiceKey, (Instant, Instant)>,
    /// When the endpoints arrived.
    loaded: BTreeMap<ServiceKey, Instant>,
    /// Until when clients wait, and the last request.
    requested: BTreeMap<ServiceRef, (Instant, Instant)>,
    /// The Services that need no remote endpoints.
    local: BTreeSet<ServiceKey>,
    /// The names and /24 pod ranges of the other nodes in use, with their first use.
    nodes: BTreeMap<String, Instant>,
}

impl ServiceUsage {
    /// Starts with Services that were used before a restart. Clients wait for endpoints only while `is_online`.
    #[must_use]
    pub fn new(
        used: BTreeSet<ServiceKey>,
        range: IpNet,
        is_online: Box<dyn Fn() -> bool + Send + Sync>,
    ) -> Self {
        let now = Instant::now();
        let state =
            State { used: used.into_iter().map(|key| (key, (now, now))).collect(), ..State::default() };
        Self { range, is_online, state: Mutex::new(state), added: Notify::new() }
    }

    /// Waits until another Service or node has been used or requested since the last call. Cancel safe.
    pub async fn added(&self) {
        self.added.notified().await;
    }

    /// Forgets the Services that `keep` rejects, given the time since their last use, and returns the others. An
    /// offline node forgets nothing, because it could not load the endpoints again.
    pub fn retain(&self, keep: &dyn Fn(&ServiceKey, Duration) -> bool) -> BTreeSet<ServiceKey> {
        let is_online = (self.is_online)();
        let mut state = self.state.lock();
        state.used.retain(|key, (_, last)| !is_online || keep(key, last.elapsed()));
        state.used.keys().cloned().collect()
    }

    /// Sets the Services that need no remote endpoints, and forgets their use.
    pub fn set_local(&self, local: BTreeSet<ServiceKey>) {
        let mut state = self.state.lock();
        state.used.retain(|key, _| !local.contains(key));
        state.local = local;
    }

    /// The names and /24 pod ranges of the nodes in use; `None` if there are too many to record.
    pub fn nodes(&self) -> Option<BTreeSet<String>> {
        let state = self.state.lock();
        (state.nodes.len() <= NODES_MAX).then(|| state.nodes.keys().cloned().collect())
    }

    /// Sets the Services whose endpoints have arrived.
    pub fn set_loaded(&self, loaded: BTreeSet<ServiceKey>) {
        let mut state = self.state.lock();
        state.loaded.retain(|key, _| loaded.contains(key));
        for key in loaded {
            state.loaded.entry(key).or_insert_with(Instant::now);
        }
    }

    /// Returns the unknown Services that clients have requested within `age_max`, and forgets the others.
    pub fn requested(&self, age_max: Duration) -> Vec<ServiceRef> {
        let mut state = self.state.lock();
        state.requested.retain(|_, (_, last)| last.elapsed() < age_max);
        state.requested.keys().cloned().collect()
    }

    /// Reports whether a requested Service exists, which releases its clients.
    pub fn resolve(&self, service: &ServiceRef, exists: bool) {
        let end = Instant::now() + if exists { PROPAGATION_MAX } else { Duration::ZERO };
        if let Some((until, _)) = self.state.lock().requested.get_mut(service) {
            *until = end.min(*until);
        }
    }

    /// Requests a Service that is not in the routes, and returns whether it may be about to arrive.
    pub(crate) fn request(&self, service: ServiceRef, now: Instant) -> bool {
        let mut state = self.state.lock();
        if state.requested.len() >= REQUESTS_MAX && !state.requested.contains_key(&service) {
            let oldest = state.requested.values().map(|(_, last)| *last).min();
            state.requested.retain(|_, (_, last)| Some(*last) != oldest);
        }
        let (until, last) = state.requested.entry(service).or_insert_with(|| {
            self.added.notify_one();
            (now + LOAD_TIMEOUT, now)
        });
        *last = now;
        now < *until && (self.is_online)()
    }

    /// Records a use of a node, and returns whether its route may be about to arrive.
    pub(crate) fn record_node(&self, key: String, now: Instant) -> bool {
        let mut state = self.state.lock();
        if state.nodes.len() > NODES_MAX && !state.nodes.contains_key(&key) {
            return false;
        }
        let first = *state.nodes.entry(key).or_insert_with(|| {
            self.added.notify_one();
            now
        });
        now < first + LOAD_TIMEOUT && (self.is_online)()
    }

    /// Records a use, and returns whether the Service's endpoints may be about to arrive.
    pub(crate) fn record(&self, namespace: &str, name: &str, now: Instant) -> bool {
        let key = (namespace.to_owned(), name.to_owned());
        let mut state = self.state.lock();
        if state.local.contains(&key) {
            return false;
        }
        let loaded = state.loaded.get(&key).copied();
        let (first, last) = state.used.entry(key).or_insert_with(|| {
            self.added.notify_one();
            (now, now)
        });
        *last = now;
        now < loaded.map_or(*first + LOAD_TIMEOUT, |at| at + PROPAGATION_MAX) && (self.is_online)()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_services_delay_clients_once_and_are_bounded() {
        let usage = ServiceUsage::new(BTreeSet::new(), IpNet::default(), Box::new(|| true));
        let name = |index: usize| ServiceRef::Name(("a".into(), index.to_string()));
        assert!(usage.request(name(0), Instant::now()));
        usage.resolve(&name(0), false);
        assert!(!usage.request(name(0), Instant::now()));
        assert!((1..=REQUESTS_MAX).all(|index| usage.request(name(index), Instant::now())));
        assert!(usage.requested(Duration::MAX).len() <= REQUESTS_MAX);
    }

    #[test]
    fn a_service_is_used_only_while_it_needs_remote_endpoints() {
        let web: BTreeSet<ServiceKey> = BTreeSet::from([("a".to_owned(), "web".to_owned())]);
        let usage = ServiceUsage::new(web.clone(), IpNet::default(), Box::new(|| true));
        usage.set_local(web.clone());
        assert!(!usage.record("a", "web", Instant::now()));
        assert!(usage.retain(&|_, _| true).is_empty());

        usage.set_local(BTreeSet::new());
        assert!(usage.record("a", "web", Instant::now() + 2 * LOAD_TIMEOUT), "clients wait again");
        assert_eq!(usage.retain(&|_, _| true), web);
    }

    #[test]
    fn nodes_delay_clients_once_and_are_bounded() {
        let usage = ServiceUsage::new(BTreeSet::new(), IpNet::default(), Box::new(|| true));
        let now = Instant::now();
        assert!((0..NODES_MAX).all(|index| usage.record_node(index.to_string(), now)));
        assert!(!usage.record_node("0".to_owned(), now + LOAD_TIMEOUT));
        assert_eq!(usage.nodes().map(|nodes| nodes.len()), Some(NODES_MAX));
        assert!(usage.record_node("another".to_owned(), now));
        assert_eq!(usage.nodes(), None);
    }

    #[test]
    fn clients_wait_only_while_endpoints_can_arrive() {
        let usage = ServiceUsage::new(BTreeSet::new(), IpNet::default(), Box::new(|| true));
        let now = Instant::now();
        assert!(usage.record("a", "web", now));
        assert!(!usage.record("a", "web", now + LOAD_TIMEOUT));
        usage.set_loaded(usage.retain(&|_, _| true));
        assert!(!usage.record("a", "web", Instant::now() + PROPAGATION_MAX));
        assert!(usage.retain(&|_, _| false).is_empty());

        let offline = ServiceUsage::new(BTreeSet::new(), IpNet::default(), Box::new(|| false));
        assert!(!offline.record("a", "web", now));
        assert_eq!(offline.retain(&|_, _| false).len(), 1);
    }
}

//! Records which Services a node uses, for a node that receives only the endpoints of those.
//!
//! The fabric records each use. The agent starts watching the endpoints, and reports when they have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// How long after its first use a Service's clients wait for its endpoints.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long endpoints that have arrived may take to reach the routes of the fabric and the gateway.
const PROPAGATION_MAX: Duration = Duration::from_secs(1);

/// The namespace and name of a Service.
pub type ServiceKey = (String, String);

/// The Services in use. Only those that have routes are recorded, which bounds its size.
pub struct ServiceUsage {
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
}

impl ServiceUsage {
    /// Starts with Services that were used before a restart. Clients wait for endpoints only while `is_online`.
    #[must_use]
    pub fn new(used: BTreeSet<ServiceKey>, is_online: Box<dyn Fn() -> bool + Send + Sync>) -> Self {
        let now = Instant::now();
        let state =
            State { used: used.into_iter().map(|key| (key, (now, now))).collect(), ..State::default() };
        Self { is_online, state: Mutex::new(state), added: Notify::new() }
    }

    /// Waits until another Service has been used since the last call. Cancel safe.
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

    /// Sets the Services whose endpoints have arrived.
    pub fn set_loaded(&self, loaded: BTreeSet<ServiceKey>) {
        let mut state = self.state.lock();
        state.loaded.retain(|key, _| loaded.contains(key));
        for key in loaded {
            state.loaded.entry(key).or_insert_with(Instant::now);
        }
    }

    /// Records a use, and returns whether the Service's endpoints may be about to arrive.
    pub(crate) fn record(&self, namespace: &str, name: &str, now: Instant) -> bool {
        let key = (namespace.to_owned(), name.to_owned());
        let mut state = self.state.lock();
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
    fn clients_wait_only_while_endpoints_can_arrive() {
        let (usage, now) = (ServiceUsage::new(BTreeSet::new(), Box::new(|| true)), Instant::now());
        assert!(usage.record("a", "web", now));
        assert!(!usage.record("a", "web", now + LOAD_TIMEOUT));
        usage.set_loaded(usage.retain(&|_, _| true));
        assert!(!usage.record("a", "web", Instant::now() + PROPAGATION_MAX));
        assert!(usage.retain(&|_, _| false).is_empty());

        let offline = ServiceUsage::new(BTreeSet::new(), Box::new(|| false));
        assert!(!offline.record("a", "web", now));
        assert_eq!(offline.retain(&|_, _| false).len(), 1);
    }
}

//! Load balancing over a Service port's endpoints, by kube-proxy's rules: use ready endpoints; if there are
//! none, terminating ones that are still serving; with a Local traffic policy, only this node's. An
//! unreachable endpoint is also ejected for a while, since the cluster takes 40 s to notice a dead node.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use coracle_routing::services;
use coracle_routing::services::Protocol;
use coracle_routing::services::activation::Activation;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::AffinityKey;

/// Ejection time after a first failure; short, since a new pod soon starts listening. It doubles with each
/// further failure and is at least four times the failed attempt's duration, up to the maximum.
const EJECTION_MIN: Duration = Duration::from_millis(5);
const EJECTION_MAX: Duration = Duration::from_secs(30);
/// How many endpoints are compared to find the one with the fewest requests in flight.
const COMPARED_MAX: usize = 16;

/// The endpoints of one Service port.
#[derive(Debug, Default)]
pub(crate) struct Endpoints {
    /// Unique within this process once an upstream holds them.
    pub(crate) version: u64,
    pub(crate) usable: Vec<Arc<Endpoint>>,
    /// `sessionAffinity: ClientIP`.
    pub(crate) has_client_affinity: bool,
    /// The namespace has NetworkPolicies. A client then needs a [verdict](super::Verdicts) to share a connection.
    pub(crate) is_isolated: bool,
    /// Set if the Service scales to zero.
    pub(crate) activation: Option<Activation>,
}

/// An address and a port.
#[derive(Debug)]
pub(crate) struct Endpoint {
    /// An IP address, or the name of an ExternalName.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Empty if the endpoint is not a pod.
    node: String,
    /// A hash of host and port, so it is the same on all nodes.
    pub(crate) id: u64,
    /// This gateway's requests to it.
    in_flight: AtomicU32,
    /// Avoids taking the lock while the endpoint is healthy.
    has_failed: AtomicBool,
    /// The end and duration of the last ejection.
    ejection: Mutex<Option<(Instant, Duration)>>,
}

impl Endpoints {
    /// The endpoints of a Service's TCP port `number`, as seen from the node `node_name`.
    pub(crate) fn from_service(
        service: &services::Service,
        number: u16,
        node_name: &str,
        is_isolated: bool,
    ) -> Self {
        let port = service.ports.iter().find(|port| port.port == number && port.protocol == Protocol::Tcp);
        let all = port.iter().flat_map(|port| &port.endpoints);
        let eligible = all.filter(|endpoint| !service.internal_local || endpoint.node == node_name);
        let has_ready = eligible.clone().any(|endpoint| endpoint.ready);
        let usable = eligible.filter(|endpoint| {
            if has_ready { endpoint.ready } else { endpoint.serving && endpoint.terminating }
        });
        let usable = match &*service.external_name {
            "" => usable
                .map(|endpoint| Endpoint::new(endpoint.address.to_string(), endpoint.port, &endpoint.node))
                .collect(),
            name => vec![Endpoint::new(name.to_owned(), number, "")],
        };
        Self { usable, has_client_affinity: service.affinity_timeout_s > 0, is_isolated, ..Self::default() }
    }

    /// The single endpoint of a host that is not a Service. The node's network resolves it.
    pub(crate) fn from_host(host: &str, port: u16, is_isolated: bool) -> Self {
        Self { usable: vec![Endpoint::new(host.to_owned(), port, "")], is_isolated, ..Self::default() }
    }

    /// Whether a request can be served, possibly after a pod has started.
    pub(crate) fn can_serve(&self) -> bool {
        !self.usable.is_empty() || self.activation.is_some()
    }

    /// How many requests each pod handles at a time, if further ones should wait for the pods that are starting.
    pub(crate) fn concurrency(&self) -> Option<u32> {
        self.activation.as_ref()?.concurrency.filter(|_| !self.has_client_affinity)
    }

    pub(super) fn inherit_health(&mut self, previous: &Self) {
        let previous: HashMap<u64, &Arc<Endpoint>> =
            previous.usable.iter().map(|endpoint| (endpoint.id, endpoint)).collect();
        for endpoint in &mut self.usable {
            if let Some(known) = previous.get(&endpoint.id) {
                *endpoint = Arc::clone(known);
            }
        }
    }

    pub(super) fn pick(
        &self,
        affinity: AffinityKey,
        cursor: impl FnOnce() -> usize,
    ) -> Option<&Arc<Endpoint>> {
        let healthy = self.usable.iter().filter(|endpoint| endpoint.ejected_for().is_none());
        if let Some(own) = affinity.session.and_then(|id| healthy.clone().find(|endpoint| endpoint.id == id))
        {
            return Some(own);
        }
        if self.has_client_affinity {
            // Rendezvous hashing: all nodes agree without any state, and few clients move when endpoints change.
            let weight = |endpoint: &&Arc<Endpoint>| {
                let mut hasher = DefaultHasher::new();
                (endpoint.id, affinity.client).hash(&mut hasher);
                hasher.finish()
            };
            return healthy.max_by_key(weight).or(self.usable.first());
        }
        let cursor = cursor();
        let next = self.usable.get(cursor.checked_rem(self.usable.len())?)?;
        if next.ejected_for().is_none() && next.in_flight() == 0 {
            return Some(next);
        }
        let count = healthy.clone().count();
        let candidates =
            healthy.cycle().skip(cursor.checked_rem(count).unwrap_or(0)).take(count.min(COMPARED_MAX));
        candidates.min_by_key(|endpoint| endpoint.in_flight()).or(Some(next))
    }

    /// Picks an endpoint for a retry: never one that refused this request, and preferably on another node,
    /// since a node's endpoints fail together.
    pub(super) fn pick_for_retry(&self, failures: &Failures, cursor: usize) -> Option<&Arc<Endpoint>> {
        let (before, after) = self.usable.split_at(cursor.checked_rem(self.usable.len())?);
        let candidates = after.iter().chain(before).filter(|endpoint| !failures.has_refused(endpoint));
        candidates.min_by_key(|endpoint| {
            let failed = || failures.refused.iter().chain(&failures.broken);
            let on_failed_node =
                !endpoint.node.is_empty() && failed().any(|other| other.node == endpoint.node);
            (endpoint.ejected_for().is_some(), on_failed_node, failed().any(|other| other.id == endpoint.id))
        })
    }
}

/// Counts a request to an endpoint until dropped.
pub(crate) struct InUse {
    endpoint: Arc<Endpoint>,
    released: Option<Arc<Notify>>,
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.endpoint.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.released.iter().for_each(|released| released.notify_one());
    }
}

/// The endpoints on which one request has failed.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// Connecting failed.
    pub(crate) refused: Vec<Arc<Endpoint>>,
    /// The connection closed without a response, which can happen to any idle connection.
    pub(crate) broken: Vec<Arc<Endpoint>>,
}

impl Failures {
    pub(super) fn has_refused(&self, endpoint: &Endpoint) -> bool {
        self.refused.iter().any(|refused| refused.id == endpoint.id)
    }
}

impl Endpoint {
    fn new(host: String, port: u16, node: &str) -> Arc<Self> {
        let digest = ring::digest::digest(&ring::digest::SHA256, format!("{host}:{port}").as_bytes());
        let id = digest.as_ref().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte));
        Arc::new(Self {
            host,
            port,
            node: node.to_owned(),
            id,
            in_flight: AtomicU32::new(0),
            has_failed: AtomicBool::new(false),
            ejection: Mutex::new(None),
        })
    }

    pub(crate) fn in_flight(&self) -> u32 {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Counts a request. `released` is notified when it ends.
    pub(crate) fn begin_request(self: &Arc<Self>, released: Option<Arc<Notify>>) -> InUse {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InUse { endpoint: Arc::clone(self), released }
    }

    /// The remaining ejection time, if the endpoint is ejected.
    pub(crate) fn ejected_for(&self) -> Option<Duration> {
        if !self.has_failed.load(Ordering::Relaxed) {
            return None;
        }
        self.ejection.lock().and_then(|(until, _)| until.checked_duration_since(Instant::now()))
    }

    /// Ejects the endpoint after a connection attempt that failed after `elapsed`.
    pub(crate) fn record_failure(&self, elapsed: Duration) {
        let now = Instant::now();
        let mut ejection = self.ejection.lock();
        let backoff = match *ejection {
            // Requests that fail together count once.
            Some((until, _)) if until > now => return,
            Some((_, backoff)) => backoff * 2,
            None => EJECTION_MIN,
        };
        let backoff = backoff.max(elapsed * 4).min(EJECTION_MAX);
        *ejection = Some((now + backoff, backoff));
        self.has_failed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn record_success(&self) {
        if self.has_failed.swap(false, Ordering::Relaxed) {
            *self.ejection.lock() = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Each endpoint is its address's last byte, its node, and whether it is ready or only serving.
    fn service(endpoints: &[(u8, &str, bool)]) -> services::Service {
        let endpoint = |&(byte, node, ready): &(u8, &str, bool)| services::Endpoint {
            address: [10, 0, 0, byte].into(),
            port: 8080,
            node: node.to_owned(),
            hostname: String::new(),
            ready,
            serving: true,
            terminating: !ready,
        };
        let endpoints = endpoints.iter().map(endpoint).collect();
        let port = services::Port {
            name: String::new(),
            protocol: Protocol::Tcp,
            port: 80,
            node_port: 0,
            endpoints,
        };
        services::Service { ports: vec![port], ..services::Service::default() }
    }

    fn picked(endpoints: &Endpoints, session: Option<u64>) -> Vec<&str> {
        let affinity = AffinityKey { client: [192, 0, 2, 1].into(), session };
        let hosts = (0..6)
            .filter_map(|cursor| endpoints.pick(affinity, || cursor))
            .map(|endpoint| endpoint.host.as_str());
        hosts.collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn readiness_and_traffic_policy_match_kube_proxy() {
        let mixed = service(&[(1, "here", false), (2, "there", true), (3, "there", true)]);
        assert_eq!(
            picked(&Endpoints::from_service(&mixed, 80, "here", false), None),
            ["10.0.0.2", "10.0.0.3"]
        );
        assert_eq!(picked(&Endpoints::from_service(&mixed, 81, "here", false), None), [""; 0]);
        let local = services::Service { internal_local: true, ..mixed.clone() };
        assert_eq!(picked(&Endpoints::from_service(&local, 80, "here", false), None), ["10.0.0.1"]);
        let sticky = services::Service { affinity_timeout_s: 60, ..mixed };
        assert_eq!(picked(&Endpoints::from_service(&sticky, 80, "here", false), None).len(), 1);
    }

    #[test]
    fn retry_prefers_another_node() {
        let nodes = ["dead", "dead", "dead", "dead", "alive"];
        let all: Vec<_> = (1..).zip(nodes).map(|(byte, node)| (byte, node, true)).collect();
        let endpoints = Endpoints::from_service(&service(&all), 80, "", false);
        let at =
            |indexes: &[usize]| indexes.iter().map(|index| Arc::clone(&endpoints.usable[*index])).collect();
        let table: [(&[usize], &[usize], _); 5] = [
            (&[0], &[], Some("10.0.0.5")),
            (&[], &[2], Some("10.0.0.5")),
            (&[0, 1, 4], &[2], Some("10.0.0.4")),
            (&[0, 1, 3, 4], &[2], Some("10.0.0.3")),
            (&[0, 1, 2, 3, 4], &[], None),
        ];
        for (refused, broken, expected) in table {
            let failures = Failures { refused: at(refused), broken: at(broken) };
            for cursor in 0..nodes.len() {
                assert_eq!(
                    endpoints.pick_for_retry(&failures, cursor).map(|endpoint| &*endpoint.host),
                    expected
                );
            }
        }
    }

    #[test]
    fn avoids_failed_endpoint_while_others_are_available() {
        let service = service(&[(1, "", true), (2, "", true)]);
        let before = Endpoints::from_service(&service, 80, "", false);
        let session = Some(before.usable[0].id);
        assert_eq!(picked(&before, session), ["10.0.0.1"]);
        before.usable[0].record_failure(EJECTION_MAX);
        let mut after = Endpoints::from_service(&service, 80, "", false);
        after.inherit_health(&before);
        assert_eq!(picked(&after, session), ["10.0.0.2"]);
        after.usable[1].record_failure(EJECTION_MAX);
        assert_eq!(picked(&after, None), ["10.0.0.1", "10.0.0.2"]);
        after.usable[0].record_success();
        assert_eq!(picked(&after, None), ["10.0.0.1"]);
    }

    #[test]
    fn prefers_the_endpoints_with_the_fewest_requests() {
        let endpoints =
            Endpoints::from_service(&service(&[(1, "", true), (2, "", true), (3, "", true)]), 80, "", false);
        let requests = [0, 0, 1, 2].map(|index| endpoints.usable[index].begin_request(None));
        assert_eq!(picked(&endpoints, None), ["10.0.0.2", "10.0.0.3"]);
        drop(requests);
        assert_eq!(picked(&endpoints, None).len(), 3);
    }
}

//! Endpoint selection for one Service port, by kube-proxy's rules: use ready endpoints; if there are none,
//! terminating ones that are still serving; with a Local traffic policy, only this node's.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use coracle_util::lru::{self, LruCache};
use ipnet::IpNet;
use parking_lot::Mutex;

use crate::load::LoadCounter;

/// Maximum session affinity entries per Service port. The least recently used is evicted.
const AFFINITY_CLIENTS_MAX: usize = 4096;

/// Identifies a Service port across syncs.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct PortId {
    pub(crate) namespace: String,
    pub(crate) service: String,
    pub(crate) port: u16,
}

/// An endpoint with the conditions that selection depends on.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) address: SocketAddr,
    pub(crate) local: bool,
    pub(crate) ready: bool,
    pub(crate) serving: bool,
    pub(crate) terminating: bool,
}

/// Whether endpoints on other nodes are eligible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrafficPolicy {
    Cluster,
    Local,
}

impl TrafficPolicy {
    pub(crate) fn local_if(local: bool) -> Self {
        if local { Self::Local } else { Self::Cluster }
    }
}

/// Where a connection to the Service port comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// To a cluster address.
    Internal,
    /// To a node port.
    External,
}

/// A Service port as the snapshot holds it.
#[derive(Debug, Clone)]
pub(crate) struct PortRoute {
    pub(crate) id: PortId,
    /// Whether this is the DNS port that each node serves itself.
    pub(crate) is_name_server: bool,
    pub(crate) endpoints: Arc<Endpoints>,
    /// `None` unless the Service scales to zero.
    pub(crate) activation: Option<Activation>,
    /// A load balancer's `loadBalancerSourceRanges`. Empty allows all clients.
    pub(crate) source_ranges: Vec<IpNet>,
    /// With `Local`, a node port preserves the client's source address.
    pub(crate) external_policy: TrafficPolicy,
    /// Zero: no session affinity.
    pub(crate) affinity: Duration,
    pub(crate) state: Arc<PortState>,
}

/// The endpoints that may take connections, by [`Origin`].
#[derive(Debug, Default)]
pub(crate) struct Endpoints {
    pub(crate) internal: Vec<SocketAddr>,
    pub(crate) external: Vec<SocketAddr>,
}

/// The settings and load of a scale-to-zero Service.
#[derive(Debug, Clone)]
pub(crate) struct Activation {
    /// How long a connection may wait for an endpoint.
    pub(crate) timeout: Duration,
    pub(crate) load: Arc<LoadCounter>,
}

/// State that outlives a snapshot: the round-robin position and session affinity.
#[derive(Debug)]
pub(crate) struct PortState {
    next_index: AtomicUsize,
    sticky: Mutex<LruCache<IpAddr, AffinityEntry>>,
}

#[derive(Debug, Clone, Copy)]
struct AffinityEntry {
    endpoint: SocketAddr,
    last_seen: Instant,
}

/// The endpoints that may take connections under a policy.
pub(crate) fn usable_endpoints(endpoints: &[Candidate], policy: TrafficPolicy) -> Vec<SocketAddr> {
    let within = |candidate: &&Candidate| policy == TrafficPolicy::Cluster || candidate.local;
    let ready: Vec<SocketAddr> = endpoints
        .iter()
        .filter(within)
        .filter(|endpoint| endpoint.ready)
        .map(|endpoint| endpoint.address)
        .collect();
    if !ready.is_empty() {
        return ready;
    }
    endpoints
        .iter()
        .filter(within)
        .filter(|endpoint| endpoint.serving && endpoint.terminating)
        .map(|endpoint| endpoint.address)
        .collect()
}

impl Endpoints {
    fn for_origin(&self, origin: Origin) -> &[SocketAddr] {
        match origin {
            Origin::Internal => &self.internal,
            Origin::External => &self.external,
        }
    }
}

impl PortRoute {
    pub(crate) fn admits(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        self.source_ranges.is_empty() || self.source_ranges.iter().any(|range| range.contains(&client))
    }

    /// Whether `client` may keep using a previously picked endpoint.
    pub(crate) fn is_endpoint_usable(&self, origin: Origin, client: IpAddr, endpoint: SocketAddr) -> bool {
        self.admits(client) && self.endpoints.for_origin(origin).contains(&endpoint)
    }

    /// The endpoint for a connection of `client`, if there is any and the client is admitted.
    pub(crate) fn pick(&self, origin: Origin, client: IpAddr, now: Instant) -> Option<SocketAddr> {
        let endpoints = self.endpoints.for_origin(origin);
        if endpoints.is_empty() || !self.admits(client) {
            return None;
        }
        if self.affinity.is_zero() {
            return Some(self.state.pick_round_robin(endpoints));
        }
        Some(self.state.pick_sticky(endpoints, client, self.affinity, now))
    }
}

impl Default for PortState {
    /// Starts at a random position, so that not all nodes begin with the same endpoint.
    fn default() -> Self {
        Self {
            next_index: AtomicUsize::new(usize::from(rand::random::<u16>())),
            sticky: Mutex::new(lru::new(AFFINITY_CLIENTS_MAX)),
        }
    }
}

impl PortState {
    fn pick_round_robin(&self, endpoints: &[SocketAddr]) -> SocketAddr {
        endpoints[self.next_index.fetch_add(1, Ordering::Relaxed) % endpoints.len()]
    }

    fn pick_sticky(
        &self,
        endpoints: &[SocketAddr],
        client: IpAddr,
        timeout: Duration,
        now: Instant,
    ) -> SocketAddr {
        let mut sticky = self.sticky.lock();
        let remembered = sticky
            .get(&client)
            .filter(|entry| now.duration_since(entry.last_seen) < timeout)
            .map(|entry| entry.endpoint)
            .filter(|endpoint| endpoints.contains(endpoint));
        let endpoint = remembered.unwrap_or_else(|| self.pick_round_robin(endpoints));
        sticky.insert(client, AffinityEntry { endpoint, last_seen: now });
        endpoint
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(port: u16, flags: &str) -> Candidate {
        Candidate {
            address: SocketAddr::new("10.128.0.9".parse().unwrap(), port),
            local: flags.contains('l'),
            ready: flags.contains('r'),
            serving: flags.contains('s'),
            terminating: flags.contains('t'),
        }
    }

    fn ports(endpoints: &[Candidate], policy: TrafficPolicy) -> Vec<u16> {
        usable_endpoints(endpoints, policy).iter().map(SocketAddr::port).collect()
    }

    #[test]
    fn prefers_ready_over_terminating_endpoints() {
        let all = [endpoint(1, "rs"), endpoint(2, "st"), endpoint(3, ""), endpoint(4, "lrs")];
        assert_eq!(ports(&all, TrafficPolicy::Cluster), [1, 4]);
        assert_eq!(ports(&all, TrafficPolicy::Local), [4]);
        let leaving = [endpoint(1, "st"), endpoint(2, "lst"), endpoint(3, "t")];
        assert_eq!(ports(&leaving, TrafficPolicy::Cluster), [1, 2]);
        assert_eq!(ports(&leaving, TrafficPolicy::Local), [2]);
        assert!(ports(&[endpoint(1, "rs")], TrafficPolicy::Local).is_empty());
    }

    fn route(affinity_s: u64, endpoints: &[u16]) -> PortRoute {
        let endpoints: Vec<SocketAddr> = endpoints.iter().map(|port| endpoint(*port, "r").address).collect();
        PortRoute {
            id: PortId { namespace: "d".into(), service: "s".into(), port: 80 },
            is_name_server: false,
            endpoints: Arc::new(Endpoints { internal: endpoints.clone(), external: endpoints }),
            activation: None,
            source_ranges: Vec::new(),
            external_policy: TrafficPolicy::Cluster,
            affinity: Duration::from_secs(affinity_s),
            state: Arc::default(),
        }
    }

    #[test]
    fn picks_endpoints_round_robin() {
        let route = route(0, &[1, 2, 3]);
        let client = "10.128.0.2".parse().unwrap();
        let mut seen: Vec<u16> =
            (0..3).map(|_| route.pick(Origin::Internal, client, Instant::now()).unwrap().port()).collect();
        seen.sort_unstable();
        assert_eq!(seen, [1, 2, 3]);
    }

    #[test]
    fn affinity_lasts_until_timeout_or_endpoint_removal() {
        let route = route(10, &[1, 2]);
        let client = "10.128.0.2".parse().unwrap();
        let start = Instant::now();
        let first = route.pick(Origin::Internal, client, start).unwrap();
        let soon = start + Duration::from_secs(9);
        assert_eq!(route.pick(Origin::Internal, client, soon), Some(first));
        let late = soon + Duration::from_secs(11);
        assert_ne!(route.pick(Origin::Internal, client, late), Some(first));
        let state = Arc::clone(&route.state);
        let gone = PortRoute { state, ..self::route(10, &[3]) };
        assert_eq!(gone.pick(Origin::Internal, client, late).map(|to| to.port()), Some(3));
    }

    // Threat model: Session affinity and connection tracking
    #[test]
    fn affinity_table_is_bounded() {
        let route = route(3600, &[1]);
        let now = Instant::now();
        for number in 0..AFFINITY_CLIENTS_MAX as u32 + 10 {
            let client = IpAddr::V4(std::net::Ipv4Addr::from(number));
            route.pick(Origin::External, client, now + Duration::from_millis(number.into()));
        }
        assert!(route.state.sticky.lock().len() <= AFFINITY_CLIENTS_MAX);
    }

    #[test]
    fn picks_nothing_without_endpoints() {
        let client = "10.128.0.2".parse().unwrap();
        assert_eq!(route(0, &[]).pick(Origin::Internal, client, Instant::now()), None);
    }
}

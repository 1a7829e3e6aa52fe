//! Tracks a pod's UDP flows, so that replies are allowed regardless of its NetworkPolicies. Only pods
//! selected by a policy have entries.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use coracle_util::lru::{self, LruCache};
use parking_lot::Mutex;

/// Idle timeout of a flow and of its chosen Service endpoint (Linux's `nf_conntrack_udp_timeout_stream`).
pub(crate) const UDP_FLOW_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum flows per pod. At the limit the least recently used is evicted, and its replies then need a policy rule.
const FLOWS_MAX: usize = 4096;

/// The pod's port and the peer's address.
type FlowKey = (u16, SocketAddr);

/// The time of each flow's last datagram.
#[derive(Debug)]
pub(crate) struct ConntrackTable {
    flows: Mutex<LruCache<FlowKey, Instant>>,
}

impl Default for ConntrackTable {
    fn default() -> Self {
        Self { flows: Mutex::new(lru::new(FLOWS_MAX)) }
    }
}

impl ConntrackTable {
    /// Resets the flow's idle timeout. Returns `false` if the flow is unknown or expired.
    pub(crate) fn refresh(&self, key: FlowKey, now: Instant) -> bool {
        let mut flows = self.flows.lock();
        let Some(last_seen) = flows.get_mut(&key).filter(|last_seen| is_alive(last_seen, now)) else {
            return false;
        };
        *last_seen = now;
        true
    }

    /// Adds a flow.
    pub(crate) fn insert(&self, key: FlowKey, now: Instant) {
        self.flows.lock().insert(key, now);
    }
}

fn is_alive(last_seen: &Instant, now: Instant) -> bool {
    now.duration_since(*last_seen) < UDP_FLOW_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Session affinity and connection tracking
    #[test]
    fn entries_expire_when_idle_and_are_bounded() {
        let conntrack = ConntrackTable::default();
        let start = Instant::now();
        let key = |number: u16| (53, SocketAddr::from(([10, 128, 0, 9], number)));
        let soon = start + UDP_FLOW_TIMEOUT / 2;
        conntrack.insert(key(1), start);
        assert!(conntrack.refresh(key(1), soon) && !conntrack.refresh(key(2), soon));
        assert!(conntrack.refresh(key(1), soon + UDP_FLOW_TIMEOUT / 2));
        assert!(!conntrack.refresh(key(1), soon + UDP_FLOW_TIMEOUT * 2));
        let last = FLOWS_MAX as u16 + 2;
        for number in 2..=last {
            conntrack.insert(key(number), soon + Duration::from_micros(number.into()));
        }
        assert_eq!(conntrack.flows.lock().len(), FLOWS_MAX);
        let then = soon + Duration::from_secs(1);
        assert!(conntrack.refresh(key(last), then) && !conntrack.refresh(key(2), then));
    }
}

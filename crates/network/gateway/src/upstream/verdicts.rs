//! Decides whether NetworkPolicies let a client use what was opened or fetched for another client.
//!
//! The node's network evaluates the policies of its own pods on every request. Another node does so only when it accepts
//! a connection, so its verdict is remembered briefly. A client without a verdict needs a new connection.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use coracle_pod_network::IngressVerdict;
use coracle_util::lru::{self, LruCache};
use parking_lot::Mutex;

use super::Endpoint;
use crate::network::Network;

/// How long another node's verdict is used. A change of a policy can take as long to reach a node.
const REMOTE_LIFETIME: Duration = Duration::from_secs(1);
/// Maximum remembered verdicts; the oldest is dropped.
const REMOTE_MAX: usize = 16_384;

/// The recent verdicts of other nodes.
#[derive(Debug)]
pub(crate) struct Verdicts {
    /// When a connection was accepted, by endpoint ID and client.
    accepted_at: Mutex<LruCache<(u64, IpAddr), Instant>>,
}

impl Default for Verdicts {
    fn default() -> Self {
        Self { accepted_at: Mutex::new(lru::new(REMOTE_MAX)) }
    }
}

impl Verdicts {
    /// Whether the policies of `endpoint` are known to allow `client`.
    pub(crate) fn allows(&self, network: &Network, endpoint: &Endpoint, client: IpAddr) -> bool {
        match network.ingress_verdict(client, &endpoint.host, endpoint.port) {
            IngressVerdict::Allowed => true,
            IngressVerdict::Remote => self.was_accepted(endpoint.id, client, Instant::now()),
            IngressVerdict::Unknown => false,
        }
    }

    /// Records that an endpoint has accepted a connection for `client`, which was requested at `started_at`.
    pub(crate) fn record_accepted(&self, endpoint_id: u64, client: IpAddr, started_at: Instant) {
        self.accepted_at.lock().insert((endpoint_id, client), started_at);
    }

    fn was_accepted(&self, endpoint_id: u64, client: IpAddr, now: Instant) -> bool {
        let accepted_at = self.accepted_at.lock().peek(&(endpoint_id, client)).copied();
        accepted_at.is_some_and(|accepted_at| now < accepted_at + REMOTE_LIFETIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_verdict_is_for_one_client_and_endpoint_and_expires() {
        let verdicts = Verdicts::default();
        let client = IpAddr::from([192, 0, 2, 1]);
        let now = Instant::now();
        verdicts.record_accepted(1, client, now);

        assert!(verdicts.was_accepted(1, client, now + REMOTE_LIFETIME / 2));
        assert!(!verdicts.was_accepted(1, client, now + REMOTE_LIFETIME));
        assert!(!verdicts.was_accepted(2, client, now));
        assert!(!verdicts.was_accepted(1, [192, 0, 2, 2].into(), now));
    }
}

//! Who a pod exchanges datagrams with, so that answers pass whatever its NetworkPolicies say. Kept only for
//! pods that a policy concerns: others need no leave.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long a Service's endpoint keeps a conversation that rests, as Linux does.
pub(crate) const UDP_FLOW_TIMEOUT: Duration = Duration::from_secs(120);
/// Conversations of one pod that are remembered. Beyond it the half that rests for longest is forgotten, whose
/// answers then need a rule: one at a time would cost a look at all for every new one.
const FLOWS_MAX: usize = 4096;

/// A port of the pod, and who is at the other end.
type FlowKey = (u16, SocketAddr);

/// When each was last heard.
#[derive(Debug, Default)]
pub(crate) struct ConntrackTable {
    flows: Mutex<HashMap<FlowKey, Instant>>,
}

impl ConntrackTable {
    /// Whether there is one between these ends; it then goes on.
    pub(crate) fn refresh(&self, key: FlowKey, now: Instant) -> bool {
        let mut flows = self.flows.lock();
        let Some(last_seen) = flows.get_mut(&key).filter(|last_seen| is_alive(last_seen, now)) else {
            return false;
        };
        *last_seen = now;
        true
    }

    /// Begins one.
    pub(crate) fn begin(&self, key: FlowKey, now: Instant) {
        let mut flows = self.flows.lock();
        if flows.len() >= FLOWS_MAX && !flows.contains_key(&key) {
            let mut times: Vec<Instant> = flows.values().copied().collect();
            let middle = *times.select_nth_unstable(FLOWS_MAX / 2).1;
            flows.retain(|_, last_seen| *last_seen > middle);
        }
        flows.insert(key, now);
    }
}

fn is_alive(last_seen: &Instant, now: Instant) -> bool {
    now.duration_since(*last_seen) < UDP_FLOW_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn they_last_while_somebody_speaks_and_are_bounded() {
        let (conntrack, start) = (ConntrackTable::default(), Instant::now());
        let key = |number: u16| (53, SocketAddr::from(([10, 128, 0, 9], number)));
        let soon = start + UDP_FLOW_TIMEOUT / 2;
        conntrack.begin(key(1), start);
        assert!(conntrack.refresh(key(1), soon) && !conntrack.refresh(key(2), soon));
        assert!(conntrack.refresh(key(1), soon + UDP_FLOW_TIMEOUT / 2));
        assert!(!conntrack.refresh(key(1), soon + UDP_FLOW_TIMEOUT * 2));
        let last = FLOWS_MAX as u16 + 2;
        for number in 2..=last {
            conntrack.begin(key(number), soon + Duration::from_micros(number.into()));
        }
        assert!((FLOWS_MAX / 3..=FLOWS_MAX).contains(&conntrack.flows.lock().len()));
        let then = soon + Duration::from_secs(1);
        assert!(conntrack.refresh(key(last), then) && !conntrack.refresh(key(2), then));
    }
}

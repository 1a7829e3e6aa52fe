//! Per-zone rate limits for evicting the pods of nodes that are not ready.
//!
//! The first failed node is evicted immediately, further ones at a fixed rate. If most nodes of a zone are
//! not ready, a network fault is more likely: evictions slow down there, and stop in a small zone. If no node
//! is ready in any zone, this process is presumably partitioned: evictions stop and `NoExecute` taints are
//! removed, so that no kubelet finds its pods deleted when it reconnects. Rules and values follow
//! kube-controller-manager's `--node-eviction-rate`, `--secondary-node-eviction-rate`,
//! `--large-cluster-size-threshold` and `--unhealthy-zone-threshold`.
//!
//! Devices form separate zones, so that their failures neither stop nor delay evictions from ordinary nodes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use coracle_objects::autonomy::is_autonomous;
use coracle_objects::device::is_device;
use coracle_objects::object;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;

use super::condition;

/// Delay from a readiness change to the zone review (`--node-monitor-period`). No node is evicted before a
/// review has counted it, so nodes that fail together are evaluated together.
pub const REVIEW_AFTER: SignedDuration = SignedDuration::from_secs(5);
/// The interval between node evictions (0.1 nodes per second).
const INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// The same in a large zone most of whose nodes are not ready (0.01 nodes in a second).
const SLOW_INTERVAL: SignedDuration = SignedDuration::from_secs(100);
/// Zones of more nodes are large.
const SMALL_ZONE_NODES_MAX: usize = 50;
/// The percentage and minimum number of unready nodes at which a zone is disrupted.
const DISRUPTION_PERCENT: usize = 55;
const DISRUPTION_NODES_MIN: usize = 3;
/// Nodes with this label are not counted.
const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";

/// A zone's level of disruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ZoneState {
    /// Nothing is known yet.
    #[default]
    Initial,
    /// Most nodes are ready.
    Normal,
    /// Most are not.
    PartialDisruption,
    /// None is.
    FullDisruption,
}

/// Whether a node that is not ready may get the taint that evicts its pods.
#[derive(Clone, Debug, PartialEq)]
pub enum EvictionPermit {
    /// It may, or it is ready and needs no permit.
    Granted,
    /// It may not, or not yet.
    Withheld {
        /// When to retry; `None` to wait for a review.
        until: Option<Timestamp>,
        /// An event's reason and message, returned only once.
        event: Option<(&'static str, String)>,
    },
}

#[derive(Debug)]
struct Zone {
    state: ZoneState,
    size: usize,
    unready: usize,
    /// The interval between node evictions; `None` while evictions are stopped.
    interval: Option<SignedDuration>,
    next_at: Timestamp,
    evictions: u64,
}

impl Default for Zone {
    fn default() -> Self {
        Zone {
            state: ZoneState::Initial,
            size: 0,
            unready: 0,
            interval: Some(INTERVAL),
            next_at: Timestamp::MIN,
            evictions: 0,
        }
    }
}

impl Zone {
    fn computed_state(&self) -> ZoneState {
        let is_disrupted =
            self.unready >= DISRUPTION_NODES_MIN && self.unready * 100 >= self.size * DISRUPTION_PERCENT;
        match self.size - self.unready {
            0 => ZoneState::FullDisruption,
            _ if is_disrupted => ZoneState::PartialDisruption,
            _ => ZoneState::Normal,
        }
    }

    /// Switches to a state's eviction rate. If the rate changes, a wait in progress restarts.
    fn enter(&mut self, state: ZoneState, now: Timestamp) {
        let interval = match state {
            ZoneState::PartialDisruption if self.size > SMALL_ZONE_NODES_MAX => Some(SLOW_INTERVAL),
            ZoneState::PartialDisruption => None,
            _ => Some(INTERVAL),
        };
        let waits = self.interval.is_none() || self.next_at > now;
        if let Some(interval) = interval.filter(|_| waits && interval != self.interval) {
            self.next_at = now.checked_add(interval).unwrap_or(Timestamp::MAX);
        }
        self.state = state;
        self.interval = interval;
    }
}

/// What is remembered of a node that is not ready.
#[derive(Debug, Default)]
struct Unready {
    is_granted: bool,
    is_reported: bool,
}

/// What a review found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisruptionChange {
    /// Nothing changed, except perhaps the rates of some zones.
    Steady,
    /// No node is ready any more: evictions have stopped everywhere.
    Stopped,
    /// Some nodes are ready again. The grace periods of the others restart now.
    Resumed,
}

/// The node counts of one zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ZoneStatistics<'a> {
    /// The region and zone in kube-controller-manager's format; empty for nodes without these labels.
    /// The zones of devices have the prefix `devices/`.
    pub key: &'a str,
    /// The number of nodes.
    pub size: usize,
    /// The number of nodes that are not ready.
    pub unready: usize,
    /// How many times the eviction of a node's pods was permitted.
    pub evictions: u64,
}

/// The state of all zones. See the module.
#[derive(Debug, Default)]
pub struct Zones {
    zones: BTreeMap<String, Zone>,
    unready: HashMap<String, Unready>,
}

impl Zones {
    /// Counts the nodes of each zone and sets its eviction rate.
    pub fn update_eviction_rates(&mut self, nodes: &[Arc<Node>], now: Timestamp) -> DisruptionChange {
        let was_cut_off = self.is_fully_disrupted(|zone| zone.state != ZoneState::Initial, |zone| zone.state);
        self.count(nodes);
        let is_cut_off = self.is_fully_disrupted(|_| true, Zone::computed_state);
        if is_cut_off {
            for zone in self.zones.values_mut() {
                zone.state = ZoneState::FullDisruption;
                zone.interval = None;
            }
            if was_cut_off {
                return DisruptionChange::Steady;
            }
            self.unready.values_mut().for_each(|node| *node = Unready::default());
            return DisruptionChange::Stopped;
        }
        for zone in self.zones.values_mut() {
            let state = if zone.size == 0 { ZoneState::Initial } else { zone.computed_state() };
            if was_cut_off || state != zone.state {
                zone.enter(state, now);
                self.unready.values_mut().for_each(|node| node.is_reported = false);
            }
        }
        if was_cut_off { DisruptionChange::Resumed } else { DisruptionChange::Steady }
    }

    /// Whether there are zones, and none of them has a ready node.
    fn is_fully_disrupted(&self, counts: impl Fn(&Zone) -> bool, state: impl Fn(&Zone) -> ZoneState) -> bool {
        let mut zones = self.zones.values().filter(|zone| zone.size > 0 && counts(zone)).peekable();
        zones.peek().is_some() && zones.all(|zone| state(zone) == ZoneState::FullDisruption)
    }

    fn count(&mut self, nodes: &[Arc<Node>]) {
        for zone in self.zones.values_mut() {
            zone.size = 0;
            zone.unready = 0;
        }
        let mut before = std::mem::take(&mut self.unready);
        // Autonomous nodes say nothing about their zone's health and are never evicted.
        for node in nodes.iter().filter(|node| !is_autonomous(node)) {
            let zone = self.zones.entry(zone_of(node)).or_default();
            let is_unready = !is_ready(node);
            if object::label(&node.metadata, EXCLUDED).is_none() {
                zone.size += 1;
                zone.unready += usize::from(is_unready);
            }
            if is_unready {
                let name = object::name(&node.metadata);
                self.unready.insert(name.to_owned(), before.remove(name).unwrap_or_default());
            }
        }
    }

    /// The nodes that wait for an eviction permit.
    pub fn nodes_awaiting_permit(&self) -> impl Iterator<Item = &str> {
        self.unready.iter().filter(|(_, node)| !node.is_granted).map(|(name, _)| name.as_str())
    }

    /// Requests a permit to evict a node's pods. It holds until the node is ready again, or no node is.
    pub fn request_permit(&mut self, node: &Node, now: Timestamp) -> EvictionPermit {
        let name = object::name(&node.metadata);
        if is_ready(node) {
            self.unready.remove(name);
            return EvictionPermit::Granted;
        }
        let zones = &mut self.zones;
        let Some((zone, entry)) = zones.get_mut(&zone_of(node)).zip(self.unready.get_mut(name)) else {
            return EvictionPermit::Withheld { until: None, event: None };
        };
        if entry.is_granted {
            return EvictionPermit::Granted;
        }
        match zone.interval {
            Some(interval) if zone.next_at <= now => {
                zone.next_at = now.checked_add(interval).unwrap_or(Timestamp::MAX);
                zone.evictions += 1;
                entry.is_granted = true;
                EvictionPermit::Granted
            }
            interval => {
                let is_reported = std::mem::replace(&mut entry.is_reported, true);
                let event = if is_reported { None } else { withheld_event(name, zone) };
                EvictionPermit::Withheld { until: interval.map(|_| zone.next_at), event }
            }
        }
    }

    /// The node counts of each zone, as of the last review.
    pub fn statistics(&self) -> impl Iterator<Item = ZoneStatistics<'_>> {
        self.zones.iter().map(|(key, zone)| ZoneStatistics {
            key,
            size: zone.size,
            unready: zone.unready,
            evictions: zone.evictions,
        })
    }
}

/// The event that explains why a disrupted zone delays a node's eviction.
fn withheld_event(name: &str, zone: &Zone) -> Option<(&'static str, String)> {
    let (reason, cause) = match (zone.state, zone.interval) {
        (ZoneState::FullDisruption, None) => {
            ("EvictionsStopped", "no nodes in the cluster are ready".to_owned())
        }
        (ZoneState::PartialDisruption, interval) => {
            let cause = format!("{} of {} nodes in its zone are not ready", zone.unready, zone.size);
            (if interval.is_some() { "EvictionsSlowed" } else { "EvictionsStopped" }, cause)
        }
        _ => return None,
    };
    let what = if reason == "EvictionsSlowed" { "is delayed" } else { "is paused" };
    Some((reason, format!("Node {name} is not ready, but pod eviction {what}: {cause}")))
}

fn is_ready(node: &Node) -> bool {
    condition(node, "Ready").is_some_and(|ready| ready.status == "True")
}

/// The region and the zone of a node, as kube-controller-manager joins them; empty if it has neither.
fn zone_of(node: &Node) -> String {
    let label = |old: &str, new: &str| {
        object::label(&node.metadata, old).or_else(|| object::label(&node.metadata, new)).unwrap_or_default()
    };
    let zone = label("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone");
    let region = label("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region");
    let key =
        if zone.is_empty() && region.is_empty() { String::new() } else { format!("{region}:\0:{zone}") };
    if is_device(node) { format!("devices/{key}") } else { key }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{NodeCondition, NodeStatus};

    use super::*;
    use crate::testing::{at, labels, meta};

    fn node(name: &str, zone: &str, ready: bool) -> Arc<Node> {
        let mut node = Node { metadata: meta(name), ..Node::default() };
        node.metadata.labels = Some(labels(&[("topology.kubernetes.io/zone", zone)]));
        let status = if ready { "True" } else { "Unknown" };
        let ready =
            NodeCondition { type_: "Ready".into(), status: status.into(), ..NodeCondition::default() };
        node.status = Some(NodeStatus { conditions: Some(vec![ready]), ..NodeStatus::default() });
        Arc::new(node)
    }

    /// A zone of `size` nodes, the first `unready` of them not ready.
    fn zone(name: &str, size: usize, unready: usize) -> Vec<Arc<Node>> {
        (0..size).map(|number| node(&format!("{name}{number}"), name, number >= unready)).collect()
    }

    /// The times at which the waiting nodes get their permits.
    fn admitted(zones: &mut Zones, nodes: &[Arc<Node>], from: i64, to: i64) -> Vec<i64> {
        let mut times = Vec::new();
        for second in from..to {
            for node in nodes {
                let waits =
                    zones.nodes_awaiting_permit().any(|name| Some(name) == node.metadata.name.as_deref());
                if waits && zones.request_permit(node, at(second)) == EvictionPermit::Granted {
                    times.push(second);
                }
            }
        }
        times
    }

    #[test]
    fn eviction_rate_follows_unready_node_fraction() {
        let rows: [(usize, usize, &[i64]); 7] = [
            (2, 1, &[100]),
            (10, 2, &[100, 110]),
            (5, 2, &[100, 110]),
            (10, 5, &[100, 110, 120, 130, 140]),
            // With at least 55% and three nodes unready, evictions stop in a small zone and slow down in a
            // large one.
            (5, 3, &[]),
            (50, 28, &[]),
            (51, 29, &[100, 200]),
        ];
        for (size, unready, expected) in rows {
            let mut zones = Zones::default();
            let nodes = zone("a", size, unready);
            assert_eq!(zones.update_eviction_rates(&nodes, at(100)), DisruptionChange::Steady);
            assert_eq!(admitted(&mut zones, &nodes, 100, 250), expected, "{unready} of {size}");
        }
    }

    #[test]
    fn evicts_from_failed_zone_while_another_is_healthy() {
        let mut zones = Zones::default();
        let nodes = [zone("a", 3, 3), zone("b", 3, 0)].concat();
        assert_eq!(zones.update_eviction_rates(&nodes, at(100)), DisruptionChange::Steady);
        assert_eq!(admitted(&mut zones, &nodes, 100, 130), [100, 110, 120]);
    }

    #[test]
    fn pauses_evictions_during_partition_and_resets_on_recovery() {
        let mut zones = Zones::default();
        zones.update_eviction_rates(&zone("a", 4, 1), at(0));
        assert_eq!(zones.request_permit(&node("a0", "a", false), at(0)), EvictionPermit::Granted);

        let dead = zone("a", 4, 4);
        assert_eq!(zones.update_eviction_rates(&dead, at(100)), DisruptionChange::Stopped);
        let EvictionPermit::Withheld { until: None, event: Some((reason, message)) } =
            zones.request_permit(&dead[0], at(100))
        else {
            panic!("the earlier admission should be revoked")
        };
        assert_eq!(reason, "EvictionsStopped");
        assert_eq!(
            message,
            "Node a0 is not ready, but pod eviction is paused: no nodes in the cluster are ready"
        );
        assert_eq!(
            zones.request_permit(&dead[0], at(101)),
            EvictionPermit::Withheld { until: None, event: None },
            "reported once"
        );
        assert_eq!(zones.update_eviction_rates(&dead, at(105)), DisruptionChange::Steady);
        assert!(admitted(&mut zones, &dead, 100, 1000).is_empty());

        // The nodes recover one by one.
        assert_eq!(zones.update_eviction_rates(&zone("a", 4, 3), at(1000)), DisruptionChange::Resumed);
        assert!(admitted(&mut zones, &zone("a", 4, 3), 1000, 1100).is_empty());
        assert_eq!(zones.update_eviction_rates(&zone("a", 4, 1), at(1100)), DisruptionChange::Steady);
        assert_eq!(admitted(&mut zones, &zone("a", 4, 1), 1100, 1200), [1110]);
    }

    #[test]
    fn evaluates_node_only_after_zone_review() {
        let mut zones = Zones::default();
        zones.update_eviction_rates(&zone("a", 2, 0), at(0));
        let silent = node("a0", "a", false);
        assert_eq!(
            zones.request_permit(&silent, at(1)),
            EvictionPermit::Withheld { until: None, event: None }
        );
        zones.update_eviction_rates(&zone("a", 2, 1), at(5));
        assert_eq!(zones.request_permit(&silent, at(5)), EvictionPermit::Granted);
    }

    // Threat model: Disruption by devices
    #[test]
    fn failed_devices_do_not_delay_evictions_from_ordinary_nodes() {
        let mut nodes: Vec<_> = (0..8).map(|number| node(&format!("device{number}"), "a", false)).collect();
        for device in &mut nodes {
            let labels = Arc::make_mut(device).metadata.labels.get_or_insert_default();
            labels.insert(coracle_objects::device::LABEL.to_owned(), "true".to_owned());
        }
        nodes.extend(zone("a", 3, 1));

        let mut zones = Zones::default();
        zones.update_eviction_rates(&nodes, at(0));
        assert_eq!(zones.request_permit(&nodes[0], at(0)), EvictionPermit::Granted);
        assert_eq!(zones.request_permit(&node("a0", "a", false), at(0)), EvictionPermit::Granted);
    }

    #[test]
    fn excluded_nodes_are_not_counted() {
        let mut zones = Zones::default();
        let mut nodes = zone("a", 2, 2);
        nodes.extend(zone("b", 1, 0));
        let excluded = Arc::make_mut(nodes.last_mut().unwrap());
        excluded.metadata.labels = Some(labels(&[(EXCLUDED, "")]));
        assert_eq!(zones.update_eviction_rates(&nodes, at(0)), DisruptionChange::Stopped);
    }

    #[test]
    fn statistics_count_unready_nodes_and_evictions() {
        let mut zones = Zones::default();
        let nodes = zone("a", 4, 1);
        zones.update_eviction_rates(&nodes, at(0));
        zones.request_permit(&nodes[0], at(0));
        let expected = ZoneStatistics { key: ":\0:a", size: 4, unready: 1, evictions: 1 };
        assert_eq!(zones.statistics().collect::<Vec<_>>(), [expected]);
    }
}

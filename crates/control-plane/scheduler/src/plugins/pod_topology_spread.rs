//! PodTopologySpread: keeps the counts of matching pods across topology domains within `maxSkew`.
//! `DoNotSchedule` filters out nodes that would exceed it; `ScheduleAnyway` only prefers emptier domains.
//! A pod without constraints gets kube-scheduler's system defaults.

use std::collections::HashSet;
use std::sync::Arc;

use coracle_objects::device;
use coracle_objects::object::{is_empty_selector, selects};
use k8s_openapi::api::core::v1::{Affinity, PodSpec, TopologySpreadConstraint};

use crate::cluster::Cluster;
use crate::framework::{
    ClusterEvent, CycleState, EventMask, ExtensionPoints, Filter, Plugin, PreFilter, PreFiltered, PreScore,
    PreScored, Rejection, SCORE_MAX, Score,
};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::topology::{DomainCounts, EligibleNodes, PodSelector, Query};
use crate::topology_labels::{HOSTNAME, ZONE};

const NAME: &str = "PodTopologySpread";
const SKEW: &str = "node(s) didn't match pod topology spread constraints";
const NO_LABEL: &str = "node(s) didn't match pod topology spread constraints (missing required label)";
const WEIGHT: i64 = 2;
/// The topology key and `maxSkew` of each default constraint.
const DEFAULTS: [(&str, i32); 2] = [(HOSTNAME, 3), (ZONE, 5)];
const SOFT: &str = "ScheduleAnyway";
/// The raw score of a node that lacks a required label.
const UNRANKED: i64 = -1;

/// The plugin.
pub(super) struct PodTopologySpread;

/// A `DoNotSchedule` constraint with its current counts.
struct Spread {
    key: String,
    max_skew: usize,
    /// Matching pods per domain.
    counts: Arc<DomainCounts>,
    /// The minimum count over the eligible domains.
    min_count: usize,
    /// 1 if the pod matches its own selector.
    self_match: usize,
}

/// A `ScheduleAnyway` constraint with its current counts.
struct Preference {
    key: String,
    counts: Arc<DomainCounts>,
    /// The cost of each matching pod in a node's domain. It grows with the number of domains.
    pod_cost: f64,
    /// A constant (`maxSkew - 1`) added to each node's cost, so that differences in pod counts matter less
    /// when `maxSkew` is large.
    base_cost: f64,
}

impl Plugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        NAME
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.pre_filter.push(self);
        points.filter.push(self);
        points.pre_score.push(self);
        points.score.push((self, WEIGHT));
    }

    fn interest(&self) -> EventMask {
        EventMask::NODE_ADDED
            | EventMask::NODE_LABELS
            | EventMask::NODE_TAINTS
            | EventMask::POD_ASSIGNED
            | EventMask::POD_LEFT
    }

    fn hint(&self, pod: &PodInfo, event: &ClusterEvent<'_>) -> bool {
        match event {
            ClusterEvent::PodAssigned(other) | ClusterEvent::PodLeft(other) => {
                constraints(pod).iter().any(|constraint| matches_constraint(constraint, pod, other))
            }
            _ => true,
        }
    }
}

impl PreFilter for PodTopologySpread {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        cluster: &Cluster,
    ) -> Result<PreFiltered, Rejection> {
        let hard = constraints(pod).iter().filter(|constraint| constraint.when_unsatisfiable != SOFT);
        let spreads: Vec<Spread> = hard.map(|constraint| Spread::of(constraint, pod, cluster)).collect();
        if spreads.is_empty() {
            return Ok(PreFiltered::Skip);
        }
        state.write(NAME, spreads);
        Ok(PreFiltered::Any)
    }
}

impl Filter for PodTopologySpread {
    fn filter(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let spreads = state.read::<Vec<Spread>>(NAME).map(Vec::as_slice).unwrap_or_default();
        for spread in spreads {
            let Some(value) = node.label(&spread.key) else {
                return Err(Rejection::unresolvable(NAME, NO_LABEL));
            };
            let here = spread.counts.get(value);
            if (here + spread.self_match).saturating_sub(spread.min_count) > spread.max_skew {
                return Err(Rejection::new(NAME, SKEW));
            }
        }
        Ok(())
    }
}

impl PreScore for PodTopologySpread {
    fn pre_score(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        nodes: &[&NodeInfo],
        cluster: &Cluster,
    ) -> PreScored {
        let explicit = || constraints(pod).iter().filter(|constraint| constraint.when_unsatisfiable == SOFT);
        let defaults = default_constraints(pod, nodes);
        if defaults.is_empty() && explicit().next().is_none() {
            return PreScored::Skip;
        }
        let mut ranked = nodes.to_vec();
        ranked.retain(|node| explicit().all(|constraint| node.label(&constraint.topology_key).is_some()));
        let preferences =
            explicit().chain(&defaults).map(|constraint| Preference::of(constraint, pod, &ranked, cluster));
        state.write(NAME, preferences.collect::<Vec<_>>());
        PreScored::Score
    }
}

impl Score for PodTopologySpread {
    /// The cost of the matching pods in the node's domains, as in kube-scheduler.
    fn score(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo, _cluster: &Cluster) -> i64 {
        let mut cost = 0.0_f64;
        for preference in state.read::<Vec<Preference>>(NAME).into_iter().flatten() {
            match node.label(&preference.key) {
                Some(domain) => {
                    cost += preference.base_cost + preference.pod_cost * preference.counts.get(domain) as f64
                }
                // The defaults spread pods over hosts even without zones.
                None if constraints(pod).is_empty() => {}
                None => return UNRANKED,
            }
        }
        cost.round() as i64
    }

    fn normalize(&self, scores: &mut [i64]) {
        let lowest = scores.iter().copied().filter(|cost| *cost != UNRANKED).min().unwrap_or(0);
        let highest = scores.iter().copied().max().unwrap_or(0).max(1);
        for score in scores {
            *score = if *score == UNRANKED { 0 } else { SCORE_MAX * (highest - (*score - lowest)) / highest };
        }
    }
}

impl Preference {
    fn of(
        constraint: &TopologySpreadConstraint,
        pod: &PodInfo,
        nodes: &[&NodeInfo],
        cluster: &Cluster,
    ) -> Self {
        let domains = match constraint.topology_key.as_str() {
            HOSTNAME => nodes.len(),
            key => nodes.iter().map(|node| node.label(key).unwrap_or_default()).collect::<HashSet<_>>().len(),
        };
        Self {
            key: constraint.topology_key.clone(),
            counts: cluster.count_pods_for_scoring(query(constraint, pod)),
            pod_cost: (domains as f64 + 2.0).ln(),
            base_cost: f64::from(constraint.max_skew) - 1.0,
        }
    }
}

impl Spread {
    fn of(constraint: &TopologySpreadConstraint, pod: &PodInfo, cluster: &Cluster) -> Self {
        let matching = cluster.count_pods(query(constraint, pod));
        let min_domains = constraint.min_domains.and_then(|least| usize::try_from(least).ok()).unwrap_or(1);
        Spread {
            key: constraint.topology_key.clone(),
            max_skew: usize::try_from(constraint.max_skew).unwrap_or(1),
            min_count: matching.min_count(min_domains),
            counts: matching,
            self_match: usize::from(matches_constraint(constraint, pod, pod)),
        }
    }
}

fn constraints(pod: &PodInfo) -> &[TopologySpreadConstraint] {
    pod.spec().and_then(|spec| spec.topology_spread_constraints.as_deref()).unwrap_or_default()
}

/// The default constraints that apply to a pod and can affect the score of one of `nodes`.
fn default_constraints(pod: &PodInfo, nodes: &[&NodeInfo]) -> Vec<TopologySpreadConstraint> {
    let Some(selector) = pod.default_spread.as_deref().filter(|_| constraints(pod).is_empty()) else {
        return Vec::new();
    };
    DEFAULTS
        .into_iter()
        .filter(|(key, _)| nodes.iter().any(|node| node.label(key).is_some()))
        .map(|(key, max_skew)| TopologySpreadConstraint {
            topology_key: key.to_owned(),
            max_skew,
            when_unsatisfiable: SOFT.to_owned(),
            label_selector: Some(selector.clone()),
            ..TopologySpreadConstraint::default()
        })
        .collect()
}

fn query(constraint: &TopologySpreadConstraint, pod: &PodInfo) -> Query {
    // kube-scheduler counts no pods for an empty selector, although it matches all of them.
    let selector = constraint.label_selector.clone().filter(|selector| !is_empty_selector(selector));
    Query {
        selectors: vec![PodSelector::in_namespace(pod.namespace(), selector)],
        topology_key: constraint.topology_key.clone(),
        eligible: Some(eligible(constraint, pod)),
    }
}

/// Whether `other` is one of the pods that a constraint of `pod` spreads.
fn matches_constraint(constraint: &TopologySpreadConstraint, pod: &PodInfo, other: &PodInfo) -> bool {
    let meta = &other.pod.metadata;
    other.namespace() == pod.namespace()
        && meta.deletion_timestamp.is_none()
        && constraint.label_selector.as_ref().is_some_and(|selector| selects(selector, meta.labels.as_ref()))
}

/// The nodes over which the pods are spread.
fn eligible(constraint: &TopologySpreadConstraint, pod: &PodInfo) -> EligibleNodes {
    let binding =
        constraints(pod).iter().filter(|other| other.when_unsatisfiable == constraint.when_unsatisfiable);
    let spec = pod.spec().filter(|_| constraint.node_affinity_policy.as_deref() != Some("Ignore"));
    // Keep only the fields that select nodes, so that otherwise different pods share a cached count.
    let affinity = spec.map(|spec| {
        let node_affinity = spec.affinity.as_ref().and_then(|all| all.node_affinity.clone());
        let affinity = Some(Affinity { node_affinity, ..Affinity::default() });
        Box::new(PodSpec { node_selector: spec.node_selector.clone(), affinity, ..PodSpec::default() })
    });
    let honors_taints = constraint.node_taints_policy.as_deref() == Some("Honor");
    EligibleNodes {
        labels: binding.map(|other| other.topology_key.clone()).collect(),
        affinity,
        tolerations: honors_taints.then(|| pod.tolerations().to_vec()),
        namespace: pod.namespace().to_owned(),
        allows_devices: device::opts_in(Some(pod.tolerations())),
    }
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

    use super::*;
    use crate::framework::Framework;
    use crate::plugins::ALL;
    use crate::testing::schedule;
    use crate::testing::{MakeNodeExt as _, MakePodExt as _};

    /// Nodes in zones, with the given number of `app=web` pods on each.
    fn cluster(nodes: &[(&str, &str, usize)]) -> Cluster {
        let mut cluster = Cluster::default();
        for (name, zone, pods) in nodes {
            let mut node = MakeNode::new(name).label(HOSTNAME, name);
            if !zone.is_empty() {
                node = node.label("zone", zone).label(ZONE, zone);
            }
            for at in 0..*pods {
                node = node.pod(MakePod::new(&format!("{name}-{at}")).label("app", "web"));
            }
            node.add_to(&mut cluster);
        }
        cluster
    }

    // Threat model: Disruption by devices
    #[test]
    fn a_device_is_not_an_empty_domain_for_pods_that_cannot_use_it() {
        let mut cluster = cluster(&[("a", "east", 2)]);
        let edge = MakeNode::new("edge").label("zone", "west").label(device::LABEL, "true");
        edge.taint(device::TAINT, "", "NoSchedule").add_to(&mut cluster);
        let min_count = |pod: MakePod| {
            let pod = pod.info();
            Spread::of(&constraints(&pod)[0], &pod, &cluster).min_count
        };

        let pod = || web("DoNotSchedule", |constraint| constraint.topology_key = "zone".to_owned());
        assert_eq!(min_count(pod()), 2);
        assert_eq!(min_count(pod().tolerate(device::TAINT, "Exists", "", "")), 0);
    }

    fn web(when: &str, change: impl FnOnce(&mut TopologySpreadConstraint)) -> MakePod {
        let labels = [("app".to_owned(), "web".to_owned())].into();
        let mut constraint = TopologySpreadConstraint {
            max_skew: 1,
            topology_key: "zone".into(),
            when_unsatisfiable: when.into(),
            label_selector: Some(LabelSelector { match_labels: Some(labels), match_expressions: None }),
            ..TopologySpreadConstraint::default()
        };
        change(&mut constraint);
        MakePod::new("p")
            .label("app", "web")
            .spec(|spec| spec.topology_spread_constraints = Some(vec![constraint]))
    }

    fn fits(cluster: &Cluster, pod: MakePod) -> Vec<String> {
        let pod = pod.info();
        let mut state = CycleState::default();
        PodTopologySpread.pre_filter(&mut state, &pod, cluster).unwrap();
        let fits = |node: &&NodeInfo| PodTopologySpread.filter(&state, &pod, node).is_ok();
        let mut names: Vec<String> =
            cluster.nodes_from(0).filter(fits).map(|node| node.name().to_string()).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn enforces_max_skew() {
        let uneven = cluster(&[("a1", "a", 2), ("a2", "a", 0), ("b1", "b", 1), ("lost", "", 0)]);
        let is_hard = "DoNotSchedule";
        assert_eq!(fits(&uneven, web(is_hard, |_| {})), ["b1"]);
        assert_eq!(fits(&uneven, web(is_hard, |constraint| constraint.max_skew = 2)), ["a1", "a2", "b1"]);
        // A pod that does not match the selector adds no skew.
        assert_eq!(fits(&uneven, web(is_hard, |_| {}).label("app", "db")), ["a1", "a2", "b1"]);
        assert_eq!(
            fits(&uneven, web(is_hard, |constraint| constraint.min_domains = Some(3))),
            Vec::<String>::new()
        );
        let even = cluster(&[("a1", "a", 1), ("b1", "b", 1)]);
        assert_eq!(fits(&even, web(is_hard, |_| {})), ["a1", "b1"]);
    }

    #[test]
    fn compares_only_eligible_nodes() {
        let uneven = cluster(&[("a1", "a", 1), ("b1", "b", 0)]);
        let bound = |pod: MakePod| pod.node_selector("zone", "a");
        assert_eq!(fits(&uneven, bound(web("DoNotSchedule", |_| {}))), ["a1", "b1"]);
        let all = web("DoNotSchedule", |constraint| constraint.node_affinity_policy = Some("Ignore".into()));
        assert_eq!(fits(&uneven, bound(all)), ["b1"]);
    }

    #[test]
    fn soft_constraint_prefers_emptier_domain() {
        let uneven = cluster(&[("a1", "a", 3), ("a2", "a", 0), ("b1", "b", 1)]);
        let framework = Framework::new(ALL);
        let pod = web("ScheduleAnyway", |_| {}).info();
        for tie in 0..3 {
            let placed = schedule(&framework, &uneven, &pod, &mut 0, tie).ok().unwrap();
            assert_eq!(&*placed.node, "b1");
        }
    }

    #[test]
    fn scores_default_and_explicit_constraints_like_kube_scheduler() {
        let scores = |pod: &PodInfo, nodes: &[(&str, &str, usize)]| {
            let cluster = cluster(nodes);
            let mut state = CycleState::default();
            let nodes: Vec<_> = cluster.nodes_from(0).collect();
            PodTopologySpread.pre_score(&mut state, pod, &nodes, &cluster);
            let mut scores: Vec<_> =
                nodes.iter().map(|node| PodTopologySpread.score(&state, pod, node, &cluster)).collect();
            PodTopologySpread.normalize(&mut scores);
            scores
        };
        let selector = constraints(&web(SOFT, |_| {}).info())[0].label_selector.clone().map(Box::new);
        let [default, explicit] = [MakePod::new("p"), web(SOFT, |_| {})]
            .map(|pod| PodInfo { default_spread: selector.clone(), ..Arc::unwrap_or_clone(pod.info()) });
        assert_eq!(scores(&default, &[("x", "", 1), ("y", "", 0)]), [66, 100]);
        assert_eq!(scores(&default, &[("x", "a", 1), ("y", "a", 0), ("z", "b", 0)]), [66, 88, 100]);
        assert_eq!(scores(&explicit, &[("x", "a", 2), ("y", "b", 1), ("z", "", 0)]), [33, 100, 0]);
    }

    #[test]
    fn matching_pod_changes_trigger_requeue() {
        let pod = web("DoNotSchedule", |_| {}).info();
        let helps = |app: &str| {
            let other = MakePod::new("q").label("app", app).info();
            PodTopologySpread.hint(&pod, &ClusterEvent::PodAssigned(&other))
        };
        assert!(helps("web") && !helps("db"));
    }
}

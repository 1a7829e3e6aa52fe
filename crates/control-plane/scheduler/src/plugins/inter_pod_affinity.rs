//! InterPodAffinity: pod affinity and anti-affinity by topology domain, such as host or zone. The terms of
//! existing pods apply too: their required anti-affinity filters nodes, and their other terms score them.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PodAffinityTerm;

use super::normalize_range;
use crate::cluster::Cluster;
use crate::framework::{
    ClusterEvent, CycleState, EventMask, ExtensionPoints, Filter, Plugin, PreFilter, PreFiltered, PreScore,
    PreScored, Rejection, Score,
};
use crate::node_info::NodeInfo;
use crate::pod_info::{PodInfo, TermEffect};
use crate::topology::{DomainCounts, PodSelector, Query};

const NAME: &str = "InterPodAffinity";
const EXISTING_ANTI_AFFINITY: &str = "node(s) didn't satisfy existing pods anti-affinity rules";
const AFFINITY_MISMATCH: &str = "node(s) didn't match pod affinity rules";
const ANTI_AFFINITY_MISMATCH: &str = "node(s) didn't match pod anti-affinity rules";
const WEIGHT: i64 = 2;

/// The plugin.
pub(super) struct InterPodAffinity;

/// A topology key and the pod counts of its domains.
type TermCounts = (String, Arc<DomainCounts>);

/// The plugin's cycle state.
struct AffinityCounts {
    /// Existing pods whose anti-affinity matches this one.
    existing_anti_affinity: Vec<TermCounts>,
    /// The pods that match its required anti-affinity.
    anti_affinity: Vec<TermCounts>,
    /// For each term of required affinity, the pods that match all terms.
    affinity: Vec<TermCounts>,
    /// Whether the pod matches its own affinity terms, so that it may be the first of its group.
    matches_self: bool,
    /// The pods that attract or repel it, with weights that are negative for anti-affinity.
    preferred: Vec<(TermCounts, i64)>,
}

impl Plugin for InterPodAffinity {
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
        EventMask::NODE_ADDED | EventMask::NODE_LABELS | EventMask::POD_ASSIGNED | EventMask::POD_LEFT
    }

    fn hint(&self, pod: &PodInfo, event: &ClusterEvent<'_>) -> bool {
        // A newly assigned pod can only help a pod with required affinity.
        !matches!(event, ClusterEvent::PodAssigned(_)) || !pod.required_affinity().is_empty()
    }
}

impl PreFilter for InterPodAffinity {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        cluster: &Cluster,
    ) -> Result<PreFiltered, Rejection> {
        let counts = AffinityCounts::of(pod, cluster);
        let matters = !counts.existing_anti_affinity.is_empty()
            || !counts.affinity.is_empty()
            || !counts.anti_affinity.is_empty();
        state.write(NAME, counts);
        Ok(if matters { PreFiltered::Any } else { PreFiltered::Skip })
    }
}

impl Filter for InterPodAffinity {
    fn filter(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(counts) = state.read::<AffinityCounts>(NAME) else { return Ok(()) };
        if counts.affinity.iter().any(|(key, _)| node.label(key).is_none())
            || !counts.satisfies_affinity(node)
        {
            return Err(Rejection::unresolvable(NAME, AFFINITY_MISMATCH));
        }
        if has_any(&counts.anti_affinity, node) {
            return Err(Rejection::new(NAME, ANTI_AFFINITY_MISMATCH));
        }
        if has_any(&counts.existing_anti_affinity, node) {
            return Err(Rejection::new(NAME, EXISTING_ANTI_AFFINITY));
        }
        Ok(())
    }
}

impl PreScore for InterPodAffinity {
    fn pre_score(
        &self,
        state: &mut CycleState,
        _pod: &PodInfo,
        _nodes: &[&NodeInfo],
        _cluster: &Cluster,
    ) -> PreScored {
        let preferences =
            state.read::<AffinityCounts>(NAME).is_some_and(|counts| !counts.preferred.is_empty());
        if preferences { PreScored::Score } else { PreScored::Skip }
    }
}

impl Score for InterPodAffinity {
    fn score(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo, _cluster: &Cluster) -> i64 {
        let Some(counts) = state.read::<AffinityCounts>(NAME) else { return 0 };
        let here = |pods| i64::try_from(count_at(pods, node)).unwrap_or(0);
        counts.preferred.iter().map(|(pods, weight)| here(pods) * weight).sum()
    }

    fn normalize(&self, scores: &mut [i64]) {
        normalize_range(scores);
    }
}

impl AffinityCounts {
    fn of(pod: &PodInfo, cluster: &Cluster) -> Self {
        let locate = |selectors, term: &PodAffinityTerm| {
            let query = Query { selectors, topology_key: term.topology_key.clone(), eligible: None };
            (term.topology_key.clone(), cluster.count_pods(query))
        };
        let of_term = |term| locate(vec![PodSelector::from_term(term, pod)], term);
        let required_selectors: Vec<_> =
            pod.required_affinity().iter().map(|term| PodSelector::from_term(term, pod)).collect();

        let mut preferred: Vec<_> = pod.preferences().map(|(term, weight)| (of_term(term), weight)).collect();
        preferred.retain(|((_, counts), _)| !counts.is_empty());
        let mut existing_anti_affinity = Vec::new();
        for (effect, key, owners) in cluster.matching_terms(pod) {
            match effect {
                TermEffect::Excludes => existing_anti_affinity.push((key, owners)),
                TermEffect::Weighs(weight) => preferred.push(((key, owners), weight)),
            }
        }
        Self {
            existing_anti_affinity,
            anti_affinity: pod.anti_affinity().iter().map(of_term).collect(),
            affinity: pod
                .required_affinity()
                .iter()
                .map(|term| locate(required_selectors.clone(), term))
                .collect(),
            matches_self: required_selectors.iter().all(|selector| cluster.selects(selector, pod)),
            preferred,
        }
    }

    fn satisfies_affinity(&self, node: &NodeInfo) -> bool {
        let first = self.matches_self && self.affinity.iter().all(|(_, counts)| counts.is_empty());
        first || self.affinity.iter().all(|pods| count_at(pods, node) > 0)
    }
}

fn has_any(all: &[TermCounts], node: &NodeInfo) -> bool {
    all.iter().any(|pods| count_at(pods, node) > 0)
}

/// How many of the pods are in the node's domain.
fn count_at((key, counts): &TermCounts, node: &NodeInfo) -> usize {
    node.label(key).map_or(0, |domain| counts.get(domain))
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};
    use k8s_openapi::api::core::v1::{PodAffinity, PodAntiAffinity, PodSpec, WeightedPodAffinityTerm};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

    use super::*;
    use crate::framework::Framework;
    use crate::plugins::ALL;
    use crate::testing::schedule;
    use crate::testing::{MakeNodeExt as _, MakePodExt as _};

    fn term(app: &str, key: &str) -> PodAffinityTerm {
        let labels = [("app".to_owned(), app.to_owned())].into();
        PodAffinityTerm {
            topology_key: key.into(),
            label_selector: Some(LabelSelector { match_labels: Some(labels), match_expressions: None }),
            ..PodAffinityTerm::default()
        }
    }

    fn wants(spec: &mut PodSpec, terms: Vec<PodAffinityTerm>) {
        spec.affinity.get_or_insert_default().pod_affinity = Some(PodAffinity {
            required_during_scheduling_ignored_during_execution: Some(terms),
            ..PodAffinity::default()
        });
    }

    fn avoids(spec: &mut PodSpec, terms: Vec<PodAffinityTerm>) {
        spec.affinity.get_or_insert_default().pod_anti_affinity = Some(PodAntiAffinity {
            required_during_scheduling_ignored_during_execution: Some(terms),
            ..PodAntiAffinity::default()
        });
    }

    fn app(name: &str) -> MakePod {
        MakePod::new(name).label("app", name)
    }

    /// Nodes a1 and a2 in zone a, b1 in zone b, with pods on them.
    fn cluster(pods: Vec<(&str, MakePod)>) -> Cluster {
        let mut cluster = Cluster::default();
        for (name, zone) in [("a1", "a"), ("a2", "a"), ("b1", "b")] {
            let mut node = MakeNode::new(name).label("zone", zone).label("host", name);
            for (_, pod) in pods.iter().filter(|(at, _)| *at == name) {
                node = node.pod(pod.clone());
            }
            node.add_to(&mut cluster);
        }
        cluster
    }

    /// The feasible nodes for a pod, or the rejection reasons.
    fn fits(cluster: &Cluster, pod: MakePod) -> Vec<String> {
        let pod = pod.info();
        let mut state = CycleState::default();
        InterPodAffinity.pre_filter(&mut state, &pod, cluster).unwrap();
        let fits = |node: &&NodeInfo| InterPodAffinity.filter(&state, &pod, node).is_ok();
        let mut names: Vec<String> =
            cluster.nodes_from(0).filter(fits).map(|node| node.name().to_string()).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn affinity_colocates_pods() {
        let cluster = cluster(vec![("a1", app("db"))]);
        let near = |app: &str, key: &str| MakePod::new("p").spec(|spec| wants(spec, vec![term(app, key)]));
        assert_eq!(fits(&cluster, near("db", "zone")), ["a1", "a2"]);
        assert_eq!(fits(&cluster, near("db", "host")), ["a1"]);
        assert!(fits(&cluster, near("db", "rack")).is_empty(), "no node has a rack");
        assert!(fits(&cluster, near("web", "zone")).is_empty());
        // The first pod of a group with self-affinity may go anywhere.
        assert_eq!(fits(&cluster, near("web", "zone").label("app", "web")).len(), 3);
        let both = vec![term("db", "zone"), term("web", "zone")];
        assert!(fits(&cluster, MakePod::new("p").spec(|spec| wants(spec, both))).is_empty());
    }

    #[test]
    fn anti_affinity_is_symmetric() {
        let loner = |name: &str| app(name).spec(|spec| avoids(spec, vec![term("web", "zone")]));
        let here = cluster(vec![("a1", app("web"))]);
        assert_eq!(fits(&here, loner("other")), ["b1"]);
        let there = cluster(vec![("a1", loner("other"))]);
        assert_eq!(fits(&there, app("web")), ["b1"], "the existing pod's anti-affinity rejects it");
        assert_eq!(fits(&there, app("db")).len(), 3);
    }

    #[test]
    fn terms_default_to_pod_namespace() {
        let mut cluster = cluster(vec![("a1", app("web").namespace("prod"))]);
        let away = |change: fn(&mut PodAffinityTerm)| {
            let mut term = term("web", "host");
            change(&mut term);
            MakePod::new("p").spec(|spec| avoids(spec, vec![term]))
        };
        let selector = |term: &mut PodAffinityTerm| {
            let labels = [("tier".to_owned(), "1".to_owned())].into();
            term.namespace_selector =
                Some(LabelSelector { match_labels: Some(labels), match_expressions: None });
        };
        assert_eq!(fits(&cluster, away(|_| {})).len(), 3);
        assert_eq!(fits(&cluster, away(|term| term.namespaces = Some(vec!["prod".into()]))).len(), 2);
        assert_eq!(
            fits(&cluster, away(|term| term.namespace_selector = Some(LabelSelector::default()))).len(),
            2
        );
        assert_eq!(fits(&cluster, away(selector)).len(), 3);
        cluster.set_namespace("prod", Some([("tier".to_owned(), "1".to_owned())].into()));
        assert_eq!(fits(&cluster, away(selector)).len(), 2);
    }

    #[test]
    fn preferences_decide_among_nodes_that_fit() {
        let framework = Framework::new(ALL);
        let cluster = cluster(vec![("a1", app("db")), ("b1", app("noise"))]);
        let weighted =
            |app: &str, weight| WeightedPodAffinityTerm { pod_affinity_term: term(app, "host"), weight };
        let pod = MakePod::new("p").spec(|spec| {
            let affinity = spec.affinity.get_or_insert_default();
            affinity
                .pod_affinity
                .get_or_insert_default()
                .preferred_during_scheduling_ignored_during_execution = Some(vec![weighted("db", 100)]);
            affinity
                .pod_anti_affinity
                .get_or_insert_default()
                .preferred_during_scheduling_ignored_during_execution = Some(vec![weighted("noise", 100)]);
        });
        for tie in 0..3 {
            let placed = schedule(&framework, &cluster, &pod.clone().info(), &mut 0, tie).ok().unwrap();
            assert_eq!(&*placed.node, "a1");
        }
    }
}

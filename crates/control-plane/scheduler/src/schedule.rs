//! One scheduling cycle: finds a node for a pod, or the reasons why none fits. In a large cluster, filtering
//! stops once enough feasible nodes are found.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::cluster::Cluster;
use super::framework::{CycleState, Framework, PreFiltered, PreScored, Rejection, SCORE_MAX};
use super::node_info::NodeInfo;
use super::pod_info::PodInfo;

/// Filtering continues until at least this many feasible nodes are found.
const FEASIBLE_NODES_MIN: usize = 100;
/// The minimum percentage of a large cluster to score for a pod with preferences.
const FEASIBLE_PERCENT_MIN: usize = 5;
/// The percentage starts at 50 and drops by one per this many nodes.
const NODES_PER_PERCENT: usize = 125;

/// What kube-scheduler appends after a `PreFilter` rejection, when its `PostFilter` plugins find no cycle
/// state.
const NOT_PREPARED: &str = "not found";

/// The result of a successful cycle.
pub struct Placement {
    /// The node.
    pub node: Arc<str>,
    /// The plugins' cycle state.
    pub state: CycleState,
}

/// Why a pod is unschedulable. `Display` is the message in events and conditions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The cluster has no node.
    NoNodes,
    /// No node can run it.
    Unfit(FitError),
}

/// No node can run a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FitError {
    /// How many nodes there are.
    pub nodes: usize,
    /// The `PreFilter` rejection, if any.
    pub pre_filter: Option<Rejection>,
    /// The rejection of each node.
    pub rejections: Vec<(Arc<str>, Rejection)>,
    /// The `PostFilter` message.
    pub post_filter: String,
}

/// An extension point that has just completed during a cycle.
#[derive(Debug, Clone, Copy)]
pub enum Completed<'a> {
    /// `PreFilter`, with its rejection, if any.
    PreFilter(Option<&'a Rejection>),
    /// `Filter`, for all evaluated nodes.
    Filter,
    /// `PreScore`. Scoring is skipped if only one node is feasible.
    PreScore,
    /// `Score`, for all feasible nodes.
    Score,
}

/// Finds a node for `pod`. `next_start` is where the last cycle's search stopped, so that all nodes of a
/// large cluster get evaluated; `tie` is a random tie-breaker.
/// `observe` is called after each extension point, so that the caller can time them.
pub fn schedule_observed(
    framework: &Framework,
    cluster: &Cluster,
    pod: &PodInfo,
    next_start: &mut usize,
    tie: u64,
    observe: &mut dyn FnMut(Completed<'_>),
) -> Result<Placement, Failure> {
    if cluster.is_empty() {
        return Err(Failure::NoNodes);
    }

    let mut cycle = Cycle { framework, cluster, pod, state: CycleState::default(), skipped: 0 };
    let pre_filtered = cycle.pre_filter();
    observe(Completed::PreFilter(pre_filtered.as_ref().err()));

    let found = match pre_filtered {
        Ok(only) => cycle.filter(only.as_deref(), next_start),
        Err(rejection) => return Err(cycle.failure(Some(rejection), Vec::new())),
    };
    observe(Completed::Filter);

    let node = match found.feasible.as_slice() {
        [] => return Err(cycle.failure(None, found.rejections)),
        [only] => Arc::clone(only.name()),
        several => {
            let skipped = cycle.pre_score(several);
            observe(Completed::PreScore);
            let node = cycle.select_node(several, &skipped, tie);
            observe(Completed::Score);
            node
        }
    };
    Ok(Placement { node, state: cycle.state })
}

/// Whether a node can run a pod.
pub(super) fn fits(framework: &Framework, cluster: &Cluster, pod: &PodInfo, node: &str) -> bool {
    let mut cycle = Cycle { framework, cluster, pod, state: CycleState::default(), skipped: 0 };
    let Ok(only) = cycle.pre_filter() else { return false };
    let is_named = only.is_none_or(|names| names.iter().any(|name| &**name == node));
    is_named && !cycle.filter_named(&[node.into()]).feasible.is_empty()
}

struct Cycle<'a> {
    framework: &'a Framework,
    cluster: &'a Cluster,
    pod: &'a PodInfo,
    state: CycleState,
    /// A bit for each filter plugin to skip.
    skipped: u64,
}

#[derive(Default)]
struct FeasibleNodes<'a> {
    feasible: Vec<&'a NodeInfo>,
    rejections: Vec<(Arc<str>, Rejection)>,
}

impl<'a> Cycle<'a> {
    /// Runs the `PreFilter` plugins. Returns the candidate nodes if one restricts them.
    fn pre_filter(&mut self) -> Result<Option<Vec<Arc<str>>>, Rejection> {
        let mut only: Option<Vec<Arc<str>>> = None;
        for plugin in &self.framework.points.pre_filter {
            match plugin.pre_filter(&mut self.state, self.pod, self.cluster)? {
                PreFiltered::Any => {}
                PreFiltered::Skip => self.skip(plugin.name()),
                PreFiltered::Only(names) => {
                    only = Some(match only {
                        None => names,
                        Some(known) => known.into_iter().filter(|name| names.contains(name)).collect(),
                    });
                }
            }
        }
        Ok(only)
    }

    fn skip(&mut self, name: &str) {
        let filters = &self.framework.points.filter;
        if let Some(at) = filters.iter().position(|filter| filter.name() == name) {
            self.skipped |= 1_u64.checked_shl(u32::try_from(at).unwrap_or(u32::MAX)).unwrap_or(0);
        }
    }

    fn filter(&self, only: Option<&[Arc<str>]>, next_start: &mut usize) -> FeasibleNodes<'a> {
        // Try the nominated node first.
        if let Some(node) = self.cluster.nominated_node(&self.pod.uid)
            && only.is_none_or(|names| names.contains(node))
        {
            let found = self.filter_named(std::slice::from_ref(node));
            if !found.feasible.is_empty() {
                return found;
            }
        }

        match only {
            Some(names) => self.filter_named(names),
            None => self.filter_all(next_start),
        }
    }

    fn filter_named(&self, names: &[Arc<str>]) -> FeasibleNodes<'a> {
        let mut found = FeasibleNodes::default();
        for node in names.iter().filter_map(|name| self.cluster.node(name)) {
            self.evaluate(node, &mut found);
        }
        found
    }

    fn filter_all(&self, next_start: &mut usize) -> FeasibleNodes<'a> {
        // Without preferences, the score is mostly free capacity, for which 100 nodes are enough.
        let mut has_preferences = self.pod.has_preferences();
        let mut found = FeasibleNodes::default();
        let mut evaluated = 0;
        for node in self.cluster.nodes_from(*next_start) {
            self.evaluate(node, &mut found);
            evaluated += 1;
            has_preferences |= node.taints().iter().any(|taint| taint.effect == "PreferNoSchedule");
            let enough =
                if has_preferences { feasible_nodes_to_find(self.cluster.len()) } else { FEASIBLE_NODES_MIN };
            if found.feasible.len() >= enough {
                break;
            }
        }

        *next_start = next_start.wrapping_add(evaluated);
        found
    }

    fn evaluate(&self, node: &'a NodeInfo, found: &mut FeasibleNodes<'a>) {
        // Nominated pods may never arrive, so the pod must fit both with and without them.
        let verdict = match self.cluster.with_nominated(node, self.pod) {
            Some(with_nominated) => self.run_filters(&with_nominated).and_then(|()| self.run_filters(node)),
            None => self.run_filters(node),
        };

        match verdict {
            Ok(()) => found.feasible.push(node),
            Err(rejection) => found.rejections.push((Arc::clone(node.name()), rejection)),
        }
    }

    fn run_filters(&self, node: &NodeInfo) -> Result<(), Rejection> {
        let filters = self.framework.points.filter.iter().enumerate();
        filters
            .filter(|(at, _)| *at >= 64 || self.skipped & (1_u64 << *at) == 0)
            .try_for_each(|(_, plugin)| plugin.filter(&self.state, self.pod, node))
    }

    /// The node with the best score; among equals one with the fewest pods.
    fn select_node(&self, nodes: &[&'a NodeInfo], skipped: &[&'static str], tie: u64) -> Arc<str> {
        let mut totals = vec![0_i64; nodes.len()];
        for (plugin, weight) in &self.framework.points.score {
            if skipped.contains(&plugin.name()) {
                continue;
            }
            let score = |node: &&NodeInfo| plugin.score(&self.state, self.pod, node, self.cluster);
            let mut scores: Vec<i64> = nodes.iter().map(score).collect();
            plugin.normalize(&mut scores);
            for (total, score) in totals.iter_mut().zip(scores) {
                *total += weight * score.clamp(0, SCORE_MAX);
            }
        }

        let merit = |at: usize| (totals[at], std::cmp::Reverse(nodes[at].pod_count()));
        let most = (0..nodes.len()).map(merit).max();
        let equals: Vec<usize> = (0..nodes.len()).filter(|at| Some(merit(*at)) == most).collect();
        let chosen = usize::try_from(tie).unwrap_or(usize::MAX) % equals.len().max(1);
        Arc::clone(nodes[equals.get(chosen).copied().unwrap_or(0)].name())
    }

    fn pre_score(&mut self, nodes: &[&NodeInfo]) -> Vec<&'static str> {
        let mut skipped = Vec::new();
        for plugin in &self.framework.points.pre_score {
            if plugin.pre_score(&mut self.state, self.pod, nodes, self.cluster) == PreScored::Skip {
                skipped.push(plugin.name());
            }
        }
        skipped
    }

    fn failure(&self, pre_filter: Option<Rejection>, mut rejections: Vec<(Arc<str>, Rejection)>) -> Failure {
        if pre_filter.is_none() && rejections.len() < self.cluster.len() {
            self.reject_unnamed(&mut rejections);
        }
        let messages = self.framework.points.post_filter.iter();
        let messages = messages.map(|plugin| plugin.post_filter(self.pod, self.cluster, &rejections));
        let post_filter = if pre_filter.is_some() {
            NOT_PREPARED.to_owned()
        } else {
            messages.filter(|text| !text.is_empty()).collect::<Vec<_>>().join(", ")
        };
        Failure::Unfit(FitError { nodes: self.cluster.len(), pre_filter, rejections, post_filter })
    }

    /// Adds rejections for the nodes that `PreFilter` excluded.
    fn reject_unnamed(&self, rejections: &mut Vec<(Arc<str>, Rejection)>) {
        let evaluated: std::collections::HashSet<Arc<str>> =
            rejections.iter().map(|(name, _)| Arc::clone(name)).collect();
        for node in self.cluster.nodes_from(0).filter(|node| !evaluated.contains(node.name())) {
            let reason = "node(s) didn't satisfy plugin(s) [NodeAffinity]";
            let rejection = Rejection::unresolvable("NodeAffinity", reason);
            rejections.push((Arc::clone(node.name()), rejection));
        }
    }
}

impl Failure {
    /// The plugins that rejected the pod.
    pub fn rejected_by(&self) -> Vec<&'static str> {
        let Self::Unfit(unfit) = self else { return Vec::new() };
        let per_node = unfit.rejections.iter().map(|(_, rejection)| rejection.plugin);
        let mut names: Vec<_> =
            unfit.pre_filter.iter().map(|rejection| rejection.plugin).chain(per_node).collect();
        names.sort_unstable();
        names.dedup();
        names
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoNodes => f.write_str("no nodes available to schedule pods"),
            Self::Unfit(unfit) => unfit.fmt(f),
        }
    }
}

impl fmt::Display for FitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0/{} nodes are available:", self.nodes)?;
        match &self.pre_filter {
            Some(rejection) => write!(f, " {}.", rejection.reasons.join(", "))?,
            None => {
                let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
                for reason in self.rejections.iter().flat_map(|(_, rejection)| &rejection.reasons) {
                    *reasons.entry(reason).or_default() += 1;
                }
                if !reasons.is_empty() {
                    write!(f, " {}.", format_reason_counts(&reasons))?;
                }
            }
        }
        if !self.post_filter.is_empty() {
            write!(f, " {}", self.post_filter)?;
        }
        Ok(())
    }
}

/// `1 Insufficient cpu, 2 Too many pods`, sorted as text.
pub(super) fn format_reason_counts(reasons: &BTreeMap<&str, usize>) -> String {
    let mut lines: Vec<String> = reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    lines.sort_unstable();
    lines.join(", ")
}

/// The number of feasible nodes to find before scoring.
fn feasible_nodes_to_find(all: usize) -> usize {
    if all < FEASIBLE_NODES_MIN {
        return all;
    }
    let percent = 50_usize.saturating_sub(all / NODES_PER_PERCENT).max(FEASIBLE_PERCENT_MIN);
    (all.saturating_mul(percent) / 100).max(FEASIBLE_NODES_MIN)
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};

    use super::*;
    use crate::plugins::ALL;
    use crate::testing::schedule;
    use crate::testing::{MakeNodeExt as _, MakePodExt as _};

    fn cluster(nodes: &[MakeNode]) -> Cluster {
        let mut cluster = Cluster::default();
        for node in nodes {
            node.clone().add_to(&mut cluster);
        }
        cluster
    }

    fn run(nodes: &[MakeNode], pod: MakePod) -> Result<String, String> {
        let framework = Framework::new(ALL);
        schedule(&framework, &cluster(nodes), &pod.info(), &mut 0, 0)
            .map(|placement| placement.node.to_string())
            .map_err(|failure| failure.to_string())
    }

    fn small(name: &str) -> MakeNode {
        MakeNode::new(name).capacity(&[("cpu", "1"), ("memory", "1Gi"), ("pods", "10")])
    }

    #[test]
    fn the_emptier_node_wins() {
        let busy = small("a").pod(MakePod::new("x").req(&[("cpu", "500m")]));
        assert_eq!(run(&[busy, small("b")], MakePod::new("p")), Ok("b".to_owned()));
    }

    #[test]
    fn preferred_node_wins_over_emptier_node() {
        let busy = small("a").label("disk", "ssd").pod(MakePod::new("x").req(&[("cpu", "500m")]));
        let pod = MakePod::new("p").prefer(1, "disk", "ssd");
        assert_eq!(run(&[busy, small("b")], pod), Ok("a".to_owned()));
    }

    #[test]
    fn failure_summary_matches_upstream() {
        let nodes = [small("a"), small("b").taint("role", "db", "NoSchedule")];
        let reported = run(&nodes, MakePod::new("p").req(&[("cpu", "2")])).unwrap_err();
        assert_eq!(
            reported,
            "0/2 nodes are available: 1 Insufficient cpu, 1 node(s) had untolerated taint(s). \
             no new claims to deallocate, preemption: 0/2 nodes are available: 2 Preemption is not helpful for scheduling."
        );
        assert_eq!(run(&[], MakePod::new("p")).unwrap_err(), "no nodes available to schedule pods");
    }

    #[test]
    fn reports_preemption_separately() {
        let full = small("a").pod(MakePod::new("x").req(&[("cpu", "1")]));
        let pod = MakePod::new("p").req(&[("cpu", "1")]);
        let reported = |pod: MakePod| run(std::slice::from_ref(&full), pod).unwrap_err();
        let text = "0/1 nodes are available: 1 Insufficient cpu. no new claims to deallocate, preemption: ";
        let victims = "0/1 nodes are available: 1 No preemption victims found for incoming pod.";
        assert_eq!(reported(pod.clone()), format!("{text}{victims}"));
        assert_eq!(
            reported(pod.clone().priority(1)),
            format!("{text}{victims}"),
            "as far as this module knows"
        );
        let never = reported(pod.preemption_policy("Never"));
        assert_eq!(never, format!("{text}not eligible due to preemptionPolicy=Never."));
    }

    #[test]
    fn daemon_pod_considers_only_its_target_node() {
        let nodes = [small("a"), small("b"), small("c").cordon()];
        assert_eq!(run(&nodes, MakePod::new("p").on_named_nodes(&["b"])), Ok("b".to_owned()));
        let reported = run(&nodes, MakePod::new("p").on_named_nodes(&["c"])).unwrap_err();
        assert!(
            reported.starts_with(
                "0/3 nodes are available: 1 node(s) were unschedulable, \
                 2 node(s) didn't satisfy plugin(s) [NodeAffinity]."
            ),
            "{reported}"
        );
    }

    #[test]
    fn rejecting_plugins_are_named_once() {
        let framework = Framework::new(ALL);
        let nodes = [small("a"), small("b"), small("c").cordon()];
        let pod = MakePod::new("p").req(&[("cpu", "2")]).info();
        let failure = schedule(&framework, &cluster(&nodes), &pod, &mut 0, 0).err().unwrap();
        assert_eq!(failure.rejected_by(), ["NodeResourcesFit", "NodeUnschedulable"]);
    }

    #[test]
    fn samples_large_clusters_round_robin() {
        assert_eq!(feasible_nodes_to_find(50), 50);
        assert_eq!(feasible_nodes_to_find(1000), 420);
        assert_eq!(feasible_nodes_to_find(100_000), 5000);
        let nodes: Vec<MakeNode> = (0..300).map(|at| small(&format!("n{at}"))).collect();
        let framework = Framework::new(ALL);
        let cluster = cluster(&nodes);
        let mut next_start = 0;
        let pod = MakePod::new("p").info();
        assert!(schedule(&framework, &cluster, &pod, &mut next_start, 0).is_ok());
        assert_eq!(next_start, 100);
    }

    #[test]
    fn breaks_ties_by_pod_count_and_tie_breaker() {
        let framework = Framework::new(ALL);
        let two = cluster(&[small("a"), small("b")]);
        let pod = MakePod::new("p").info();
        let chosen = |tie| schedule(&framework, &two, &pod, &mut 0, tie).ok().unwrap().node;
        assert_ne!(chosen(0), chosen(1));
        let huge = |name| MakeNode::new(name).capacity(&[("cpu", "64"), ("memory", "1Ti"), ("pods", "9")]);
        let light = MakePod::new("x");
        for tie in 0..2 {
            let uneven = cluster(&[huge("a").pod(light.clone()), huge("b")]);
            let placement = schedule(&framework, &uneven, &pod, &mut 0, tie).ok().unwrap();
            assert_eq!(&*placement.node, "b");
        }
    }
}

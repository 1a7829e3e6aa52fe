//! NodeResourcesBalancedAllocation: prefers nodes on which similar shares of CPU and memory are requested.

use coracle_api::Version;

use crate::cluster::Cluster;
use crate::framework::{CycleState, ExtensionPoints, Plugin, PreScore, PreScored, SCORE_MAX, Score};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

const WEIGHT: i64 = 1;
/// The first release that scores how much a pod improves the balance, rather than the resulting balance.
const SCORES_IMPROVEMENT_SINCE: Version = Version::v1(36);

/// The plugin.
pub(super) struct BalancedAllocation;

impl Plugin for BalancedAllocation {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.pre_score.push(self);
        points.score.push((self, WEIGHT));
    }
}

impl PreScore for BalancedAllocation {
    fn pre_score(
        &self,
        _state: &mut CycleState,
        pod: &PodInfo,
        _nodes: &[&NodeInfo],
        _cluster: &Cluster,
    ) -> PreScored {
        // Pods that change no balance would all go to the same node.
        if pod.requests.milli_cpu == 0 && pod.requests.memory == 0 {
            PreScored::Skip
        } else {
            PreScored::Score
        }
    }
}

impl Score for BalancedAllocation {
    fn score(&self, _state: &CycleState, pod: &PodInfo, node: &NodeInfo, cluster: &Cluster) -> i64 {
        let after = balance(node, pod.requests.milli_cpu, pod.requests.memory);
        if cluster.version() < SCORES_IMPROVEMENT_SINCE {
            return after;
        }
        let half = SCORE_MAX / 2;
        half + (half + after - balance(node, 0, 0)) / 2
    }
}

/// The balance with these additional requests: [`SCORE_MAX`] for equal shares, and half of it at worst.
fn balance(node: &NodeInfo, milli_cpu: i64, memory: i64) -> i64 {
    let allocatable = node.allocatable();
    if allocatable.milli_cpu <= 0 || allocatable.memory <= 0 {
        return SCORE_MAX;
    }
    let share = |requested: i64, total: i64| (requested as f64 / total as f64).min(1.0);
    let cpu = share(node.requested().milli_cpu.saturating_add(milli_cpu), allocatable.milli_cpu);
    let memory = share(node.requested().memory.saturating_add(memory), allocatable.memory);
    ((1.0 - (cpu - memory).abs() / 2.0) * SCORE_MAX as f64) as i64
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};

    use super::*;
    use crate::testing::{MakeNodeExt as _, MakePodExt as _};

    #[test]
    fn scores_the_balance_or_its_improvement() {
        let node = MakeNode::new("a").capacity(&[("cpu", "4"), ("memory", "4Gi"), ("pods", "3")]);
        let node = node.pod(MakePod::new("old").req(&[("cpu", "2")])).info();
        for (minor, requests, expected) in [
            (34, ("memory", "2Gi"), 100),
            (34, ("cpu", "2"), 50),
            (36, ("memory", "2Gi"), 87),
            (36, ("cpu", "2"), 62),
        ] {
            let pod = MakePod::new("new").req(&[requests]).info();
            let cluster = Cluster::new(Version::v1(minor));
            assert_eq!(BalancedAllocation.score(&CycleState::default(), &pod, &node, &cluster), expected);
        }
    }
}

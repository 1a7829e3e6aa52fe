//! Preemption: makes room for an unschedulable pod by evicting lower-priority ones.
//!
//! On each candidate node, the removal of all lower-priority pods is simulated. If the pod then fits, as many
//! as possible are reprieved: first those whose eviction would violate a disruption budget, then by priority.
//! The rest are the node's victims, and the node with the lowest cost wins. The nomination reserves the space
//! against pods of equal or lower priority while the victims terminate.

use std::cmp::Reverse;
use std::sync::Arc;

use coracle_objects::object;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use super::cluster::Cluster;
use super::framework::Framework;
use super::pod_info::PodInfo;
use super::schedule::{FitError, fits};

/// Maximum candidate nodes to evaluate (kube-scheduler's figure).
const CANDIDATES_MAX: usize = 100;

/// A nominated node and its victims.
#[derive(Debug, Clone)]
pub struct Nomination {
    /// The node.
    pub node: Arc<str>,
    /// Pods to delete; empty if those already terminating free enough.
    pub victims: Vec<Arc<PodInfo>>,
}

/// Finds a node where preemption makes the pod fit. `cluster` is restored before returning.
pub fn find(
    framework: &Framework,
    cluster: &mut Cluster,
    pod: &Arc<PodInfo>,
    unfit: &FitError,
    budgets: &[Arc<PodDisruptionBudget>],
) -> Option<Nomination> {
    let policy = pod.spec().and_then(|spec| spec.preemption_policy.as_deref());
    if policy == Some("Never") || is_waiting(cluster, pod) {
        return None;
    }
    let resolvable = unfit.rejections.iter().filter(|(_, rejection)| rejection.resolvable);
    let candidates: Vec<Arc<str>> = resolvable
        .map(|(node, _)| node)
        .filter(|node| {
            let lowest = cluster.node(node).and_then(|node| node.lowest_priority());
            lowest.is_some_and(|lowest| lowest < pod.priority)
        })
        .take(CANDIDATES_MAX)
        .cloned()
        .collect();
    let choices = candidates.into_iter().filter_map(|node| {
        let (victims, violations) = victims(framework, cluster, pod, &node, budgets)?;
        Some((cost(&victims, violations), Nomination { node, victims }))
    });
    choices.min_by(|(one, _), (other, _)| one.cmp(other)).map(|(_, nomination)| nomination)
}

/// Whether lower-priority pods are still terminating on the pod's nominated node.
fn is_waiting(cluster: &Cluster, pod: &PodInfo) -> bool {
    let Some(node) = cluster.nominated_node(&pod.uid).and_then(|name| cluster.node(name)) else {
        return false;
    };
    node.pods().any(|other| other.priority < pod.priority && object::is_deleting(&other.pod.metadata))
}

/// The cost of a node's victims: budget violations, highest priority, sum of priorities, count.
type Cost = (usize, i32, i64, usize);

fn cost(victims: &[Arc<PodInfo>], violations: usize) -> Cost {
    let highest = victims.iter().map(|victim| victim.priority).max().unwrap_or(i32::MIN);
    // Priorities may be below zero: more victims must not cost less.
    let sum = victims.iter().map(|victim| i64::from(victim.priority) - i64::from(i32::MIN)).sum();
    (violations, highest, sum, victims.len())
}

/// A node's victims and how many of them violate a budget; `None` if the pod cannot fit there.
fn victims(
    framework: &Framework,
    cluster: &mut Cluster,
    pod: &Arc<PodInfo>,
    node: &str,
    budgets: &[Arc<PodDisruptionBudget>],
) -> Option<(Vec<Arc<PodInfo>>, usize)> {
    // Skip assumed pods, whose binding the API has not confirmed yet.
    let is_lower = |other: &&Arc<PodInfo>| other.priority < pod.priority && other.node_name().is_some();
    let all: Vec<Arc<PodInfo>> = cluster.node(node)?.shared_pods().filter(is_lower).cloned().collect();
    let (terminating, mut lower): (Vec<_>, Vec<_>) =
        all.iter().cloned().partition(|other| object::is_deleting(&other.pod.metadata));
    for other in &all {
        cluster.remove_pod(&other.uid);
    }
    let mut chosen = Vec::new();
    let mut violations = 0;
    let can_fit = fits(framework, cluster, pod, node);
    if can_fit {
        let violating = violating_pods(&lower, budgets);
        let started = |pod: &PodInfo| {
            pod.pod.status.as_ref().and_then(|status| status.start_time.as_ref()).map(|time| time.0)
        };
        lower.sort_by_key(|other| (!violating.contains(&other.uid), Reverse(other.priority), started(other)));
        for other in lower {
            cluster.set_pod(Arc::clone(&other));
            if !fits(framework, cluster, pod, node) {
                cluster.remove_pod(&other.uid);
                violations += usize::from(violating.contains(&other.uid));
                chosen.push(other);
            }
        }
    }
    for other in chosen.iter().chain(&terminating).chain(all.iter().filter(|_| !can_fit)) {
        cluster.set_pod(Arc::clone(other));
    }
    can_fit.then_some((chosen, violations))
}

/// The pods whose eviction, in this order, would violate a disruption budget.
fn violating_pods(pods: &[Arc<PodInfo>], budgets: &[Arc<PodDisruptionBudget>]) -> Vec<super::pod_info::Uid> {
    let allowed = |budget: &PodDisruptionBudget| {
        budget.status.as_ref().map_or(0, |status| status.disruptions_allowed.unwrap_or(0))
    };
    let mut left: Vec<i32> = budgets.iter().map(|budget| allowed(budget)).collect();
    let mut violating = Vec::new();
    for pod in pods {
        let mut breaks = false;
        for (budget, left) in budgets.iter().zip(&mut left) {
            let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
            let covers = budget.metadata.namespace == pod.pod.metadata.namespace
                && selector.is_some_and(|wants| object::selects(wants, pod.pod.metadata.labels.as_ref()));
            if covers {
                *left -= 1;
                breaks |= *left < 0;
            }
        }
        if breaks {
            violating.push(Arc::clone(&pod.uid));
        }
    }
    violating
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};
    use serde_json::json;

    use super::*;
    use crate::plugins::ALL;
    use crate::schedule::Failure;
    use crate::testing::schedule;
    use crate::testing::{MakeNodeExt as _, MakePodExt as _};

    fn small(name: &str) -> MakeNode {
        MakeNode::new(name).capacity(&[("cpu", "2"), ("memory", "1Gi"), ("pods", "10")])
    }

    fn one(name: &str, priority: i32) -> MakePod {
        MakePod::new(name).req(&[("cpu", "1")]).priority(priority)
    }

    /// The node and the victims, for a pod of two cores and priority 10.
    fn run(
        nodes: Vec<MakeNode>,
        pod: MakePod,
        budgets: &[Arc<PodDisruptionBudget>],
    ) -> Option<(String, Vec<String>)> {
        let mut cluster = Cluster::default();
        nodes.into_iter().for_each(|node| node.add_to(&mut cluster));
        let framework = Framework::new(ALL);
        let pod = pod.info();
        let Some(Failure::Unfit(unfit)) = schedule(&framework, &cluster, &pod, &mut 0, 0).err() else {
            panic!("expected the pod to be unschedulable")
        };
        let before: Vec<usize> = cluster.nodes_from(0).map(|node| node.pod_count()).collect();
        let found = find(&framework, &mut cluster, &pod, &unfit, budgets);
        assert_eq!(before, cluster.nodes_from(0).map(|node| node.pod_count()).collect::<Vec<_>>());
        let found = found?;
        let mut names: Vec<String> = found.victims.iter().map(|victim| victim.name().to_owned()).collect();
        names.sort_unstable();
        Some((found.node.to_string(), names))
    }

    #[test]
    fn preempts_lowest_priority_pods() {
        let nodes = || {
            vec![
                small("a").pod(one("a1", 5)).pod(one("a2", 1)),
                small("b").pod(one("b1", 7)).pod(one("b2", 1)),
                small("c").pod(one("c1", 20)).pod(one("c2", 20)),
            ]
        };
        let two = MakePod::new("p").req(&[("cpu", "2")]).priority(10);
        assert_eq!(run(nodes(), two.clone(), &[]), Some(("a".into(), vec!["a1".into(), "a2".into()])));
        let light = MakePod::new("p").req(&[("cpu", "1")]).priority(10);
        let (_, victims) = run(nodes(), light, &[]).unwrap();
        assert!(victims == ["a2"] || victims == ["b2"], "{victims:?}");
        assert_eq!(run(nodes(), two.clone().preemption_policy("Never"), &[]), None);
        assert_eq!(run(nodes(), two.priority(1), &[]), None, "no pod has a lower priority");
    }

    #[test]
    fn respects_disruption_budgets_where_possible() {
        let budget = json!({"metadata": {"name": "b", "namespace": "default"},
            "spec": {"selector": {"matchLabels": {"app": "db"}}}, "status": {"disruptionsAllowed": 0,
            "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1}});
        let budgets = [Arc::new(serde_json::from_value(budget).unwrap())];
        let node = small("a").pod(one("guarded", 1).label("app", "db")).pod(one("free", 5));
        let light = MakePod::new("p").req(&[("cpu", "1")]).priority(10);
        assert_eq!(run(vec![node], light, &budgets), Some(("a".into(), vec!["free".into()])));
    }

    #[test]
    fn preempts_pod_with_blocking_anti_affinity() {
        let away = MakePod::new("x").label("app", "x").priority(1);
        let node = MakeNode::new("a").label("kubernetes.io/hostname", "a").pod(away);
        let term = json!([{"labelSelector": {"matchLabels": {"app": "x"}}, "topologyKey": "kubernetes.io/hostname"}]);
        let pod = MakePod::new("p").priority(10).spec(|spec| {
            let affinity =
                json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": term}});
            spec.affinity = serde_json::from_value(affinity).unwrap();
        });
        assert_eq!(run(vec![node], pod, &[]), Some(("a".into(), vec!["x".into()])));
    }

    #[test]
    fn reserves_capacity_for_nominated_pod() {
        let framework = Framework::new(ALL);
        let mut cluster = Cluster::default();
        small("a").add_to(&mut cluster);
        let waiting = MakePod::new("p").req(&[("cpu", "2")]).priority(10).info();
        cluster.nominate(&waiting, "a".into());
        let place = |pod: MakePod| schedule(&framework, &cluster, &pod.info(), &mut 0, 0).is_ok();
        assert!(!place(one("less", 5)) && !place(one("equal", 10)));
        assert!(place(one("more", 20)));
        assert!(
            schedule(&framework, &cluster, &waiting, &mut 0, 0).is_ok(),
            "the nominated pod can use its reservation"
        );
    }
}

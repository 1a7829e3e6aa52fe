//! How many pods a workload may create from its template.
//!
//! `replicas` multiplies the template, and every pod takes memory on the servers whether it runs or not. The
//! number of running pods is bounded by the nodes' capacity. These limits bound the rest, for all
//! workloads of a namespace together.

use coracle_objects::action::{Action, Plan, TypedObject, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use k8s_openapi::api::core::v1::Pod;

/// Maximum [backlogged](is_backlogged) pods in a namespace. Its workloads create further pods as these start.
const BACKLOG_PODS_MAX: usize = 2000;
/// A workload may have this many in any case, so that a stuck workload does not stop the rest of its namespace.
const BACKLOG_PODS_GUARANTEED: usize = 4;
/// A plan takes at most what is free divided by this, since as many workers plan without seeing each other's pods.
const CONCURRENT_PLANS: usize = 8;
/// A template of up to this [decoded size](coracle_objects::work::decoded_size) allows any number of pods.
const ORDINARY_TEMPLATE_BYTES: usize = 32 << 10;
/// How many bytes the pods of one workload may take beyond that size. Further pods are not created.
const EXCESS_BYTES_MAX: usize = 32 << 20;
/// Maximum finished pods in a namespace. Beyond that, active workloads delete their oldest, much like
/// kube-controller-manager's `--terminated-pod-gc-threshold`. A pod that its node rejects is replaced without end.
const FINISHED_PODS_MAX: usize = 5000;
/// A workload may retain this many in any case. A Job derives its backoff from them.
const FINISHED_PODS_GUARANTEED: usize = 16;
/// The bytes of pods in one plan. The next plan continues.
const BURST_BYTES_MAX: usize = 4 << 20;

/// The pods of a namespace that do not run, whatever their owner.
#[derive(Clone, Copy, Debug, Default)]
pub struct NamespacePods {
    /// The number of [backlogged](is_backlogged) pods.
    pub backlogged: usize,
    /// The number of other finished pods.
    pub finished: usize,
}

/// Whether a pod neither runs nor can be pruned: it is pending, or it has finished and a finalizer holds it.
#[must_use]
pub fn is_backlogged(pod: &Pod) -> bool {
    let is_held = pod.metadata.finalizers.as_ref().is_some_and(|all| !all.is_empty());
    object::phase(pod) == "Pending" || (is_held && object::is_finished(pod))
}

/// How many of `missing` pods `owner` may create now, given the pods that it has and the decoded size of its
/// template. If a limit allows none, the plan records why.
pub(super) fn allowed(
    owner: &impl TypedObject,
    template_bytes: usize,
    pods: &[&Pod],
    namespace: NamespacePods,
    missing: usize,
    plan: &mut Plan,
) -> usize {
    let own = pods.iter().filter(|pod| is_backlogged(pod)).count();
    let free = BACKLOG_PODS_MAX.saturating_sub(namespace.backlogged.max(own));
    let share = free.div_ceil(CONCURRENT_PLANS).max(BACKLOG_PODS_GUARANTEED.saturating_sub(own));
    let allowed = allowed_by_size(owner, template_bytes, pods, missing, plan);
    if allowed > 0 && share == 0 {
        plan.add_wait(object::reference(owner), Reason::TooManyPendingPods(BACKLOG_PODS_MAX));
    }
    allowed.min(share)
}

/// Like [`allowed`], for a DaemonSet. Its pods are bounded by the nodes, many of which may be offline.
pub(super) fn allowed_by_size(
    owner: &impl TypedObject,
    template_bytes: usize,
    pods: &[&Pod],
    missing: usize,
    plan: &mut Plan,
) -> usize {
    let pods_max = pods_max(template_bytes);
    let left = pods_max.saturating_sub(pods.iter().filter(|pod| !object::is_finished(pod)).count());
    if missing > 0 && left == 0 {
        plan.add_wait(object::reference(owner), Reason::TemplateTooLarge { pods_max });
    }
    missing.min((BURST_BYTES_MAX / template_bytes.max(1)).max(1)).min(left)
}

/// Deletes the oldest finished pods beyond the limit, except those that a finalizer holds.
pub(super) fn prune_finished(
    pods: &[&Pod],
    template_bytes: usize,
    namespace: NamespacePods,
    plan: &mut Plan,
) {
    let mut finished: Vec<&Pod> =
        pods.iter().copied().filter(|pod| object::is_finished(pod) && !is_backlogged(pod)).collect();
    let of_others = namespace.finished.saturating_sub(finished.len());
    let share = FINISHED_PODS_MAX.saturating_sub(of_others).max(FINISHED_PODS_GUARANTEED);
    let excess = finished.len().saturating_sub(share.min(pods_max(template_bytes)));
    if excess > 0 {
        finished.sort_by_key(|pod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0));
        plan.actions.push(Action::Batch(finished.into_iter().take(excess).map(Write::delete).collect()));
    }
}

/// How many pods a template of this decoded size allows.
pub(super) fn pods_max(template_bytes: usize) -> usize {
    EXCESS_BYTES_MAX.checked_div(template_bytes.saturating_sub(ORDINARY_TEMPLATE_BYTES)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MakePod, replica_set};

    /// What a workload with `pods` may create of 500 missing ones, and what it waits for.
    fn decide(template_bytes: usize, pods: &[&Pod], backlogged: usize) -> (usize, Option<Reason>) {
        let namespace = NamespacePods { backlogged, finished: 0 };
        let mut plan = Plan::default();
        let count = allowed(&replica_set("web", 1), template_bytes, pods, namespace, 500, &mut plan);
        (count, plan.wait.map(|wait| wait.reason))
    }

    // Threat model: Pending and finished pods
    #[test]
    fn bounds_pending_pods_and_copies_of_large_templates() {
        // The template's size, the workload's pods, and the namespace's backlog.
        let rows = [
            (2 << 10, "Running", 10_000, 0, 250, None),
            (2 << 10, "Pending", 1999, 1999, 1, None),
            (2 << 10, "Pending", 2000, 2000, 0, Some(Reason::TooManyPendingPods(2000))),
            (2 << 10, "Pending", 10, 1200, 100, None),
            (2 << 10, "Pending", 1, 2000, 3, None),
            (2 << 10, "Pending", 4, 2000, 0, Some(Reason::TooManyPendingPods(2000))),
            (1 << 20, "Running", 0, 0, 4, None),
            (1 << 20, "Failed", 33, 0, 4, None),
            (1 << 20, "Running", 33, 0, 0, Some(Reason::TemplateTooLarge { pods_max: 33 })),
        ];
        for (template_bytes, phase, count, backlogged, expected, reason) in rows {
            let pod = MakePod::new("p").phase(phase).build();
            let got = decide(template_bytes, &vec![&*pod; count], backlogged);
            assert_eq!(got, (expected, reason), "{count} {phase}");
        }
    }

    // Threat model: Pending and finished pods
    #[test]
    fn finalizers_cannot_pile_up_finished_pods() {
        let mut pod = Pod::clone(&MakePod::new("p").phase("Failed").build());
        pod.metadata.finalizers = Some(vec!["example.com/keep".into()]);
        assert_eq!(decide(0, &vec![&pod; BACKLOG_PODS_MAX], BACKLOG_PODS_MAX).0, 0);
    }

    // Threat model: Pending and finished pods
    #[test]
    fn prunes_finished_pods_beyond_the_limit() {
        let pod = MakePod::new("p").phase("Failed").build();
        for (template_bytes, own, finished, expected) in [
            (0, 5001, 5001, 1),
            (0, 100, 5000, 0),
            (0, 100, 5010, 10),
            (0, 20, 9000, 4),
            (1 << 20, 34, 34, 1),
        ] {
            let namespace = NamespacePods { backlogged: 0, finished };
            let mut plan = Plan::default();
            prune_finished(&vec![&*pod; own], template_bytes, namespace, &mut plan);
            assert_eq!(plan.writes().map(Write::verb).collect::<Vec<_>>(), vec!["delete"; expected]);
        }
    }
}

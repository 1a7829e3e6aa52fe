//! Compares the health of a node's pods before and after an upgrade.
//!
//! Pods are counted by controller, because a graceful node shutdown replaces them.

use std::collections::BTreeMap;
use std::time::Duration;

use coracle_objects::object;
use coracle_objects::pod::health::PodHealth;
use coracle_upgrade_types::TrialCriteria;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

/// The number of ready pods that have not failed, by the UID of their controller or, without one, of the pod.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReadyPods(BTreeMap<String, usize>);

impl ReadyPods {
    pub(crate) fn of(pods: &[PodHealth]) -> Self {
        let mut counts = BTreeMap::new();
        for health in pods.iter().filter(|health| is_healthy(health)) {
            *counts.entry(workload(&health.pod).to_owned()).or_default() += 1;
        }
        Self(counts)
    }

    /// Describes a pod that should be healthy again, but is not.
    pub(crate) fn find_regression(&self, pods: &[PodHealth]) -> Option<String> {
        let now = Self::of(pods);
        pods.iter()
            .filter(|health| !is_healthy(health))
            .filter(|health| now.0.get(workload(&health.pod)) < self.0.get(workload(&health.pod)))
            .map(describe_regression)
            .min()
    }
}

/// Whether the pods have had time to become ready since the agent started. A device that finds an order when it boots
/// would otherwise have no previously ready pods, and accept any release.
pub(crate) fn have_settled(pods: Option<&[PodHealth]>, uptime: Duration, terms: TrialCriteria) -> bool {
    uptime >= Duration::from_secs(terms.timeout_seconds) / 2
        || pods.is_some_and(|pods| pods.iter().all(|health| health.is_ready))
}

fn is_healthy(health: &PodHealth) -> bool {
    health.is_ready && health.failure.is_none()
}

fn describe_regression(health: &PodHealth) -> String {
    let namespace = health.pod.metadata.namespace.as_deref().unwrap_or_default();
    let name = object::name(&health.pod.metadata);
    let state = if health.is_ready { "healthy" } else { "ready" };
    match &health.failure {
        Some(failure) => format!("pod {namespace}/{name} is no longer {state}: {}", failure.message),
        None => format!("pod {namespace}/{name} is no longer {state}"),
    }
}

fn workload(pod: &Pod) -> &str {
    object::controller_of(&pod.metadata).map_or(object::uid(&pod.metadata), |owner| &owner.uid)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use coracle_objects::pod::health::{Failure, FailureReason};
    use serde_json::json;

    use super::*;

    /// The first letter of a pod's name is its controller. A ready pod ends in `+`.
    fn pods(names: &str) -> Vec<PodHealth> {
        let pod = |name: &str| {
            let owner = json!({"uid": name[..1], "controller": true});
            let pod = json!({
                "metadata": {"namespace": "n", "name": name, "ownerReferences": [owner]},
            });
            let pod = Arc::new(serde_json::from_value(pod).unwrap());
            PodHealth { pod, is_ready: name.ends_with('+'), failure: None }
        };
        names.split_whitespace().map(pod).collect()
    }

    #[test]
    fn an_upgrade_waits_a_limited_time_for_starting_pods() {
        let terms = TrialCriteria { min_ready_seconds: 5, timeout_seconds: 120 };
        for (names, uptime_s, expected) in
            [(None, 1, false), (Some("a1+ b1"), 1, false), (Some("a1+ b1"), 60, true), (Some("a1+"), 1, true)]
        {
            let uptime = Duration::from_secs(uptime_s);
            assert_eq!(have_settled(names.map(pods).as_deref(), uptime, terms), expected, "{names:?}");
        }
    }

    #[test]
    fn only_previously_ready_pods_and_their_replacements_count() {
        for (before, after, expected) in [
            ("a1+ b1", "a1+ b1 c1", None),
            ("a1+ b1+", "a1+ b1", Some("n/b1")),
            ("a1+ a2+", "a1+ a2", Some("n/a2")),
            ("a1+ a2", "a1+ a2", None),
            ("a1+", "a2", Some("n/a2")),
            ("a1+ b1+", "a1+", None),
        ] {
            let found = ReadyPods::of(&pods(before)).find_regression(&pods(after));
            let expected = expected.map(|pod| format!("pod {pod} is no longer ready"));
            assert_eq!(found, expected, "{before} -> {after}");
        }
    }

    #[test]
    fn ready_pod_that_has_failed_is_a_regression() {
        let mut failing = pods("a1+");
        failing[0].failure =
            Some(Failure { reason: FailureReason::TriggersFailing, message: "trap".to_owned() });

        let found = ReadyPods::of(&pods("a1+")).find_regression(&failing);
        assert_eq!(found.as_deref(), Some("pod n/a1+ is no longer healthy: trap"));
        assert_eq!(ReadyPods::of(&failing).find_regression(&failing), None);
    }
}

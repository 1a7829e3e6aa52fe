//! Compares the readiness of a node's pods before and after an upgrade.
//!
//! Pods are counted by controller, because a graceful node shutdown replaces them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_objects::object;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::wire::TrialCriteria;

/// The number of ready pods, by the UID of their controller or, without one, of the pod.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReadyPods(BTreeMap<String, usize>);

impl ReadyPods {
    pub(crate) fn of(pods: &[(Arc<Pod>, bool)]) -> Self {
        let mut counts = BTreeMap::new();
        for (pod, _) in pods.iter().filter(|(_, is_ready)| *is_ready) {
            *counts.entry(workload(pod).to_owned()).or_default() += 1;
        }
        Self(counts)
    }

    /// Returns the namespace and name of a pod that should be ready again, but is not.
    pub(crate) fn find_regression(&self, pods: &[(Arc<Pod>, bool)]) -> Option<String> {
        let now = Self::of(pods);
        pods.iter()
            .filter_map(|(pod, is_ready)| (!is_ready).then_some(pod))
            .filter(|pod| now.0.get(workload(pod)) < self.0.get(workload(pod)))
            .map(|pod| {
                format!(
                    "{}/{}",
                    pod.metadata.namespace.as_deref().unwrap_or_default(),
                    object::name(&pod.metadata)
                )
            })
            .min()
    }
}

/// Whether the pods have had time to become ready since the agent started. A device that finds an order when it boots
/// would otherwise have no previously ready pods, and accept any release.
pub(crate) fn have_settled(
    pods: Option<&[(Arc<Pod>, bool)]>,
    uptime: Duration,
    terms: TrialCriteria,
) -> bool {
    uptime >= Duration::from_secs(terms.timeout_seconds) / 2
        || pods.is_some_and(|pods| pods.iter().all(|(_, is_ready)| *is_ready))
}

fn workload(pod: &Pod) -> &str {
    object::controller_of(&pod.metadata).map_or(object::uid(&pod.metadata), |owner| &owner.uid)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The first letter of a pod's name is its controller. A ready pod ends in `+`.
    fn pods(names: &str) -> Vec<(Arc<Pod>, bool)> {
        let pod = |name: &str| {
            let owner = json!({"uid": name[..1], "controller": true});
            let pod = json!({
                "metadata": {"namespace": "n", "name": name, "ownerReferences": [owner]},
            });
            (Arc::new(serde_json::from_value(pod).unwrap()), name.ends_with('+'))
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
            assert_eq!(found.as_deref(), expected, "{before} -> {after}");
        }
    }
}

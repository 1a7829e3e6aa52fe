//! Delays the replacement of daemon pods that keep failing on a node.
//!
//! The counts are in memory, as in kube-controller-manager, so a new leader starts without a delay. So does a new
//! revision, which must not wait because earlier ones have failed.

use std::collections::{BTreeMap, HashMap};

use coracle_client::ObjectKey;
use coracle_device_rollout::REVISION_LABEL;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

/// The longest delay, in seconds.
const DELAY_S_MAX: i64 = 900;
/// A pod that was created this many seconds after the last failed one starts a new series.
const RESET_S: i64 = 2 * DELAY_S_MAX;

/// The recent failures of each DaemonSet, by node name.
#[derive(Default)]
pub(super) struct Backoffs(Mutex<HashMap<ObjectKey, BTreeMap<String, Series>>>);

struct Series {
    /// The age that the last failed pod must reach before it is replaced.
    delay_s: i64,
    /// When that pod was created.
    created_at: Timestamp,
    /// The hash of its revision.
    revision: String,
}

impl Backoffs {
    /// Records that a pod has finished. Pods of other controllers are ignored.
    pub(super) fn record(&self, pod: &Pod) {
        let owner = object::controller_of(&pod.metadata).filter(|owner| owner.kind == "DaemonSet");
        let Some(owner) = owner else { return };
        let Some(node) = node_name(pod) else { return };
        let key = ObjectKey::new(pod.metadata.namespace.clone().unwrap_or_default(), &owner.name);
        let created_at = pod.metadata.creation_timestamp.as_ref().map_or(Timestamp::MIN, |time| time.0);
        let revision = object::label(&pod.metadata, REVISION_LABEL).unwrap_or_default().to_owned();

        let mut sets = self.0.lock();
        let nodes = sets.entry(key).or_default();
        nodes.retain(|_, series| created_at < object::after(series.created_at, RESET_S));
        let series = nodes.get(node).filter(|series| series.revision == revision);
        let delay_s = series.map_or(0, |series| (2 * series.delay_s).clamp(1, DELAY_S_MAX));
        nodes.insert(node.to_owned(), Series { delay_s, created_at, revision });
    }

    /// Returns the delays of a DaemonSet in seconds, by node name.
    pub(super) fn delays(&self, key: &ObjectKey) -> BTreeMap<String, i64> {
        let sets = self.0.lock();
        let nodes = sets.get(key).into_iter().flatten();
        nodes.map(|(node, series)| (node.clone(), series.delay_s)).collect()
    }

    pub(super) fn forget(&self, key: &ObjectKey) {
        self.0.lock().remove(key);
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::DaemonSet;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;
    use crate::testing::{MakePod, at, meta};

    #[test]
    fn doubles_the_delay_until_a_pod_has_lasted() {
        let set = DaemonSet { metadata: meta("log"), ..DaemonSet::default() };
        let backoffs = Backoffs::default();
        for (created, expected) in [(0, 0), (1, 1), (2, 2), (4, 4), (4 + RESET_S, 0)] {
            let pod = MakePod::new("a").owned_by(&set).node("n");
            backoffs
                .record(&pod.with(|pod| pod.metadata.creation_timestamp = Some(Time(at(created)))).build());
            assert_eq!(backoffs.delays(&ObjectKey::of(&set))["n"], expected, "created at {created}");
        }
    }

    #[test]
    fn new_revision_starts_without_a_delay() {
        let set = DaemonSet { metadata: meta("log"), ..DaemonSet::default() };
        let backoffs = Backoffs::default();
        for (revision, expected) in [("a", 0), ("a", 1), ("a", 2), ("b", 0), ("b", 1)] {
            let labels = [(REVISION_LABEL.to_owned(), revision.to_owned())].into();
            let pod = MakePod::new("a").owned_by(&set).node("n");
            backoffs.record(&pod.with(|pod| pod.metadata.labels = Some(labels)).build());
            assert_eq!(backoffs.delays(&ObjectKey::of(&set))["n"], expected, "revision {revision}");
        }
    }
}

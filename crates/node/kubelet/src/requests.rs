//! Records events for containers whose requests keep failing. Coracle's runtime counts the failures; such a
//! container keeps running, so nothing else would reveal them.

use std::collections::HashMap;

use coracle_client::events::Type;

use crate::events::EventRecorder;
use crate::plan::{ContainerKind, containers, field_path};
use crate::pods::PodManager;

/// The reason of the events. Kubernetes has none for this.
const REQUESTS_FAILED: &str = "RequestsFailed";

/// A container's failure count at the last poll.
#[derive(Debug, Default, Clone, Copy)]
struct FailedRequests {
    failed: u64,
    /// Whether the count had grown since the poll before.
    grew: bool,
}

/// The failure counts of all containers at the last poll.
#[derive(Default)]
pub(crate) struct RequestMonitor(HashMap<String, FailedRequests>);

impl RequestMonitor {
    /// Handles the counts of one poll, by container ID.
    pub(crate) fn observe(
        &mut self,
        failed: HashMap<String, u64>,
        events: &EventRecorder,
        pods: &PodManager,
    ) {
        for id in persistently_failing(&mut self.0, failed) {
            let entries = pods.all();
            let name = |records: &[crate::plan::ContainerRecord]| {
                records.iter().find(|record| record.id == id).map(|record| record.name.clone())
            };
            let found = entries.iter().find_map(|entry| Some((entry, name(&entry.observed().containers)?)));
            if let Some((entry, name)) = found {
                let pod = entry.observed();
                let spec = pod.pod.spec.as_ref();
                let kind = spec.and_then(|spec| containers(spec).find(|(_, one)| one.name == name));
                let path = Some(field_path(kind.map_or(ContainerKind::Regular, |(kind, _)| kind), &name));
                let message = "Container is repeatedly failing to handle requests; check its logs";
                events.pod_event(&entry.id, path, Type::Warning, REQUESTS_FAILED, message);
            }
        }
    }
}

/// Returns the containers whose failure count grew in both this poll and the previous one.
fn persistently_failing(
    observed: &mut HashMap<String, FailedRequests>,
    failed: HashMap<String, u64>,
) -> Vec<String> {
    let mut last = std::mem::take(observed);
    let mut failing = Vec::new();
    for (id, failed) in failed {
        let before = last.remove(&id).unwrap_or_default();
        let grew = failed > before.failed;
        if grew && before.grew {
            failing.push(id.clone());
        }
        observed.insert(id, FailedRequests { failed, grew });
    }
    failing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_failure_emits_no_event() {
        let mut observed = HashMap::new();
        let mut look = |failed: u64| {
            persistently_failing(&mut observed, HashMap::from([("c".to_owned(), failed)])).len()
        };
        assert_eq!([0, 1, 1, 5, 6, 7, 7, 8].map(&mut look), [0, 0, 0, 0, 1, 1, 0, 0]);
        assert!(persistently_failing(&mut observed, HashMap::new()).is_empty());
        assert!(observed.is_empty(), "removed containers are no longer tracked");
    }
}

//! The delay before a Job replaces a failed pod.

use std::collections::BTreeSet;

use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::JobSpec;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use super::tally::{has_invalid_index, is_failed, is_tracked};

/// The backoff after a failed pod; it doubles with each consecutive failure.
const BACKOFF_MIN_S: i64 = 10;
/// The maximum backoff.
const BACKOFF_MAX_S: i64 = 600;

/// The failures of a Job's pods since the last success.
///
/// A deleted pod counts as failed, so the pods that remain cannot provide this. It is kept in memory, as in
/// kube-controller-manager, and a new leader starts without a delay.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Backoff {
    failures: i32,
    last_failure_at: Option<Timestamp>,
    /// The uids of the pods that are included and still have the tracking finalizer.
    recorded: BTreeSet<String>,
}

impl Backoff {
    /// Adds the pods that have ended since the last call. Each is seen, because it stays tracked until a plan counts it.
    pub fn record(&mut self, spec: &JobSpec, pods: &[&Pod]) {
        let has_ended = |pod: &&Pod| is_failed(spec, pod) || object::phase(pod) == "Succeeded";
        let is_counted = |pod: &&Pod| is_tracked(pod) && !has_invalid_index(spec, pod);
        let mut ended: Vec<&Pod> = pods.iter().copied().filter(is_counted).filter(has_ended).collect();
        // A success outweighs a failure in the same second.
        ended.sort_by_cached_key(|pod| (finished_at(pod), !is_failed(spec, pod)));

        let known = std::mem::take(&mut self.recorded);
        for pod in ended {
            let uid = object::uid(&pod.metadata);
            self.recorded.insert(uid.to_owned());
            if known.contains(uid) {
                continue;
            }
            if is_failed(spec, pod) {
                self.failures = self.failures.saturating_add(1);
                self.last_failure_at = Some(finished_at(pod));
            } else {
                self.failures = 0;
                self.last_failure_at = None;
            }
        }
    }

    /// When the backoff expires.
    pub(super) fn until(&self) -> Option<Timestamp> {
        Some(object::after(self.last_failure_at?, delay_s(self.failures)))
    }
}

/// The backoff after this many consecutive failures.
pub(super) fn delay_s(failures: i32) -> i64 {
    let doublings = u32::try_from(failures.saturating_sub(1)).unwrap_or(0).min(16);
    (BACKOFF_MIN_S << doublings).min(BACKOFF_MAX_S)
}

/// When the pod ended, from the most precise source that it has.
pub(super) fn finished_at(pod: &Pod) -> Timestamp {
    let created_at = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
    containers_finished_at(pod)
        .or_else(|| unready_since(pod))
        .or_else(|| deleted_at(pod))
        .or(created_at)
        .unwrap_or(Timestamp::MIN)
}

/// `None` unless all containers and sidecars have terminated.
fn containers_finished_at(pod: &Pod) -> Option<Timestamp> {
    let finish_time = |container: &ContainerStatus| {
        let terminated = container.state.as_ref()?.terminated.as_ref()?;
        terminated.finished_at.as_ref().map(|time| time.0)
    };
    let is_sidecar = |status: &&ContainerStatus| {
        let mut declared = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
        declared.any(|container| {
            container.name == status.name && container.restart_policy.as_deref() == Some("Always")
        })
    };
    let status = pod.status.as_ref()?;
    let sidecars = status.init_container_statuses.iter().flatten().filter(is_sidecar);
    let times: Option<Vec<Timestamp>> =
        status.container_statuses.iter().flatten().chain(sidecars).map(finish_time).collect();
    times?.into_iter().max()
}

fn unready_since(pod: &Pod) -> Option<Timestamp> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let unready =
        conditions.iter().find(|condition| condition.type_ == "Ready" && condition.status == "False")?;
    unready.last_transition_time.as_ref().map(|time| time.0)
}

/// When the deletion was requested. The timestamp is the end of the grace period.
fn deleted_at(pod: &Pod) -> Option<Timestamp> {
    let deadline = pod.metadata.deletion_timestamp.as_ref()?.0;
    let grace_period_s = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
    Some(object::after(deadline, grace_period_s.saturating_neg()))
}

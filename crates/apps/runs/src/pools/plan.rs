//! Decides when a pool grows, which pods it keeps, and whether a new one has started.

use std::time::Duration;

use coracle_apps_types::{App, ConditionStatus, RunAttempt, RunObstacle, names, pod};
use coracle_objects::object;
use coracle_objects::pod::health::{self, Failure, FailureReason};
use coracle_objects::pod::node_name;
use k8s_openapi::api::core::v1::{Node, Pod};

use super::Obstacle;

/// How long a run waits for each run ahead of it, and at most, before its pool adds a pod. Short runs then share a few
/// pods, and long ones get one each.
const PATIENCE_PER_RUN: Duration = Duration::from_millis(5);
const PATIENCE_MAX: Duration = Duration::from_millis(200);
/// How long a pod stays idle, and how long it gets new runs.
const IDLE_MAX: Duration = Duration::from_secs(60);
const AGE_MAX: Duration = Duration::from_secs(600);
/// The same while others may need its resources. Its successor queues behind them, so namespaces take turns.
const CONTENDED_IDLE_MAX: Duration = Duration::from_secs(2);
const CONTENDED_AGE_MAX: Duration = Duration::from_secs(5);
/// How much longer than that an idle runner stays if its server does not delete it, in seconds.
const LINGER_MARGIN_S: u32 = 15;

/// How far a new pod is.
#[derive(Debug, PartialEq)]
pub(super) enum Startup {
    Waiting(Option<Obstacle>),
    Ready(RunAttempt),
    /// Another pod would fail in the same way.
    Invalid(String),
    /// Its node or another container has failed to start it.
    Failed(String),
    /// It was removed, and is replaced.
    Lost,
}

pub(super) fn patience(runs_ahead: usize) -> Duration {
    PATIENCE_PER_RUN.saturating_mul(u32::try_from(runs_ahead).unwrap_or(u32::MAX)).min(PATIENCE_MAX)
}

pub(super) fn idle_max(is_contended: bool) -> Duration {
    if is_contended { CONTENDED_IDLE_MAX } else { IDLE_MAX }
}

pub(super) fn age_max(is_contended: bool) -> Duration {
    if is_contended { CONTENDED_AGE_MAX } else { AGE_MAX }
}

pub(super) fn linger_seconds(is_contended: bool) -> u32 {
    idle_max(is_contended).as_secs() as u32 + LINGER_MARGIN_S
}

/// Whether the App starts its runs in such a pod. A release may be waiting for the pod to leave the volume.
pub(super) fn is_current(runner: &Pod, app: &App) -> bool {
    pod::belongs_to(&runner.metadata, app)
        && names::release_of(&runner.metadata) == app.status.serving_release
        && app.status.released() != ConditionStatus::Unknown
        && !app.spec.suspend
}

pub(super) fn accepts_runs(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
        && node.spec.as_ref().is_none_or(|spec| spec.unschedulable != Some(true))
}

/// The scheduler's message, if no node can run the pod.
pub(super) fn unschedulable(pod: &Pod) -> Option<&str> {
    let condition = object::pod_condition(pod, "PodScheduled")?;
    let is_unschedulable =
        condition.status == "False" && condition.reason.as_deref() == Some("Unschedulable");
    is_unschedulable.then(|| condition.message.as_deref().unwrap_or_default())
}

/// `container` is the name of the runner. Admission may have added other containers.
pub(super) fn startup(pod: &Pod, container: &str) -> Startup {
    if object::is_deleting(&pod.metadata) {
        return Startup::Lost;
    }
    let waiting = |kind, message| Startup::Waiting(Some(Obstacle { kind, message }));
    if let Some(Failure { reason, message }) = health::failure(pod) {
        return match reason {
            FailureReason::RegistryUnavailable => waiting(RunObstacle::RegistryUnavailable, message),
            FailureReason::Interrupted | FailureReason::Completed => Startup::Lost,
            FailureReason::InvalidImage
            | FailureReason::InvalidConfiguration
            | FailureReason::VolumeMissing => Startup::Invalid(message),
            _ => Startup::Failed(message),
        };
    }
    if let Some(cause) = unschedulable(pod) {
        return waiting(RunObstacle::Unschedulable, format!("waiting for a node: {cause}"));
    }

    let mut statuses = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let status = statuses.find(|status| status.name == container);
    let running = status.filter(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()));
    let id = running.and_then(|status| status.container_id.as_deref()?.split_once("://"));
    match (id, node_name(pod)) {
        (Some((_, id)), Some(node)) => Startup::Ready(RunAttempt {
            node: node.to_owned(),
            pod: object::name(&pod.metadata).to_owned(),
            container_id: id.to_owned(),
            sequence: 0,
        }),
        _ if object::is_finished(pod) => Startup::Lost,
        _ => Startup::Waiting(None),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn with_state(state: Value) -> Value {
        let container = json!({"name": "app", "containerID": "coracle://1", "state": state,
            "image": "", "imageID": "", "ready": true, "restartCount": 0});
        json!({"containerStatuses": [container]})
    }

    #[test]
    fn classifies_new_pods() {
        let startup = |status: Value| {
            let pod = json!({"spec": {"nodeName": "n", "containers": []}, "status": status});
            startup(&serde_json::from_value(pod).unwrap(), "app")
        };
        assert_eq!(startup(json!({})), Startup::Waiting(None));
        assert_eq!(startup(json!({"phase": "Failed", "reason": "OutOfmemory"})), Startup::Lost);

        let ready = startup(with_state(json!({"running": {}})));
        assert!(matches!(&ready, Startup::Ready(attempt) if attempt.container_id == "1"), "{ready:?}");
        let failed = startup(with_state(json!({"waiting": {"reason": "CreateContainerConfigError"}})));
        assert!(matches!(failed, Startup::Invalid(_)), "{failed:?}");
        let condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
        assert!(matches!(startup(json!({"conditions": [condition]})), Startup::Waiting(Some(_))));
    }
}

//! Decides how far a trial or a rollout has come.

use std::fmt;

use coracle_objects::object;
use coracle_objects::pod::reason;
use k8s_openapi::api::apps::v1::DeploymentCondition;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use crate::options::Issuer;
use crate::release::Record;
use crate::snapshot::{Snapshot, applied_release};
use crate::urls::gateway;

/// Container waiting reasons that fail a rollout.
const FATAL_REASONS: [&str; 7] = [
    reason::CRASH_LOOP_BACK_OFF,
    reason::IMAGE_PULL_BACK_OFF,
    reason::INVALID_IMAGE_NAME,
    reason::CREATE_CONTAINER_ERROR,
    reason::CREATE_CONTAINER_CONFIG_ERROR,
    reason::RUN_CONTAINER_ERROR,
    reason::VOLUME_MISSING,
];
/// The Container Runtime Interface's name for a pull error that a retry may resolve.
const REGISTRY_UNAVAILABLE: &str = "RegistryUnavailable";
/// The reasons of events that explain a missing certificate.
const ISSUANCE_FAILURES: [&str; 4] = ["CannotIssue", "IssuingFailed", "OrderDelayed", "HostConflict"];

/// The progress of a rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Waiting for the described condition.
    Waiting(String),
    /// Waiting for something that will not happen automatically, unless the report is outdated.
    Stuck(String),
    /// Waiting for a node to retry an image pull that failed with this message.
    RegistryOutage(String),
    /// Waiting for the running pod with this name to pass its health check.
    Unhealthy(String),
    /// The release does not start, for this reason.
    Failed(String),
    /// Complete.
    Done,
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Waiting(what) | Self::Stuck(what) => write!(f, "waiting for {what}"),
            Self::RegistryOutage(cause) => write!(f, "waiting for the registry: {cause}"),
            Self::Unhealthy(pod) => write!(f, "waiting for pod {pod} to pass its health check"),
            Self::Failed(reason) => f.write_str(reason),
            Self::Done => f.write_str("complete"),
        }
    }
}

/// Decides whether the pods are ready and have a gateway.
pub(crate) fn stage(snapshot: &Snapshot) -> Stage {
    match (pods_stage(snapshot), snapshot.ingress.as_deref().map(gateway)) {
        (Stage::Done, None) => Stage::Failed("the application's Ingress was deleted".to_owned()),
        (Stage::Done, Some(None)) => {
            Stage::Stuck("a gateway: none is running, or its ports are in use".to_owned())
        }
        (stage, _) => stage,
    }
}

/// Decides whether a trial pod is healthy. The pod as a whole never becomes ready.
pub(crate) fn trial_stage(pod: &Pod) -> Stage {
    match (failure_stage(&[pod]), pod_blocker(pod)) {
        _ if has_condition(pod, "ContainersReady", "True") => Stage::Done,
        (Some(failure), _) => failure,
        (None, Stage::Waiting(what)) if has_condition(pod, "PodScheduled", "False") => Stage::Stuck(what),
        (None, stage) => stage,
    }
}

/// Decides whether the Deployment has replaced its pods.
pub(crate) fn pods_stage(snapshot: &Snapshot) -> Stage {
    if !is_rolled_out(snapshot) {
        rollout_blocker(snapshot)
    } else if has_outdated_endpoints(snapshot) {
        Stage::Waiting("the previous release to leave the Service".to_owned())
    } else {
        Stage::Done
    }
}

/// Decides whether a release's certificate has been issued.
pub(crate) fn certificate_stage(snapshot: &Snapshot, record: &Record) -> Stage {
    let hosts = record.spec.certificate_hosts(object::name(&snapshot.deployment.metadata));
    let since = record.created_at;
    let is_issued = snapshot.certificate.as_ref().is_some_and(|secret| {
        let annotation = |key| object::annotation(&secret.metadata, key);
        // A certificate that the user has provided is never replaced.
        annotation("cert-manager.io/alt-names").is_none_or(|names| {
            hosts.iter().all(|host| names.split(',').any(|name| name == host))
                && annotation("cert-manager.io/issuer-name") == record.spec.options.issuer.map(Issuer::as_str)
        })
    });
    let failures = snapshot.ingress_events.iter().filter(|event| {
        ISSUANCE_FAILURES.contains(&event.reason.as_deref().unwrap_or_default())
            && event.last_timestamp.as_ref().is_none_or(|time| time.0.as_second() >= since.as_second())
    });
    match failures.max_by_key(|event| &event.last_timestamp) {
        _ if is_issued => Stage::Done,
        Some(event) => {
            Stage::Stuck(format!("a certificate: {}", event.message.as_deref().unwrap_or_default()))
        }
        None => Stage::Waiting("a certificate".to_owned()),
    }
}

/// Whether the rollout is complete, by the rules of `kubectl rollout status`.
fn is_rolled_out(snapshot: &Snapshot) -> bool {
    let Some(status) = &snapshot.deployment.status else { return false };
    let counts = [status.replicas, status.updated_replicas, status.available_replicas];
    status.observed_generation >= snapshot.deployment.metadata.generation
        && counts.iter().all(|count| count.unwrap_or(0) == snapshot.desired_replicas())
}

/// Whether the Service still sends requests to pods of an earlier revision.
fn has_outdated_endpoints(snapshot: &Snapshot) -> bool {
    let endpoints = snapshot.endpoint_slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let ready = endpoints.filter(|endpoint| {
        endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
    });
    let pods = ready.filter_map(|endpoint| endpoint.target_ref.as_ref()?.name.as_deref());
    let outdated: Vec<_> = snapshot
        .revisions()
        .filter(|set| !snapshot.is_current(set))
        .map(|set| object::name(&set.metadata))
        .collect();
    pods.filter_map(|pod| pod.rsplit_once('-')).any(|(set, _)| outdated.contains(&set))
}

fn rollout_blocker(snapshot: &Snapshot) -> Stage {
    let current = snapshot.revisions().filter(|set| snapshot.is_current(set));
    let pods = current.flat_map(|set| snapshot.pods_of(set));
    let unready: Vec<_> = pods.filter(|pod| object::is_active(pod) && !object::is_ready(pod)).collect();
    if let Some(failure) = failure_stage(&unready) {
        return failure;
    }
    let message = |condition: &DeploymentCondition| condition.message.clone().unwrap_or_default();
    if let Some(failure) =
        condition(snapshot, "ReplicaFailure").filter(|condition| condition.status.as_deref() == Some("True"))
    {
        return Stage::Stuck(format!("a pod to be created: {}", message(failure)));
    }
    let first = unready.iter().min_by_key(|pod| &pod.metadata.name);
    let stage = first.map_or_else(|| Stage::Waiting("a pod".to_owned()), |pod| pod_blocker(pod));
    // On a slow node, compiling a large module can outlast the progress deadline.
    let mut reasons = unready.iter().flat_map(|pod| containers(pod)).filter_map(waiting_reason);
    let is_compiling = reasons.any(|waiting| waiting.0 == reason::COMPILING);
    let is_overdue = condition(snapshot, "Progressing")
        .is_some_and(|condition| condition.status.as_deref() == Some("False"));
    // A new application may wait for a node to join, but an update must not stay half complete.
    let lacks_node = applied_release(&snapshot.deployment) > Some(1)
        && first.is_some_and(|pod| has_condition(pod, "PodScheduled", "False"));
    match stage {
        Stage::Waiting(what) if (is_overdue && !is_compiling) || lacks_node => Stage::Stuck(what),
        stage => stage,
    }
}

fn condition<'a>(snapshot: &'a Snapshot, kind: &str) -> Option<&'a DeploymentCondition> {
    snapshot
        .deployment
        .status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|condition| condition.type_.as_deref() == Some(kind))
}

/// Distinguishes a registry outage, such as the loss of one server, from a defect of the release.
/// A defect in any container takes precedence, because waiting for the registry would not fix it.
pub(crate) fn failure_stage(pods: &[&Pod]) -> Option<Stage> {
    let all = || pods.iter().flat_map(|&pod| containers(pod).map(move |container| (pod, container)));
    let defect = all()
        .filter(|(_, container)| registry_outage(container).is_none())
        .find_map(|(pod, container)| container_failure(pod, container));
    let outage = || all().find_map(|(_, container)| registry_outage(container)).map(str::to_owned);
    defect.map(Stage::Failed).or_else(|| outage().map(Stage::RegistryOutage))
}

/// Returns the message of a failed image pull, if the registry was unavailable.
fn registry_outage(container: &ContainerStatus) -> Option<&str> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let is_pull = matches!(waiting.reason.as_deref()?, reason::ERR_IMAGE_PULL | reason::IMAGE_PULL_BACK_OFF);
    waiting.message.as_deref().filter(|message| is_pull && message.contains(REGISTRY_UNAVAILABLE))
}

/// Describes why a pod has failed to start, if it has.
#[must_use]
pub fn pod_failure(pod: &Pod) -> Option<String> {
    containers(pod).find_map(|container| container_failure(pod, container))
}

fn container_failure(pod: &Pod, container: &ContainerStatus) -> Option<String> {
    let (reason, message) = waiting_reason(container).filter(|waiting| FATAL_REASONS.contains(&waiting.0))?;
    let advice = if reason == reason::VOLUME_MISSING {
        "; to restore a stored backup, run `coracle app restore`"
    } else {
        ""
    };
    Some(format!("pod {} failed to start: {reason}: {message}{advice}", object::name(&pod.metadata)))
}

fn has_condition(pod: &Pod, kind: &str, status: &str) -> bool {
    object::pod_condition(pod, kind).is_some_and(|condition| condition.status == status)
}

fn pod_blocker(pod: &Pod) -> Stage {
    if let Some(unscheduled) =
        object::pod_condition(pod, "PodScheduled").filter(|condition| condition.status == "False")
    {
        return Stage::Waiting(format!("a node: {}", unscheduled.message.as_deref().unwrap_or_default()));
    }
    match containers(pod).find_map(waiting_reason) {
        Some((reason::COMPILING, message)) if !message.is_empty() => {
            Stage::Waiting(format!("the pod: {message}"))
        }
        Some((reason, message)) => {
            Stage::Waiting(format!("the pod: {reason} {message}").trim_end().to_owned())
        }
        None if containers(pod).next().is_none() => Stage::Waiting("the pod to start".to_owned()),
        None => Stage::Unhealthy(object::name(&pod.metadata).to_owned()),
    }
}

pub(crate) fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten())
}

/// Returns a waiting container's reason and a message.
fn waiting_reason(container: &ContainerStatus) -> Option<(&str, String)> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let last_end = container.last_state.as_ref().and_then(|state| state.terminated.as_ref());
    // The message about a missing volume explains how to recover, which the previous exit does not.
    let message = match last_end.filter(|_| waiting.reason.as_deref() != Some(reason::VOLUME_MISSING)) {
        Some(end) => {
            let cause = end.message.as_ref().or(end.reason.as_ref()).and_then(|text| text.lines().next());
            format!(
                "the container exited with exit code {} ({})",
                end.exit_code,
                cause.unwrap_or("no reason")
            )
        }
        None => waiting.message.clone().unwrap_or_default(),
    };
    Some((waiting.reason.as_deref()?, message))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    fn parse<T: DeserializeOwned>(value: Value) -> Arc<T> {
        Arc::new(serde_json::from_value(value).unwrap())
    }

    /// A rollout from the ReplicaSet `a-old` to `a-new`, with one pod of `set`.
    fn rollout(set: &str, pod_status: Value) -> Snapshot {
        let spec = |image| json!({"selector": {}, "template": {"spec": {"containers": [{"name": "a", "image": image}]}}});
        let owned = |uid: &str, owner: &str| {
            let owner = json!({"apiVersion": "", "kind": "", "name": "", "uid": owner, "controller": true});
            json!({"name": uid, "uid": uid, "ownerReferences": [owner]})
        };
        Snapshot {
            deployment: parse(json!({"metadata": {"name": "a", "uid": "a"}, "spec": spec("a-new")})),
            replica_sets: ["a-old", "a-new"]
                .map(|name| parse(json!({"metadata": owned(name, "a"), "spec": spec(name)})))
                .into(),
            pods: vec![parse(json!({"metadata": owned("pod", set), "status": pod_status}))],
            ..Snapshot::default()
        }
    }

    #[test]
    fn reports_only_pods_of_the_latest_version() {
        let state = |state| json!({"containerStatuses": [{"state": state}]});
        let broken = state(json!({"waiting": {"reason": "CreateContainerError", "message": "no"}}));
        let waiting = |what: &str| Stage::Waiting(what.to_owned());
        for (set, status, expected) in [
            ("a-new", json!({"phase": "Pending"}), waiting("the pod to start")),
            ("a-new", state(json!({"running": {}})), Stage::Unhealthy("pod".to_owned())),
            (
                "a-new",
                state(json!({"waiting": {"reason": "Compiling", "message": "compiling a"}})),
                waiting("the pod: compiling a"),
            ),
            ("a-old", broken.clone(), waiting("a pod")),
            ("a-new", broken, Stage::Failed("pod pod failed to start: CreateContainerError: no".to_owned())),
        ] {
            assert_eq!(stage(&rollout(set, status)), expected);
        }
    }

    #[test]
    fn registry_outage_does_not_fail_a_release_immediately() {
        let outage = "RegistryUnavailable: broken pipe";
        let missing = "pod pod failed to start: ImagePullBackOff: not found";
        let key = "couldn't find key RegistryUnavailable in Secret default/a";
        let invalid = format!("pod pod failed to start: CreateContainerConfigError: {key}");
        for (reason, message, expected) in [
            ("ErrImagePull", outage, Stage::RegistryOutage(outage.to_owned())),
            ("ImagePullBackOff", outage, Stage::RegistryOutage(outage.to_owned())),
            ("ImagePullBackOff", "not found", Stage::Failed(missing.to_owned())),
            ("CreateContainerConfigError", key, Stage::Failed(invalid)),
        ] {
            let state = json!({"waiting": {"reason": reason, "message": message}});
            let snapshot = rollout("a-new", json!({"containerStatuses": [{"state": state}]}));
            assert_eq!(trial_stage(&snapshot.pods[0]), expected);
            assert_eq!(stage(&snapshot), expected);
        }
    }

    #[test]
    fn registry_outage_does_not_hide_a_crash() {
        let waiting = |reason, message| json!({"state": {"waiting": {"reason": reason, "message": message}}});
        let outage = waiting("ImagePullBackOff", "RegistryUnavailable: broken pipe");
        let crash = waiting("CrashLoopBackOff", "back-off");
        let expected = Stage::Failed("pod pod failed to start: CrashLoopBackOff: back-off".to_owned());

        let one_pod = rollout("a-new", json!({"containerStatuses": [outage, crash]}));
        assert_eq!(trial_stage(&one_pod.pods[0]), expected);

        let mut two_pods = rollout("a-new", json!({"containerStatuses": [outage]}));
        two_pods.pods.extend(rollout("a-new", json!({"containerStatuses": [crash]})).pods);
        assert_eq!(stage(&two_pods), expected);
    }

    #[test]
    fn reports_a_missing_volume_instead_of_the_previous_exit() {
        let status = json!({"containerStatuses": [{
            "state": {"waiting": {"reason": "VolumeMissing", "message": "restore it"}},
            "lastState": {"terminated": {"exitCode": 137}},
        }]});
        let expected = Stage::Failed("pod pod failed to start: VolumeMissing: restore it; to restore a stored backup, run `coracle app restore`".to_owned());
        assert_eq!(stage(&rollout("a-new", status)), expected);
    }

    #[test]
    fn compilation_may_exceed_the_progress_deadline() {
        for (reason, is_stuck) in [("Compiling", false), ("ContainerCreating", true)] {
            let status = json!({"containerStatuses": [{"state": {"waiting": {"reason": reason}}}]});
            let mut snapshot = rollout("a-new", status);
            let overdue = json!({"conditions": [{"type": "Progressing", "status": "False"}]});
            Arc::make_mut(&mut snapshot.deployment).status = serde_json::from_value(overdue).unwrap();
            assert_eq!(matches!(stage(&snapshot), Stage::Stuck(_)), is_stuck, "{reason}");
        }
    }

    #[test]
    fn waits_for_the_previous_version_to_leave_the_service() {
        for (pod, is_ready, expected) in
            [("a-old-x", true, true), ("a-old-x", false, false), ("a-new-x", true, false)]
        {
            let endpoint =
                json!({"addresses": [], "conditions": {"ready": is_ready}, "targetRef": {"name": pod}});
            let endpoint_slices = vec![parse(json!({"addressType": "IPv4", "endpoints": [endpoint]}))];
            let snapshot = Snapshot { endpoint_slices, ..rollout("a-new", json!({})) };
            assert_eq!(has_outdated_endpoints(&snapshot), expected, "{pod}");
        }
    }
}

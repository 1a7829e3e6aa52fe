//! Application updates on autonomous nodes: what controllers request in pod annotations, and what kubelets report in
//! pod statuses.
//!
//! A DaemonSet's new pod is a *replacement* for its *predecessor*. Both exist until the kubelet confirms the update.
//! Other workloads ask the old pod's kubelet to prefetch the new images.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod configuration;
pub mod prefetch;
pub mod status;

use coracle_objects::autonomy::{is_pod_away, is_serving_offline};
use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use coracle_objects::pod::reason::UPDATE_DEFERRED;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Pod;

/// Label of a DaemonSet's pods and ControllerRevisions: the hash of the revision.
pub const REVISION_LABEL: &str = "controller-revision-hash";
/// Annotation of a DaemonSet, in which the API server counts the changes of its template.
pub const GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";
/// Label of a DaemonSet's pods: the [`GENERATION_ANNOTATION`] when the pod was created.
pub const GENERATION_LABEL: &str = "pod-template-generation";
/// Annotation of a replacement: the UID of its predecessor.
pub const REPLACES: &str = "coracle.dev/replaces";
/// Annotation of a replacement: the revision hash of its predecessor.
pub const REPLACES_REVISION: &str = "coracle.dev/replaces-revision";
/// Annotation of a DaemonSet, copied to replacements: the seconds in which a new version must become ready.
pub const DEADLINE: &str = "coracle.dev/update-deadline-seconds";
/// Annotation of a replacement: its DaemonSet's `minReadySeconds`.
pub const MIN_READY: &str = "coracle.dev/update-min-ready-seconds";
/// Annotation of a DaemonSet's pod on an autonomous node: the template has changed, so changes to the pod's ConfigMaps
/// and Secrets are meant for another version.
pub const SUPERSEDED: &str = "coracle.dev/superseded";
/// Condition of a replacement: whether it has been available, so that its predecessor is no longer needed.
pub const CONFIRMED: &str = "coracle.dev/UpdateConfirmed";
/// Condition of a DaemonSet's pod: a container has exited without being asked to. It stays true after a restart.
pub const CRASHED: &str = "coracle.dev/Crashed";

/// The progress of a DaemonSet's rollout on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeUpdate {
    /// The current revision is ready, or was when the node went offline.
    Updated,
    /// The node is waiting for its turn, or is downloading or starting the current revision.
    Pending,
    /// The node is offline and is not known to run the current revision.
    Offline,
    /// The node has no disk space for the current revision, as this message explains. It tries again later.
    Deferred(String),
    /// The current revision failed, with this message.
    Failed(String),
}

/// Classifies a node by a DaemonSet's `pods` on it. `hash` is the [`REVISION_LABEL`] of the newest revision.
#[must_use]
pub fn classify(pods: &[&Pod], hash: &str) -> NodeUpdate {
    let mut current = pods.iter().copied().filter(|pod| {
        object::label(&pod.metadata, REVISION_LABEL) == Some(hash) && !object::is_deleting(&pod.metadata)
    });
    // After an undo, an offline node may still be running the withdrawn replacement.
    let is_settled = !pods.iter().any(|pod| is_unconfirmed(pod) && !object::is_finished(pod));
    let is_working = |pod| (object::is_ready(pod) || is_serving_offline(pod)) && failure(pod, pods).is_none();
    if is_settled && current.clone().any(is_working) {
        return NodeUpdate::Updated;
    }
    if let Some(pod) = current.clone().find(|pod| is_deferred(pod)) {
        let message = pod.status.as_ref().and_then(|status| status.message.clone());
        return NodeUpdate::Deferred(message.unwrap_or_default());
    }
    match current.find_map(|pod| failure(pod, pods)) {
        Some(message) => NodeUpdate::Failed(message),
        None if pods.iter().any(|pod| is_pod_away(pod)) => NodeUpdate::Offline,
        None => NodeUpdate::Pending,
    }
}

/// The UID that a pod claims to replace.
#[must_use]
pub fn predecessor_uid(pod: &Pod) -> Option<&str> {
    object::annotation(&pod.metadata, REPLACES).filter(|uid| *uid != object::uid(&pod.metadata))
}

/// Whether `new` is a replacement for `old`. Both must belong to the same DaemonSet.
#[must_use]
pub fn replaces(new: &Pod, old: &Pod) -> bool {
    predecessor_uid(new) == Some(object::uid(&old.metadata))
        && new.metadata.namespace == old.metadata.namespace
        && object::controller_of(&old.metadata).is_some_and(|owner| {
            owner.kind == "DaemonSet" && object::is_controlled_by(&new.metadata, &owner.uid)
        })
}

/// Whether a pod is a replacement that its kubelet has not confirmed.
#[must_use]
pub fn is_unconfirmed(pod: &Pod) -> bool {
    predecessor_uid(pod).is_some()
        && object::pod_condition(pod, CONFIRMED).is_none_or(|one| one.status != "True")
}

/// Whether a pod is a replacement that was rolled back or rejected. A graceful node shutdown does not count,
/// and neither does a [deferral](is_deferred).
#[must_use]
pub fn has_failed(pod: &Pod) -> bool {
    let reason = pod.status.as_ref().and_then(|status| status.reason.as_deref());
    is_unconfirmed(pod) && object::is_finished(pod) && reason != Some("Terminated") && !is_deferred(pod)
}

/// Whether a pod is a replacement that its node gave up for lack of disk space, before it ran.
#[must_use]
pub fn is_deferred(pod: &Pod) -> bool {
    let reason = pod.status.as_ref().and_then(|status| status.reason.as_deref());
    is_unconfirmed(pod) && object::is_finished(pod) && reason == Some(UPDATE_DEFERRED)
}

/// Describes the crash of a pod that the latest rollout of `set` created, if there was one.
///
/// Older pods are ignored even if they have the current revision, so that a past crash cannot block an undo.
#[must_use]
pub fn crash_in_rollout<'a>(set: &DaemonSet, pod: &'a Pod) -> Option<&'a str> {
    let generation = object::annotation(&set.metadata, GENERATION_ANNOTATION);
    if object::label(&pod.metadata, GENERATION_LABEL) != generation || object::is_deleting(&pod.metadata) {
        return None;
    }
    let condition = object::pod_condition(pod, CRASHED).filter(|condition| condition.status == "True")?;
    Some(condition.message.as_deref().unwrap_or_default())
}

/// Why one of a node's `pods` fails the update of that node.
fn failure(pod: &Pod, pods: &[&Pod]) -> Option<String> {
    // The controller stalls the rollout for such a replacement, whatever the cause.
    if has_failed(pod) {
        let message = pod.status.as_ref()?.message.clone();
        return Some(message.unwrap_or_else(|| "The pod has terminated".to_owned()));
    }

    let failure = health::failure(pod)?;
    let is_fatal = match failure.reason {
        // A lost link or a reboot causes these.
        FailureReason::RegistryUnavailable | FailureReason::Interrupted => false,
        // The kubelet decides about a replacement, and stops its predecessor.
        FailureReason::Crashed | FailureReason::Completed | FailureReason::TriggersFailing => {
            !is_unconfirmed(pod) && !pods.iter().any(|new| replaces(new, pod) && !object::is_finished(new))
        }
        FailureReason::InvalidImage
        | FailureReason::InvalidConfiguration
        | FailureReason::StartFailed
        | FailureReason::VolumeMissing
        | FailureReason::UpdateFailed => true,
    };
    is_fatal.then_some(failure.message)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(hash: &str, replaces: Option<&str>, status: &Value) -> Pod {
        let owner = json!({"kind": "DaemonSet", "uid": "set", "controller": true});
        let metadata = json!({"uid": hash, "labels": {REVISION_LABEL: hash}, "ownerReferences": [owner]});
        let mut pod: Pod = serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap();
        pod.metadata.annotations = replaces.map(|uid| [(REPLACES.to_owned(), uid.to_owned())].into());
        pod
    }

    #[test]
    fn only_defects_that_the_kubelet_does_not_judge_fail_a_device() {
        let pull = |reason, message| {
            json!({
                "containerStatuses": [{"state": {"waiting": {"reason": "ImagePullBackOff", "message": message}}}],
                "conditions": [{"type": health::IMAGE_PULL_FAILING, "status": "True", "reason": reason}],
            })
        };
        let crash = json!({"containerStatuses": [{"state": {"waiting": {"reason": "CrashLoopBackOff"}}}]});
        let triggers = json!({"conditions": [
            {"type": "Ready", "status": "True"},
            {"type": health::TRIGGERS_WORKING, "status": "False", "reason": "Failing"},
        ]});
        for (status, replaces, is_failed) in [
            (&pull("InvalidImage", "no WebAssembly module"), Some("old"), true),
            (&pull("RegistryUnavailable", "host not found"), Some("old"), false),
            (&crash, Some("old"), false),
            (&crash, None, true),
            (&triggers, Some("old"), false),
            (&triggers, None, true),
        ] {
            let update = classify(&[&pod("new", replaces, status)], "new");
            assert_eq!(matches!(update, NodeUpdate::Failed(_)), is_failed, "{status} {replaces:?}");
        }
    }

    #[test]
    fn suspended_predecessor_does_not_fail_an_undo() {
        let stopped = json!({"containerStatuses": [{"state": {"terminated": {"exitCode": 137}}}]});
        let old = pod("old", None, &stopped);
        let new = pod("new", Some("old"), &json!({}));
        assert_eq!(classify(&[&old, &new], "old"), NodeUpdate::Pending);
    }
}

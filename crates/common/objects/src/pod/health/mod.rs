//! Decides whether a pod has failed, and why. Releases, device updates and binary upgrades all use this classifier.
//!
//! Invariant: decisions depend only on reason codes and fields. Messages are passed on, but never inspected.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    ContainerStateTerminated, ContainerStateWaiting, ContainerStatus, Pod, PodCondition, PodStatus,
};

use super::reason;
use crate::object;

/// Pod condition that is present only while a container waits after a failed pull. Its reason is
/// [`FailureReason::InvalidImage`] or [`FailureReason::RegistryUnavailable`].
pub const IMAGE_PULL_FAILING: &str = "coracle.dev/ImagePullFailing";
/// Condition of a pod that requests it: whether each MQTT and cron trigger has succeeded.
pub const TRIGGERS_WORKING: &str = "coracle.dev/TriggersWorking";
/// Reason of a false [`TRIGGERS_WORKING`] condition: a trigger has only failed.
pub const TRIGGERS_FAILING: &str = "Failing";
/// Reason of a false [`TRIGGERS_WORKING`] condition: a trigger has not handled an event yet.
pub const TRIGGERS_UNTESTED: &str = "Untested";
/// Pod condition that is present only while MQTT messages are delayed, or after messages or handlers have failed. It does
/// not make the pod a failed one.
pub const MESSAGING_DEGRADED: &str = "coracle.dev/MessagingDegraded";

/// The exit code of a container that was stopped on request (128 + SIGTERM).
const STOPPED_EXIT_CODE: i32 = 143;

/// Why a pod has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureReason {
    /// The image has an invalid name, does not exist, is denied, or has content that cannot run.
    InvalidImage,
    /// A pull failed with an error that a retry may resolve.
    RegistryUnavailable,
    /// A container's environment or mounts cannot be built, for example because a Secret is missing.
    InvalidConfiguration,
    /// The runtime failed to create or start a container.
    StartFailed,
    /// The directory of a PersistentVolume is missing.
    VolumeMissing,
    /// A container is terminated or backing off after a non-zero exit that the node did not cause.
    Crashed,
    /// A container other than an init container is terminated or backing off after a successful exit.
    Completed,
    /// The pod was evicted, preempted, rejected by the kubelet, or stopped with its node or runtime.
    Interrupted,
    /// A device rolled the replacement back.
    UpdateFailed,
    /// An MQTT or cron handler has failed and never succeeded.
    TriggersFailing,
}

/// A pod's failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The reason code.
    pub reason: FailureReason,
    /// A description for people, which does not name the pod. It can contain the container's output.
    pub message: String,
}

/// A pod as its kubelet observes it, which can be newer than the pod's status.
#[derive(Clone, Debug)]
pub struct PodHealth {
    /// The pod.
    pub pod: Arc<Pod>,
    /// Whether all of its containers are ready.
    pub is_ready: bool,
    /// Its failure, if any.
    pub failure: Option<Failure>,
}

/// Returns a pod's current failure. A container that runs again after a crash has none.
///
/// A defect in any container takes precedence over [`FailureReason::RegistryUnavailable`], because waiting for the
/// registry would not fix it. The containers of a pod that is being deleted are expected to exit, and are ignored.
#[must_use]
pub fn failure(pod: &Pod) -> Option<Failure> {
    status_failure(pod.status.as_ref()?, object::is_deleting(&pod.metadata))
}

/// Like [`failure`], for a status that may not have been stored yet.
#[must_use]
pub fn status_failure(status: &PodStatus, is_deleting: bool) -> Option<Failure> {
    if let Some(failure) = termination_failure(status, is_deleting) {
        return Some(failure);
    }
    if is_deleting {
        return None;
    }

    let regular = status.container_statuses.iter().flatten();
    let regular = regular.filter_map(|container| container_failure(status, container));

    // Sidecars are stopped when the other containers have succeeded.
    let has_succeeded = status.phase.as_deref() == Some("Succeeded");
    let init = status.init_container_statuses.as_deref().unwrap_or_default();
    let init = if has_succeeded { &[] } else { init };
    let init = init.iter().filter_map(|container| container_failure(status, container));
    let init = init.filter(|failure| failure.reason != FailureReason::Completed);

    let all = regular.chain(init).chain(trigger_failure(status));
    all.min_by_key(|failure| failure.reason.rank())
}

/// Classifies one exit of a container by its termination reason and exit code. `None` if another container's exit
/// caused it.
///
/// [`failure`] describes only the present, and ignores a container that the kubelet has just stopped. Use this function
/// to count past exits too. The caller decides whether the container was meant to complete.
#[must_use]
pub fn classify_exit(termination_reason: Option<&str>, exit_code: i32) -> Option<FailureReason> {
    match termination_reason {
        Some(reason::RESTARTING_ALL_CONTAINERS) => None,
        Some(reason::CONTAINER_STATUS_UNKNOWN | reason::RUNTIME_RESTARTED) => {
            Some(FailureReason::Interrupted)
        }
        _ if exit_code == 0 => Some(FailureReason::Completed),
        _ => Some(FailureReason::Crashed),
    }
}

/// Whether the pod's [`TRIGGERS_WORKING`] condition is true.
#[must_use]
pub fn has_working_triggers(pod: &Pod) -> bool {
    object::pod_condition(pod, TRIGGERS_WORKING).is_some_and(|condition| condition.status == "True")
}

impl FailureReason {
    /// The variant's name, for the reasons of conditions and events.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::InvalidImage => "InvalidImage",
            Self::RegistryUnavailable => "RegistryUnavailable",
            Self::InvalidConfiguration => "InvalidConfiguration",
            Self::StartFailed => "StartFailed",
            Self::VolumeMissing => "VolumeMissing",
            Self::Crashed => "Crashed",
            Self::Completed => "Completed",
            Self::Interrupted => "Interrupted",
            Self::UpdateFailed => "UpdateFailed",
            Self::TriggersFailing => "TriggersFailing",
        }
    }

    /// Of several failures in one pod, the one with the lowest rank is reported.
    fn rank(self) -> u8 {
        match self {
            Self::InvalidImage
            | Self::InvalidConfiguration
            | Self::StartFailed
            | Self::VolumeMissing
            | Self::Crashed
            | Self::UpdateFailed => 0,
            Self::Completed => 1,
            Self::TriggersFailing => 2,
            Self::Interrupted => 3,
            Self::RegistryUnavailable => 4,
        }
    }
}

/// The failure of a pod that was terminated as a whole, which explains the exits of its containers.
fn termination_failure(status: &PodStatus, is_deleting: bool) -> Option<Failure> {
    if let Some(code) = status.reason.as_deref() {
        let message = status.message.clone().unwrap_or_else(|| code.to_owned());
        match code {
            reason::UPDATE_FAILED => return Some(Failure { reason: FailureReason::UpdateFailed, message }),
            reason::DEADLINE_EXCEEDED => return Some(Failure { reason: FailureReason::Crashed, message }),
            // The kubelet has a reason for each kind of rejection.
            _ if has_failed_phase(status) => {
                return Some(Failure { reason: FailureReason::Interrupted, message });
            }
            _ => {}
        }
    }

    // The condition also remains for a while after a disruption that did not take place.
    let disruption = condition(status, "DisruptionTarget")?;
    let is_evicted = is_deleting || status.reason.is_some() || has_failed_phase(status);
    if disruption.status != "True" || !is_evicted {
        return None;
    }
    let message = disruption.message.clone().unwrap_or_else(|| "the pod was evicted".to_owned());
    Some(Failure { reason: FailureReason::Interrupted, message })
}

fn container_failure(status: &PodStatus, container: &ContainerStatus) -> Option<Failure> {
    let state = container.state.as_ref()?;
    if let Some(waiting) = &state.waiting {
        return waiting_failure(status, container, waiting);
    }

    // The kubelet stopped the container, as for a reboot. After repeated probe failures, it backs off instead.
    let exit = state.terminated.as_ref()?;
    if exit.exit_code == STOPPED_EXIT_CODE && !has_failed_phase(status) {
        return None;
    }
    exit_failure(exit)
}

fn waiting_failure(
    status: &PodStatus,
    container: &ContainerStatus,
    waiting: &ContainerStateWaiting,
) -> Option<Failure> {
    let code = waiting.reason.as_deref()?;
    let mut message = waiting.message.clone();
    let reason = match code {
        reason::INVALID_IMAGE_NAME | reason::ERR_IMAGE_NEVER_PULL => FailureReason::InvalidImage,
        reason::ERR_IMAGE_PULL | reason::IMAGE_PULL_BACK_OFF => match condition(status, IMAGE_PULL_FAILING) {
            Some(pull) if pull.reason.as_deref() == Some(FailureReason::InvalidImage.as_str()) => {
                // The invalid image may be another container's.
                message = pull.message.clone().or(message);
                FailureReason::InvalidImage
            }
            _ => FailureReason::RegistryUnavailable,
        },
        reason::CREATE_CONTAINER_CONFIG_ERROR => FailureReason::InvalidConfiguration,
        reason::CREATE_CONTAINER_ERROR | reason::RUN_CONTAINER_ERROR => FailureReason::StartFailed,
        reason::VOLUME_MISSING => FailureReason::VolumeMissing,
        reason::CRASH_LOOP_BACK_OFF => {
            match container.last_state.as_ref().and_then(|state| state.terminated.as_ref()) {
                Some(exit) => {
                    let failure = exit_failure(exit)?;
                    message = Some(failure.message);
                    failure.reason
                }
                None => FailureReason::Crashed,
            }
        }
        _ => return None,
    };

    let message = match message {
        Some(message) => format!("{code}: {message}"),
        None => code.to_owned(),
    };
    Some(Failure { reason, message })
}

fn exit_failure(exit: &ContainerStateTerminated) -> Option<Failure> {
    let reason = classify_exit(exit.reason.as_deref(), exit.exit_code)?;

    let cause = exit.message.as_ref().or(exit.reason.as_ref());
    let cause = cause.and_then(|text| text.lines().next()).unwrap_or("no reason");
    let message = format!("the container exited with exit code {} ({cause})", exit.exit_code);
    Some(Failure { reason, message })
}

fn trigger_failure(status: &PodStatus) -> Option<Failure> {
    let triggers = condition(status, TRIGGERS_WORKING)?;
    if triggers.reason.as_deref() != Some(TRIGGERS_FAILING) {
        return None;
    }
    let message = triggers.message.clone().unwrap_or_default();
    Some(Failure { reason: FailureReason::TriggersFailing, message })
}

fn has_failed_phase(status: &PodStatus) -> bool {
    status.phase.as_deref() == Some("Failed")
}

fn condition<'a>(status: &'a PodStatus, kind: &str) -> Option<&'a PodCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

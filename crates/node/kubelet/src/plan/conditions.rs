//! The pod conditions that a kubelet owns: PodReadyToStartContainers, Initialized, ContainersReady and Ready,
//! and PodScheduled once the pod has come to its node. Conditions of others are left as they are.

use coracle_device_rollout::prefetch::PREFETCHED;
use coracle_objects::pod::health::{FailureReason, IMAGE_PULL_FAILING, MESSAGING_DEGRADED, TRIGGERS_WORKING};
use coracle_objects::pod::reason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, PodCondition, PodStatus};

use super::backoff::ImageFault;
use super::decide::Cx;
use super::restart::may_restart_all;
use super::status::{Statuses, to_api_time};
use super::view::{ContainerKind, Eviction, containers};

/// The condition types that this module writes.
pub(super) const OWNED: [&str; 4] = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady"];

/// True for every pod that a kubelet sees.
const SCHEDULED: &str = "PodScheduled";

/// The conditions that are removed when they no longer apply.
pub(super) const TRANSIENT: [&str; 7] = [
    RESIZE_PENDING,
    RESIZE_IN_PROGRESS,
    RESTARTING,
    PREFETCHED,
    IMAGE_PULL_FAILING,
    TRIGGERS_WORKING,
    MESSAGING_DEGRADED,
];

/// Marks a pod that is terminated by a disruption, such as an eviction.
pub(super) const DISRUPTION_TARGET: &str = "DisruptionTarget";

/// The `DisruptionTarget` condition of a pod that the kubelet evicts.
pub(super) fn disruption(cx: &Cx<'_>, eviction: &Eviction) -> PodCondition {
    true_condition(cx, DISRUPTION_TARGET, Some("TerminationByKubelet"), Some(eviction.message.clone()))
}

/// A resize is deferred or infeasible.
pub(super) const RESIZE_PENDING: &str = "PodResizePending";
/// A resize is being applied.
pub(super) const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";

/// A container's exit triggered a restart of all containers.
pub(super) const RESTARTING: &str = "AllContainersRestarting";

/// Builds a `True` condition, keeping the transition time if it was already true.
pub(super) fn true_condition(
    cx: &Cx<'_>,
    kind: &str,
    reason: Option<&'static str>,
    message: Option<String>,
) -> PodCondition {
    let view = cx.view;
    let verdict = Verdict { is_true: true, reason, message };
    build_condition(kind, verdict, view.status, view.pod.metadata.generation, view.now)
}

/// A condition's status, reason and message.
struct Verdict {
    is_true: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

impl Verdict {
    const YES: Self = Self { is_true: true, reason: None, message: None };

    fn no(reason: &'static str, message: Option<String>) -> Self {
        Self { is_true: false, reason: Some(reason), message }
    }
}

/// All conditions of the pod, given its new phase and container statuses.
pub(super) fn conditions(cx: &Cx<'_>, phase: &str, statuses: &Statuses) -> Vec<PodCondition> {
    let sandboxed = cx.sandbox.is_some_and(|s| !s.ips.is_empty());
    let containers_ready = containers_ready(cx, phase, statuses);
    let ready = ready(cx, &containers_ready);
    let sandbox_verdict = Verdict { is_true: sandboxed, reason: None, message: None };
    let verdicts = [sandbox_verdict, initialized(cx, phase, statuses), ready, containers_ready];
    let stored = cx.view.status;
    let generation = cx.view.pod.metadata.generation;
    let mut out: Vec<PodCondition> = OWNED
        .iter()
        .zip(verdicts)
        .map(|(kind, verdict)| build_condition(kind, verdict, stored, generation, cx.view.now))
        .collect();
    if may_restart_all(cx.spec) {
        out.push(build_condition(RESTARTING, restarting(cx, phase), stored, generation, cx.view.now));
    }
    out.extend(image_pull_failing(cx, statuses));
    let extra = &cx.view.state.conditions;
    for (kind, one) in extra {
        let verdict =
            Verdict { is_true: one.is_true, reason: Some(one.reason), message: Some(one.message.clone()) };
        out.push(build_condition(kind, verdict, stored, generation, cx.view.now));
    }
    let others = stored.conditions.iter().flatten();
    let is_own = |kind: &str| {
        OWNED.contains(&kind) || TRANSIENT.contains(&kind) || kind == SCHEDULED || extra.contains_key(kind)
    };
    out.extend(others.filter(|c| !is_own(&c.type_)).cloned());
    out.push(build_condition(SCHEDULED, Verdict::YES, stored, generation, cx.view.now));
    out
}

/// Builds a condition, keeping the transition time if its status is unchanged.
fn build_condition(
    kind: &str,
    verdict: Verdict,
    stored: &PodStatus,
    generation: Option<i64>,
    now: Timestamp,
) -> PodCondition {
    let status = if verdict.is_true { "True" } else { "False" };
    let existing = stored.conditions.iter().flatten().find(|c| c.type_ == kind && c.status == status);
    PodCondition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: verdict.reason.map(str::to_owned),
        message: verdict.message,
        last_transition_time: existing
            .and_then(|c| c.last_transition_time.clone())
            .or_else(|| Some(to_api_time(now))),
        observed_generation: generation,
        ..PodCondition::default()
    }
}

/// Reports the kind of a pull error, which the waiting reasons of Kubernetes do not distinguish.
fn image_pull_failing(cx: &Cx<'_>, statuses: &Statuses) -> Option<PodCondition> {
    let failures = statuses.init.iter().chain(&statuses.regular).filter_map(|status| {
        match status.state.as_ref()?.waiting.as_ref()?.reason.as_deref()? {
            reason::ERR_IMAGE_PULL | reason::IMAGE_PULL_BACK_OFF => cx.view.state.failures.get(&status.name),
            _ => None,
        }
    });
    let worst = failures.max_by_key(|failure| failure.image_fault == Some(ImageFault::Invalid))?;

    let reason = match worst.image_fault {
        Some(ImageFault::Invalid) => FailureReason::InvalidImage,
        Some(ImageFault::OutOfSpace) | None => FailureReason::RegistryUnavailable,
    };
    Some(true_condition(cx, IMAGE_PULL_FAILING, Some(reason.as_str()), Some(worst.message.clone())))
}

fn initialized(cx: &Cx<'_>, phase: &str, statuses: &Statuses) -> Verdict {
    if phase == "Succeeded" {
        return Verdict { is_true: true, reason: Some("PodCompleted"), message: None };
    }
    if cx.is_initialized() {
        return Verdict::YES;
    }
    let kinds = containers(cx.spec).filter(|(kind, _)| *kind != ContainerKind::Regular);
    let incomplete: Vec<&str> = kinds
        .zip(&statuses.init)
        .filter(|((kind, _), status)| match kind {
            ContainerKind::Sidecar => status.started != Some(true),
            _ => !status.ready,
        })
        .map(|(_, status)| status.name.as_str())
        .collect();
    if incomplete.is_empty() {
        return Verdict::YES;
    }
    Verdict::no(
        "ContainersNotInitialized",
        Some(format!("containers with incomplete status: [{}]", incomplete.join(" "))),
    )
}

fn restarting(cx: &Cx<'_>, phase: &str) -> Verdict {
    match phase {
        "Succeeded" => Verdict::no("PodCompleted", None),
        "Failed" => Verdict::no("PodFailed", None),
        _ if cx.is_restarting_all() => Verdict {
            is_true: true,
            reason: Some("RestartAllContainersStarted"),
            message: Some("container exited with restart policy rule".to_owned()),
        },
        _ => Verdict { is_true: false, reason: None, message: None },
    }
}

fn containers_ready(cx: &Cx<'_>, phase: &str, statuses: &Statuses) -> Verdict {
    match phase {
        "Succeeded" => return Verdict::no("PodCompleted", None),
        "Failed" => return Verdict::no("PodFailed", None),
        _ => {}
    }
    let kinds = containers(cx.spec).filter(|(kind, _)| *kind != ContainerKind::Regular);
    let sidecars = kinds
        .zip(&statuses.init)
        .filter(|((kind, _), _)| *kind == ContainerKind::Sidecar)
        .map(|(_, status)| status);
    let unready: Vec<&str> = sidecars
        .chain(&statuses.regular)
        .filter(|status: &&ContainerStatus| !status.ready)
        .map(|status| status.name.as_str())
        .collect();
    if unready.is_empty() {
        return Verdict::YES;
    }
    Verdict::no(
        "ContainersNotReady",
        Some(format!("containers with unready status: [{}]", unready.join(" "))),
    )
}

fn ready(cx: &Cx<'_>, containers_ready: &Verdict) -> Verdict {
    if let (false, Some(reason)) = (containers_ready.is_true, containers_ready.reason) {
        return Verdict::no(reason, containers_ready.message.clone());
    }
    let conditions = cx.view.status.conditions.as_deref().unwrap_or_default();
    let unmet: Vec<String> = cx
        .spec
        .readiness_gates
        .iter()
        .flatten()
        .filter_map(|gate| {
            let name = &gate.condition_type;
            match conditions.iter().find(|c| &c.type_ == name) {
                None => {
                    Some(format!("corresponding condition of pod readiness gate \"{name}\" does not exist."))
                }
                Some(c) if c.status != "True" => Some(format!(
                    "the status of pod readiness gate \"{name}\" is not \"True\", but {}",
                    c.status
                )),
                Some(_) => None,
            }
        })
        .collect();
    if unmet.is_empty() {
        return Verdict::YES;
    }
    Verdict::no("ReadinessGatesNotReady", Some(unmet.join(", ")))
}

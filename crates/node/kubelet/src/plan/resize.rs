//! Resizing in place: containers whose resources were changed while they run (KEP-1287).
//!
//! A resize that fits the node is applied to the running containers, with a restart where `resizePolicy`
//! requires one. Otherwise it is `Deferred`, or `Infeasible` if it can never fit, and the containers keep
//! their resources.

use coracle_objects::pod::resources::{Resources, pod_requests};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, PodCondition, ResourceRequirements};

use super::conditions::{RESIZE_IN_PROGRESS, RESIZE_PENDING, true_condition};
use super::decide::Cx;
use super::quantity::{milli, units};
use super::status;
use super::view::{ContainerKind, ContainerPhase, ContainerRecord, PodView, containers};

/// The decision on a resize.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Resize<'a> {
    /// No resize is needed.
    Settled,
    /// The containers to resize, each with whether that needs a restart.
    Apply(Vec<(&'a ContainerRecord, &'a Container, bool)>),
    /// It cannot be granted: the reason and the message of the condition.
    Pending(&'static str, String),
}

/// Whether a running container's resources differ from the spec.
#[must_use]
pub fn is_requested(view: &PodView<'_>) -> bool {
    view.pod.spec.as_ref().is_some_and(|spec| !changed(&Cx::new(view, spec)).is_empty())
}

/// Decides whether a pod's resize can be applied.
pub(super) fn decide<'a>(cx: &Cx<'a>) -> Resize<'a> {
    let changed = changed(cx);
    if changed.is_empty() {
        return Resize::Settled;
    }
    let requested = pod_requests(cx.spec);
    let node = cx.view.node;
    let all = Resources {
        milli_cpu: i64::try_from(node.allocatable_cpu_milli).unwrap_or(i64::MAX),
        memory: i64::try_from(node.allocatable_memory).unwrap_or(i64::MAX),
        ..Resources::default()
    };
    for (name, requested, all, used) in [
        ("cpu", requested.milli_cpu, all.milli_cpu, cx.view.others.milli_cpu),
        ("memory", requested.memory, all.memory, cx.view.others.memory),
    ] {
        if requested > all {
            let message =
                format!("Node didn't have enough capacity: {name}, requested: {requested}, capacity: {all}");
            return Resize::Pending("Infeasible", message);
        }
        if requested.saturating_add(used) > all {
            let message = format!(
                "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {all}"
            );
            return Resize::Pending("Deferred", message);
        }
    }
    let steps = changed.into_iter().map(|(record, container)| {
        let restarts = needs_restart(cx, record, container);
        (record, container, restarts)
    });
    Resize::Apply(steps.collect())
}

/// The pod conditions that report a resize.
pub(super) fn conditions(cx: &Cx<'_>, resize: &Resize<'_>) -> Vec<PodCondition> {
    match resize {
        Resize::Settled => Vec::new(),
        Resize::Pending(reason, message) => {
            vec![true_condition(cx, RESIZE_PENDING, Some(reason), Some(message.clone()))]
        }
        Resize::Apply(_) => {
            let failure = cx.view.state.resize_failure.as_ref();
            let reason = failure.map(|_| "Error");
            vec![true_condition(
                cx,
                RESIZE_IN_PROGRESS,
                reason,
                failure.map(|failure| failure.message.clone()),
            )]
        }
    }
}

/// A running container's resources: as last applied, else from its status, else from the spec.
pub(super) fn applied_resources<'a>(
    cx: &Cx<'a>,
    record: &ContainerRecord,
    container: &'a Container,
) -> Option<&'a ResourceRequirements> {
    let own = container.resources.as_ref();
    if let Some(applied) = cx.view.state.applied.get(&record.id) {
        return Some(applied.as_ref());
    }
    let stored = [ContainerKind::Regular, ContainerKind::Sidecar]
        .into_iter()
        .find_map(|kind| status::stored_container_status(cx.view.status, kind, &container.name));
    let is_same =
        |stored: &&ContainerStatus| stored.container_id.as_deref().is_some_and(|id| id.ends_with(&record.id));
    stored.filter(is_same).and_then(|stored| stored.resources.as_ref()).or(own)
}

/// Running containers whose resources differ from the spec.
fn changed<'a>(cx: &Cx<'a>) -> Vec<(&'a ContainerRecord, &'a Container)> {
    let found = containers(cx.spec).filter_map(|(_, container)| {
        let record =
            cx.latest_record(&container.name).filter(|record| record.state == ContainerPhase::Running)?;
        let actual = applied_resources(cx, record, container);
        let desired = container.resources.as_ref();
        let differs = actual != desired && amounts(actual) != amounts(desired);
        (differs || is_pod_level_new(cx)).then_some((record, container))
    });
    found.collect()
}

/// Whether the pod-level resources changed since they were last applied.
fn is_pod_level_new(cx: &Cx<'_>) -> bool {
    let known = cx.view.state.pod_applied.as_ref().or(cx.view.status.resources.as_ref());
    known.is_some_and(|known| amounts(Some(known)) != amounts(cx.spec.resources.as_ref()))
}

/// The CPU and memory requests, then the CPU and memory limits.
fn amounts(resources: Option<&ResourceRequirements>) -> [Option<i128>; 4] {
    let requests = resources.and_then(|resources| resources.requests.as_ref());
    let limits = resources.and_then(|resources| resources.limits.as_ref());
    [
        requests.and_then(|list| milli(list.get("cpu")?)),
        requests.and_then(|list| units(list.get("memory")?)),
        limits.and_then(|list| milli(list.get("cpu")?)),
        limits.and_then(|list| units(list.get("memory")?)),
    ]
}

fn needs_restart(cx: &Cx<'_>, record: &ContainerRecord, container: &Container) -> bool {
    let before = amounts(applied_resources(cx, record, container));
    let after = amounts(container.resources.as_ref());
    let changed = |at: usize| before[at] != after[at] || before[at + 2] != after[at + 2];
    let restarts = |name: &str| {
        let mut policies = container.resize_policy.iter().flatten();
        policies.any(|policy| policy.resource_name == name && policy.restart_policy == "RestartContainer")
    };
    (changed(0) && restarts("cpu")) || (changed(1) && restarts("memory"))
}

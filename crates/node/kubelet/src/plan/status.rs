//! The pod's status: container states, phase, addresses, conditions.
//!
//! Times are cut to whole seconds, which is what the API stores, so that a status computed
//! twice from one state compares equal to the stored one.

use coracle_objects::pod::reason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, HostIP, Pod, PodIP, PodStatus, ResourceRequirements, VolumeMount, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::backoff::{Failure, PULL_ERROR_SHOWN_S, add_seconds, go_duration};
use super::conditions::{DISRUPTION_TARGET, conditions, disruption};
use super::decide::{ContainerAction, ContainerDecision, Cx, TerminationCause};
use super::resize::{self, Resize};
use super::view::{ContainerKind, ContainerPhase, ContainerRecord, PodView, Volumes, containers, full_name};

/// Exit code of a container that the runtime has lost.
const LOST_EXIT_CODE: i32 = 137;
/// The status message of a pod that exceeded `activeDeadlineSeconds`.
pub(super) const DEADLINE_MESSAGE: &str = "Pod was active on the node longer than the specified deadline";

/// The container statuses of a pod.
pub(super) struct Statuses {
    /// Of init containers and sidecars, in the order of the specification.
    pub(super) init: Vec<ContainerStatus>,
    /// Of regular containers, in the order of the specification.
    pub(super) regular: Vec<ContainerStatus>,
    /// Of ephemeral containers.
    ephemeral: Vec<ContainerStatus>,
}

/// The status of a pod that is not terminating.
pub(super) fn running(cx: &Cx<'_>, phase: &str, statuses: Statuses, resize: &Resize<'_>) -> PodStatus {
    let mut status = PodStatus { reason: None, message: None, ..assemble(cx, phase, statuses) };
    status.conditions.get_or_insert_default().extend(resize::conditions(cx, resize));
    status
}

/// The status of a terminating pod.
pub(super) fn terminating(cx: &Cx<'_>, cause: TerminationCause) -> PodStatus {
    let mut statuses = container_statuses(cx, &[]);
    let stopped = !cx.any_running();
    if stopped
        && matches!(cause, TerminationCause::Deleted | TerminationCause::Deadline | TerminationCause::Evicted)
    {
        for status in statuses.init.iter_mut().chain(&mut statuses.regular) {
            mark_terminated(status);
        }
    }
    let known = cx.view.status.phase.as_deref().filter(|p| matches!(*p, "Succeeded" | "Failed"));
    let phase = match (known, cause) {
        (Some(known), _) => known,
        (None, TerminationCause::Deadline | TerminationCause::Evicted) if stopped => "Failed",
        (None, TerminationCause::Deleted) if stopped => deleted_phase(&statuses),
        _ => reported_phase(cx, phase(cx, &statuses)),
    };
    let mut status = assemble(cx, phase, statuses);
    if let (TerminationCause::Evicted, Some(eviction)) = (cause, &cx.view.state.eviction) {
        status.reason = Some(eviction.reason.to_owned());
        status.message = Some(eviction.message.clone());
        if eviction.is_rejection {
            // A rejected pod never ran. Omit the container statuses so that kubectl shows the reason.
            return PodStatus { init_container_statuses: None, container_statuses: None, ..status };
        }
        let conditions = status.conditions.get_or_insert_default();
        conditions.retain(|condition| condition.type_ != DISRUPTION_TARGET);
        conditions.push(disruption(cx, eviction));
        return status;
    }
    if cause == TerminationCause::Deadline && known.is_none() {
        return PodStatus {
            reason: Some(reason::DEADLINE_EXCEEDED.to_owned()),
            message: Some(DEADLINE_MESSAGE.to_owned()),
            ..status
        };
    }
    status
}

/// The status of every container; `decisions` may be empty for a terminating pod.
pub(super) fn container_statuses(cx: &Cx<'_>, decisions: &[ContainerDecision<'_>]) -> Statuses {
    let regular = Vec::with_capacity(cx.spec.containers.len());
    let mut statuses = Statuses { init: Vec::new(), regular, ephemeral: Vec::new() };
    for (index, (kind, container)) in cx.containers().enumerate() {
        let decision = decisions.get(index).map(|(_, _, decision)| decision);
        let status = container_status(cx, kind, container, decision);
        match kind {
            ContainerKind::Regular => statuses.regular.push(status),
            ContainerKind::Ephemeral => statuses.ephemeral.push(status),
            _ => statuses.init.push(status),
        }
    }
    statuses
}

/// Computes the pod phase from the container statuses.
pub(super) fn phase(cx: &Cx<'_>, statuses: &Statuses) -> &'static str {
    let passed = cx.is_initialized();
    let mut pending = false;
    for ((kind, container), status) in containers(cx.spec).zip(&statuses.init) {
        let exit_code = termination(status).map(|t| t.exit_code);
        match kind {
            ContainerKind::Sidecar => pending |= !passed && status.started != Some(true),
            _ if exit_code == Some(0) => {}
            _ if exit_code.is_some_and(|code| !cx.should_restart(kind, container, code)) => return "Failed",
            _ => pending |= !passed,
        }
    }
    let mut waiting = false;
    let mut running = false;
    let mut restarting = false;
    let mut failed = false;
    for (container, status) in cx.spec.containers.iter().zip(&statuses.regular) {
        let before = status.last_state.as_ref().and_then(|s| s.terminated.as_ref());
        match (&status.state, before) {
            (Some(ContainerState { running: Some(_), .. }), _) => running = true,
            (Some(ContainerState { terminated: Some(end), .. }), _) | (_, Some(end)) => {
                restarting |= cx.should_restart(ContainerKind::Regular, container, end.exit_code);
                failed |= end.exit_code != 0;
            }
            _ => waiting = true,
        }
    }
    match (running || restarting, failed) {
        _ if pending || waiting => "Pending",
        (true, _) => "Running",
        (false, true) => "Failed",
        (false, false) => "Succeeded",
    }
}

/// The stored status of a container.
pub(super) fn stored_container_status<'a>(
    status: &'a PodStatus,
    kind: ContainerKind,
    name: &str,
) -> Option<&'a ContainerStatus> {
    let list = match kind {
        ContainerKind::Regular => &status.container_statuses,
        ContainerKind::Ephemeral => &status.ephemeral_container_statuses,
        _ => &status.init_container_statuses,
    };
    list.iter().flatten().find(|s| s.name == name)
}

/// Whether a stored status has a container id.
pub(super) fn has_run(stored: &ContainerStatus) -> bool {
    stored.container_id.as_deref().is_some_and(|id| !id.is_empty())
}

/// The exit code, recorded or assumed, of a container that the runtime no longer has.
pub(super) fn stored_exit_code(stored: &ContainerStatus) -> i32 {
    lost_termination(stored).exit_code
}

/// The pod's `startTime`: the stored one, or when this kubelet first saw it.
pub(super) fn start_time(view: &PodView<'_>) -> Option<Timestamp> {
    view.status.start_time.as_ref().map(|t| t.0).or(view.state.first_seen)
}

/// Truncates a time to whole seconds, as the API stores it.
pub(super) fn to_api_time(at: Timestamp) -> Time {
    Time(Timestamp::from_second(at.as_second()).unwrap_or(at))
}

/// A terminal phase is not shown while a container still runs.
fn reported_phase(cx: &Cx<'_>, phase: &'static str) -> &'static str {
    match phase {
        "Succeeded" | "Failed" if cx.any_running() => "Running",
        other => other,
    }
}

fn deleted_phase(statuses: &Statuses) -> &'static str {
    let succeeded = |s: &ContainerStatus| termination(s).is_some_and(|t| t.exit_code == 0);
    if statuses.regular.iter().all(succeeded) { "Succeeded" } else { "Failed" }
}

fn assemble(cx: &Cx<'_>, phase: &str, statuses: Statuses) -> PodStatus {
    let view = cx.view;
    let newest = view.sandboxes.iter().max_by_key(|s| (s.attempt, s.created_at));
    let ips = newest.map(|s| s.pod_ips(Some(cx.spec), view.node)).unwrap_or_default();
    let stored = view.status;
    let (pod_ip, pod_ips) = if ips.is_empty() {
        (stored.pod_ip.clone(), stored.pod_ips.clone())
    } else {
        let list = ips.iter().map(|ip| PodIP { ip: ip.clone() }).collect();
        (ips.first().cloned(), Some(list))
    };
    let host_ips = &view.node.host_ips;
    let conditions = conditions(cx, phase, &statuses);
    let list = |statuses: Vec<ContainerStatus>| (!statuses.is_empty()).then_some(statuses);
    PodStatus {
        phase: Some(phase.to_owned()),
        conditions: Some(conditions),
        host_ip: host_ips.first().cloned(),
        host_ips: Some(host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        pod_ip,
        pod_ips,
        start_time: start_time(view).map(to_api_time),
        init_container_statuses: list(statuses.init),
        container_statuses: list(statuses.regular),
        ephemeral_container_statuses: list(statuses.ephemeral),
        resources: cx.spec.resources.clone(),
        allocated_resources: cx.spec.resources.as_ref().and_then(|resources| resources.requests.clone()),
        observed_generation: view.pod.metadata.generation,
        reason: stored.reason.clone(),
        message: stored.message.clone(),
        // Other components own the following fields.
        qos_class: stored.qos_class.clone(),
        nominated_node_name: stored.nominated_node_name.clone(),
        resize: stored.resize.clone(),
        volume_health: stored.volume_health.clone(),
        resource_claim_statuses: stored.resource_claim_statuses.clone(),
        extended_resource_claim_status: stored.extended_resource_claim_status.clone(),
        node_allocatable_resource_claim_statuses: stored.node_allocatable_resource_claim_statuses.clone(),
    }
}

fn container_status(
    cx: &Cx<'_>,
    kind: ContainerKind,
    container: &Container,
    decision: Option<&ContainerAction<'_>>,
) -> ContainerStatus {
    let known = stored_container_status(cx.view.status, kind, &container.name);
    let latest = cx.latest_record(&container.name);
    let lost = known.filter(|s| latest.is_none() && has_run(s));
    let (state, last_state) = states(cx, kind, container, decision, known);
    let running = latest.filter(|r| r.state == ContainerPhase::Running);
    let done_init =
        kind == ContainerKind::Init && state.terminated.as_ref().is_some_and(|t| t.exit_code == 0);
    let ready = done_init
        || !matches!(kind, ContainerKind::Init | ContainerKind::Ephemeral)
            && running.is_some_and(|r| cx.is_ready(container, r));
    let resources = match running {
        Some(record) => resize::applied_resources(cx, record, container),
        None => container.resources.as_ref(),
    };
    let resources = resources.filter(|given| given.requests.is_some() || given.limits.is_some()).cloned();
    // A pod can only be resized if its running containers report `resources`, even empty ones.
    let resources = resources.or_else(|| running.map(|_| ResourceRequirements::default()));
    let image = container.image.clone().unwrap_or_default();
    ContainerStatus {
        name: container.name.clone(),
        container_id: latest
            .map(|r| container_id(cx, r))
            .or_else(|| lost.and_then(|s| s.container_id.clone())),
        image: latest.map(|r| r.image.clone()).filter(|i| !i.is_empty()).unwrap_or(image),
        image_id: latest
            .map(|r| r.image_id.clone())
            .or_else(|| lost.map(|s| s.image_id.clone()))
            .unwrap_or_default(),
        restart_count: latest
            .map(|r| i32::try_from(r.attempt).unwrap_or(i32::MAX))
            .or_else(|| lost.map(|s| s.restart_count))
            .unwrap_or(0),
        ready,
        started: Some(running.is_some_and(|r| cx.is_started(container, r))),
        state: Some(state),
        last_state,
        allocated_resources: resources.as_ref().and_then(|resources| resources.requests.clone()),
        resources,
        volume_mounts: volume_mounts(container),
        ..ContainerStatus::default()
    }
}

/// The container's mount statuses. Recursive read-only is always reported as `Disabled`.
fn volume_mounts(container: &Container) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref().filter(|mounts| !mounts.is_empty())?;
    let status = |mount: &VolumeMount| {
        let read_only = mount.read_only.filter(|read_only| *read_only);
        VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            read_only,
            recursive_read_only: read_only.map(|_| "Disabled".to_owned()),
            ..VolumeMountStatus::default()
        }
    };
    Some(mounts.iter().map(status).collect())
}

/// The container's state and the state before it.
fn states(
    cx: &Cx<'_>,
    kind: ContainerKind,
    container: &Container,
    decision: Option<&ContainerAction<'_>>,
    known: Option<&ContainerStatus>,
) -> (ContainerState, Option<ContainerState>) {
    let waiting = || waiting_state(cx, kind, container, decision);
    match cx.latest_record(&container.name) {
        Some(record) => {
            let previous = cx
                .previous_record(&container.name)
                .map(|r| terminated_state(terminated(cx, r, known)))
                .or_else(|| carried_over(cx, record, known));
            let failed = cx.view.state.failures.contains_key(&container.name) || missing_volume(cx).is_some();
            let outdated = cx.is_outdated(record);
            match (record.state, is_waiting_after_exit(decision, failed, outdated)) {
                (ContainerPhase::Running, _) => (running_state(record), previous),
                (ContainerPhase::Exited, false) => {
                    (terminated_state(terminated(cx, record, known)), previous)
                }
                (ContainerPhase::Exited, true) => {
                    (waiting(), Some(terminated_state(terminated(cx, record, known))))
                }
                _ => (waiting(), previous),
            }
        }
        None => match known.filter(|s| has_run(s)) {
            None => (waiting(), None),
            Some(lost) => {
                let end = terminated_state(lost_termination(lost));
                match decision {
                    None | Some(ContainerAction::Done) => (end, lost.last_state.clone()),
                    Some(_) => (waiting(), Some(end)),
                }
            }
        },
    }
}

/// Whether an exited container is reported as waiting. `failed`: its last start failed; `outdated`: it
/// predates a restart of all containers.
fn is_waiting_after_exit(decision: Option<&ContainerAction<'_>>, failed: bool, outdated: bool) -> bool {
    match decision {
        Some(ContainerAction::CrashBackoff { .. } | ContainerAction::Failed(_)) => true,
        Some(ContainerAction::Start { .. }) => failed || outdated,
        Some(ContainerAction::Blocked) => outdated,
        _ => false,
    }
}

/// The `lastState` for `record` from the stored status, if the runtime no longer has its predecessor.
fn carried_over(
    cx: &Cx<'_>,
    record: &ContainerRecord,
    known: Option<&ContainerStatus>,
) -> Option<ContainerState> {
    let known = known.filter(|s| has_run(s))?;
    if known.container_id.as_deref() == Some(container_id(cx, record).as_str()) {
        return known.last_state.clone();
    }
    (record.attempt > 0).then(|| terminated_state(lost_termination(known)))
}

fn waiting_state(
    cx: &Cx<'_>,
    kind: ContainerKind,
    container: &Container,
    decision: Option<&ContainerAction<'_>>,
) -> ContainerState {
    let failure = cx.view.state.failures.get(&container.name);
    let missing = missing_volume(cx);
    let (state_reason, message) = match (decision, failure) {
        _ if missing.is_some() => (reason::VOLUME_MISSING, missing.map(str::to_owned)),
        (Some(ContainerAction::CrashBackoff { delay_s, .. }), _) => {
            let message = crash_message(cx.view.pod, &container.name, *delay_s);
            (reason::CRASH_LOOP_BACK_OFF, Some(message))
        }
        (Some(ContainerAction::Failed(_) | ContainerAction::Start { .. }), Some(failure)) => {
            match failure_reason(failure, container, cx.view.now) {
                // The conformance suite accepts no other reason for an init container that has not failed.
                (reason::COMPILING, message)
                    if !matches!(kind, ContainerKind::Regular | ContainerKind::Ephemeral) =>
                {
                    (creating_reason(cx, kind), message)
                }
                failed => failed,
            }
        }
        _ => (creating_reason(cx, kind), mount_failure(cx).map(|failure| failure.message.clone())),
    };
    ContainerState {
        waiting: Some(ContainerStateWaiting { reason: Some(state_reason.to_owned()), message }),
        ..ContainerState::default()
    }
}

/// The message of the mount failure, if a missing volume prevents all containers from starting.
fn missing_volume<'a>(cx: &Cx<'a>) -> Option<&'a str> {
    let failure = mount_failure(cx).filter(|failure| failure.reason == reason::VOLUME_MISSING)?;
    Some(failure.message.as_str())
}

/// Kubernetes reports this only in an event, but the status of a rollout is derived from pods.
fn mount_failure<'a>(cx: &Cx<'a>) -> Option<&'a Failure> {
    match &cx.view.state.volumes {
        Volumes::Failed(failure) => Some(failure),
        _ => None,
    }
}

/// A container's waiting reason when nothing has failed.
fn creating_reason(cx: &Cx<'_>, kind: ContainerKind) -> &'static str {
    if cx.is_restarting_all() {
        return reason::RESTARTING_ALL_CONTAINERS;
    }
    let has_init = cx.spec.init_containers.as_ref().is_some_and(|list| !list.is_empty());
    if kind == ContainerKind::Regular && !has_init || cx.init_passed() {
        reason::CONTAINER_CREATING
    } else {
        reason::POD_INITIALIZING
    }
}

fn failure_reason(
    failure: &Failure,
    container: &Container,
    now: Timestamp,
) -> (&'static str, Option<String>) {
    let shown_until = add_seconds(failure.failed_at, PULL_ERROR_SHOWN_S);
    if failure.reason != reason::ERR_IMAGE_PULL || now < shown_until {
        return (failure.reason, Some(failure.message.clone()));
    }
    let image = failure.image(container);
    let message = format!("Back-off pulling image \"{image}\": {}: {}", failure.reason, failure.message);
    (reason::IMAGE_PULL_BACK_OFF, Some(message))
}

fn crash_message(pod: &Pod, container: &str, delay_s: i64) -> String {
    let pod = full_name(pod);
    format!("back-off {} restarting failed container={container} pod={pod}", go_duration(delay_s))
}

/// Marks a container that will never start as terminated.
fn mark_terminated(status: &mut ContainerStatus) {
    if termination(status).is_some() {
        return;
    }
    status.ready = false;
    status.started = Some(false);
    status.state = Some(terminated_state(ContainerStateTerminated {
        exit_code: LOST_EXIT_CODE,
        reason: Some(reason::CONTAINER_STATUS_UNKNOWN.to_owned()),
        message: Some("The container could not be located when the pod was terminated".to_owned()),
        ..ContainerStateTerminated::default()
    }));
}

fn running_state(record: &ContainerRecord) -> ContainerState {
    let started_at = record.started_at.map(to_api_time);
    ContainerState { running: Some(ContainerStateRunning { started_at }), ..ContainerState::default() }
}

fn terminated_state(end: ContainerStateTerminated) -> ContainerState {
    ContainerState { terminated: Some(end), ..ContainerState::default() }
}

/// A container's terminated state; `known` is its previously reported status.
fn terminated(
    cx: &Cx<'_>,
    record: &ContainerRecord,
    known: Option<&ContainerStatus>,
) -> ContainerStateTerminated {
    let id = container_id(cx, record);
    let reported = known.into_iter().flat_map(|status| [&status.state, &status.last_state]).flatten();
    let mut reported = reported.filter_map(|state| state.terminated.as_ref());
    // Only the last restart is tracked; for earlier ones, the stored status shows whom they stopped.
    let was_victim = reported.any(|end| {
        end.container_id.as_ref() == Some(&id)
            && end.reason.as_deref() == Some(reason::RESTARTING_ALL_CONTAINERS)
    });
    let state_reason = match (record.reason.as_str(), record.exit_code) {
        _ if was_victim || cx.was_stopped_for_restart(record) => reason::RESTARTING_ALL_CONTAINERS,
        ("", 0) => reason::COMPLETED,
        ("", _) => reason::ERROR,
        (given, _) => given,
    };
    ContainerStateTerminated {
        container_id: Some(id),
        exit_code: record.exit_code,
        reason: Some(state_reason.to_owned()),
        message: (!record.message.is_empty()).then(|| record.message.clone()),
        started_at: record.started_at.map(to_api_time),
        finished_at: record.finished_at.map(to_api_time),
        ..ContainerStateTerminated::default()
    }
}

/// The terminated state of a container that the runtime no longer has, from its stored status.
fn lost_termination(stored: &ContainerStatus) -> ContainerStateTerminated {
    if let Some(end) = termination(stored) {
        return end.clone();
    }
    let waiting = stored.state.as_ref().is_some_and(|s| s.waiting.is_some());
    let before = stored.last_state.as_ref().and_then(|s| s.terminated.as_ref());
    if let (true, Some(end)) = (waiting, before) {
        return end.clone();
    }
    let running = stored.state.as_ref().and_then(|s| s.running.as_ref());
    ContainerStateTerminated {
        container_id: stored.container_id.clone(),
        exit_code: LOST_EXIT_CODE,
        reason: Some(reason::CONTAINER_STATUS_UNKNOWN.to_owned()),
        message: Some("The container could not be located when the pod was synced".to_owned()),
        started_at: running.and_then(|r| r.started_at.clone()),
        ..ContainerStateTerminated::default()
    }
}

fn termination(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    status.state.as_ref().and_then(|s| s.terminated.as_ref())
}

fn container_id(cx: &Cx<'_>, record: &ContainerRecord) -> String {
    format!("{}://{}", cx.view.node.runtime_name, record.id)
}

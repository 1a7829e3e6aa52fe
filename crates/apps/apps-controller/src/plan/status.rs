//! Computes the status of an App.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use coracle_apps_types::validation::validate_for_image;
use coracle_apps_types::{
    AppStatus, AppType, Condition, ConditionStatus, Crash, MessagingReport, MessagingStatus, NodeCounts,
    Phase, Release, condition, names, reason,
};
use coracle_objects::autonomy::is_pod_away;
use coracle_objects::gateway::INGRESS_PORTS;
use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use coracle_objects::pod::{node_name, reason as pod_reason};
use coracle_objects::storage::LAST_BACKUP;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Pod;

use super::changes::Changes;
use super::context::Context;
use super::snapshot::Problem;
use super::{progress, releases, restore, rollout, routes, runs, schedules};

/// The nodes that are recorded as having logs. Earlier ones are forgotten.
const LOG_NODES_MAX: usize = 16;
/// The pods whose messaging problems are listed. Others are only counted.
const MESSAGING_PODS_MAX: usize = 10;
/// Messages can quote what a tenant's module or registry has sent. Longer ones are truncated.
const MESSAGE_CHARS_MAX: usize = 2048;
/// The exit reasons of containers that were running when their node or runtime stopped.
const LOST_REASONS: [&str; 2] = ["Unknown", pod_reason::CONTAINER_STATUS_UNKNOWN];

/// A condition without its type and times.
#[derive(Clone)]
pub(super) struct State {
    pub(super) status: ConditionStatus,
    reason: String,
    message: String,
}

impl State {
    pub(super) fn holds(reason: &'static str, message: &str) -> Self {
        Self::new(ConditionStatus::True, Problem::new(reason, message))
    }

    pub(super) fn failed(problem: Problem) -> Self {
        Self::new(ConditionStatus::False, problem)
    }

    pub(super) fn unknown(problem: Problem) -> Self {
        Self::new(ConditionStatus::Unknown, problem)
    }

    fn new(status: ConditionStatus, problem: Problem) -> Self {
        Self { status, reason: problem.reason.to_owned(), message: problem.message }
    }
}

/// `creation` is why the spec has no release, and `obstacle` is what the pending release waits for.
pub(super) fn compute(
    context: &Context<'_>,
    changes: &Changes<'_>,
    creation: Option<Problem>,
    obstacle: Option<Problem>,
) -> AppStatus {
    let earlier = &context.app.status;
    let latest = context.snapshot.history.latest();
    let release = latest.filter(|release| release.spec.template == context.app.spec.template);

    let released = released(release, creation, obstacle);
    let available = available(context, changes);
    let ready = ready(context, changes, &released, &available);
    let secret_names = secret_names(context, &released);
    let conditions =
        [(condition::READY, ready), (condition::RELEASED, released), (condition::AVAILABLE, available)];

    let hosts = routes::host_statuses(context, changes);
    let gateway = if hosts.is_empty() { None } else { gateway_address(context) };

    let replicas: Vec<&Pod> = context.replicas().filter(|pod| object::is_active(pod)).collect();
    let containers = replicas.iter().filter_map(|pod| progress::container(pod));
    let volume_claim = context.current().and_then(Release::data_claim);
    let claim = volume_claim.as_deref().and_then(|name| context.claim(name));

    AppStatus {
        observed_generation: context.app.metadata.generation.unwrap_or(0),
        conditions: conditions
            .map(|(type_, state)| condition(context, &earlier.conditions, type_, state))
            .into(),
        type_: context.current().map(Release::app_type).or(context.app.spec.template.type_),
        release: release.map(|release| release.spec.number),
        serving_release: context.serving.map(|release| release.spec.number),
        desired_replicas: desired_replicas(context),
        replicas: count(replicas.len()),
        ready_replicas: count(replicas.iter().filter(|pod| object::is_ready(pod)).count()),
        selector: format!("{}={}", names::REPLICA_LABEL, context.name),
        nodes: nodes(context),
        url: gateway.as_ref().and_then(|_| context.hosts.url()),
        hosts,
        default_hosts: context.hosts.defaults.clone(),
        gateway,
        restarts: containers.fold(0, |sum, container| sum.saturating_add(container.restart_count)),
        last_crash: crashes(&replicas).chain(earlier.last_crash.clone()).max_by_key(|one| one.time),
        messaging: messaging(&replicas),
        schedules: schedules::statuses(context),
        last_run: runs::last_run(context),
        secret_names,
        last_backup: claim.and_then(|claim| object::annotation(&claim.metadata, LAST_BACKUP)?.parse().ok()),
        volume_claim,
        restore: restore::status(context),
        log_nodes: log_nodes(context),
    }
}

/// Builds a condition. Its transition time is retained from `earlier` while its status is the same.
pub(super) fn condition(
    context: &Context<'_>,
    earlier: &[Condition],
    type_: &str,
    state: State,
) -> Condition {
    let same = earlier.iter().find(|one| one.type_ == type_ && one.status == state.status);
    let now = Timestamp::from_second(context.now.as_second()).unwrap_or(context.now);
    Condition {
        type_: type_.to_owned(),
        status: state.status,
        reason: state.reason,
        message: truncate(&state.message),
        observed_generation: context.app.metadata.generation.unwrap_or(0),
        last_transition_time: same.map_or(now, |same| same.last_transition_time),
    }
}

fn released(release: Option<&Release>, creation: Option<Problem>, obstacle: Option<Problem>) -> State {
    let Some(release) = release else {
        return match creation {
            Some(problem) if problem.reason == FailureReason::RegistryUnavailable.as_str() => {
                State::unknown(problem)
            }
            Some(problem) => State::failed(problem),
            None => State::unknown(Problem::new(reason::NO_IMAGE, "waiting for an image")),
        };
    };
    match (obstacle, release.status.phase) {
        (Some(obstacle), _) => State::unknown(obstacle),
        (None, Phase::Failed) => State {
            status: ConditionStatus::False,
            reason: release.status.reason.clone().unwrap_or_default(),
            message: release.status.message.clone().unwrap_or_default(),
        },
        (None, _) => State::holds(reason::READY, &format!("release {} is serving", release.spec.number)),
    }
}

fn available(context: &Context<'_>, changes: &Changes<'_>) -> State {
    if context.app.spec.suspend {
        let is_stopped = context.replicas().all(object::is_finished);
        let problem = match is_stopped && !changes.writes_kind("Deployment") {
            true => Problem::new(reason::SUSPENDED, "the application is stopped"),
            false => Problem::new(reason::STOPPING, "waiting for the pods to stop"),
        };
        return State::failed(problem);
    }
    let Some(release) = context.deployed else {
        return State::failed(Problem::new(reason::NO_RELEASE, "no release is serving"));
    };
    if release.app_type() == AppType::Job {
        let idle = || State::holds(reason::IDLE, "the job runs on request or on its schedules");
        return runs::first_obstacle(context).map_or_else(idle, State::failed);
    }

    // A pod that was evicted is replaced. One that a device has rolled back remains as the record of that.
    let pods = context.replicas().filter(|pod| !object::is_deleting(&pod.metadata));
    let pods = pods.filter(|pod| names::release_of(&pod.metadata) == Some(release.spec.number));
    let mut failures = pods.filter_map(|pod| Some((pod, health::failure(pod)?)));
    let is_relevant = |pod: &Pod, reason| match reason {
        FailureReason::Interrupted => false,
        FailureReason::UpdateFailed => true,
        _ => !object::is_finished(pod),
    };
    if let Some((pod, failure)) = failures.find(|(pod, failure)| is_relevant(pod, failure.reason)) {
        return State::failed(progress::describe_failure(pod, &failure));
    }

    let is_written = !changes.writes_kind("Deployment") && !changes.writes_kind("DaemonSet");
    let is_running = is_written && !restore::is_switching(context);
    match (release.spec.template.is_per_node(), context.daemon_set(), context.deployment()) {
        (true, Some(set), _) if is_running && are_nodes_updated(context, set) => {
            State::holds(reason::READY, "")
        }
        (false, _, Some(deployment))
            if is_running
                && rollout::is_rolled_out(deployment)
                && !context.must_stop(release, "ReplicaSet") =>
        {
            // The Deployment's status can still count pods that were deleted.
            let ready = context.active_replicas(release).iter().filter(|pod| object::is_ready(pod)).count();
            match deployment.spec.replicas {
                Some(0) => State::holds(reason::IDLE, "the application is scaled to zero"),
                desired if desired <= Some(count(ready)) => State::holds(reason::READY, ""),
                _ => State::failed(not_ready(context, release)),
            }
        }
        _ => State::failed(not_ready(context, release)),
    }
}

/// Whether every node that is online runs the current template.
fn are_nodes_updated(context: &Context<'_>, set: &DaemonSet) -> bool {
    let status = rollout::node_status(context, set);
    status.observed && status.updated > 0 && status.pending == 0 && status.failed == 0
}

fn not_ready(context: &Context<'_>, release: &Release) -> Problem {
    if let Some(problem) = context.deployment().and_then(rollout::replica_failure) {
        return problem;
    }
    if let Some(cause) = context.daemon_set().and_then(|set| context.pod_rejection(set)) {
        return Problem::new(reason::REJECTED, cause);
    }
    match context.active_replicas(release).into_iter().find(|pod| !object::is_ready(pod)) {
        Some(pod) if is_pod_away(pod) => Problem::new(
            reason::NODE_OFFLINE,
            format!("node {} is offline", node_name(pod).unwrap_or_default()),
        ),
        Some(pod) if let Some(cause) = progress::unschedulable(pod) => {
            Problem::new(reason::UNSCHEDULABLE, format!("waiting for a node: {cause}"))
        }
        // More detail would cost a write for each step of each start.
        _ => Problem::new(reason::STARTING, "waiting for the pods to become ready"),
    }
}

fn ready(context: &Context<'_>, changes: &Changes<'_>, released: &State, available: &State) -> State {
    if released.status != ConditionStatus::True {
        return State { status: ConditionStatus::False, ..released.clone() };
    }
    // Each host has its own conditions.
    if let Some(problem) = changes.problem(|kind| kind != "Ingress") {
        return State::failed(problem);
    }
    // The settings that belong to the App can change without a release, and so without the check for one.
    let checked = context.serving.map(|release| validate_for_image(&context.app.spec, release.spec.traits));
    if let Some(Err(error)) = checked {
        return State::failed(Problem::new(reason::INVALID_SETTINGS, error));
    }
    // Clients use the URL as soon as the App is ready. A host that has failed does not delay that.
    if available.status == ConditionStatus::True
        && let Some(pending) = routes::pending_route(context, changes)
    {
        return State { status: ConditionStatus::False, ..pending };
    }
    available.clone()
}

fn gateway_address(context: &Context<'_>) -> Option<String> {
    let gateway = context.snapshot.routing.gateway.as_ref()?;
    let port = (*gateway.ports.node.get(&INGRESS_PORTS[0])?)?;
    Some(SocketAddr::new(gateway.address, port).to_string())
}

fn desired_replicas(context: &Context<'_>) -> i32 {
    let replicas = context.deployment().and_then(|deployment| deployment.spec.replicas);
    let nodes = context.daemon_set().and_then(|set| Some(set.status.as_ref()?.desired_number_scheduled));
    replicas.unwrap_or(0).saturating_add(nodes.unwrap_or(0))
}

fn nodes(context: &Context<'_>) -> Option<NodeCounts> {
    context.current().filter(|release| release.spec.template.is_per_node())?;
    let status = context.daemon_set().map(|set| rollout::node_status(context, set)).unwrap_or_default();
    let count = |nodes: usize| u32::try_from(nodes).unwrap_or(u32::MAX);
    let recorded = context.snapshot.history.latest().map_or(0, |latest| latest.status.failed_nodes);
    Some(NodeCounts {
        updated: count(status.updated),
        pending: count(status.pending),
        failed: count(status.failed).max(recorded),
        offline: count(status.offline),
        deferred: count(status.deferred),
    })
}

fn messaging(replicas: &[&Pod]) -> Option<MessagingStatus> {
    let degraded = replicas
        .iter()
        .filter_map(|pod| Some((*pod, object::pod_condition(pod, health::MESSAGING_DEGRADED)?)));
    let mut degraded: Vec<_> = degraded.collect();
    if degraded.is_empty() {
        return None;
    }

    degraded.sort_by_key(|(pod, condition)| (&condition.last_transition_time, &pod.metadata.name));
    let reports = degraded.iter().take(MESSAGING_PODS_MAX).map(|(pod, condition)| MessagingReport {
        pod: object::name(&pod.metadata).to_owned(),
        node: node_name(pod).unwrap_or_default().to_owned(),
        reason: truncate(condition.reason.as_deref().unwrap_or_default()),
        message: truncate(condition.message.as_deref().unwrap_or_default()),
    });
    Some(MessagingStatus { degraded_pods: count(degraded.len()), pods: reports.collect() })
}

/// Omits pods that are being replaced, because a device stops those before they are deleted.
fn crashes(replicas: &[&Pod]) -> impl Iterator<Item = Crash> {
    let replaced: BTreeSet<&str> =
        replicas.iter().filter_map(|pod| coracle_device_rollout::predecessor_uid(pod)).collect();
    replicas
        .iter()
        .filter(move |pod| !replaced.contains(object::uid(&pod.metadata)))
        .filter_map(|pod| crash(pod))
}

/// The last exit of a replica's container that its node has not caused.
fn crash(pod: &Pod) -> Option<Crash> {
    let container = progress::container(pod)?;
    let mut exits = [&container.state, &container.last_state].into_iter().flatten();
    let exit = exits.find_map(|state| state.terminated.as_ref())?;
    let reason = exit.reason.clone().unwrap_or_default();
    if LOST_REASONS.contains(&reason.as_str()) || coracle_device_rollout::has_failed(pod) {
        return None;
    }
    Some(Crash {
        pod: object::name(&pod.metadata).to_owned(),
        release: names::release_of(&pod.metadata),
        time: exit.finished_at.as_ref()?.0,
        exit_code: exit.exit_code,
        reason,
        message: truncate(exit.message.as_deref().and_then(|text| text.lines().next()).unwrap_or_default()),
    })
}

/// The names of the secret variables that the next change builds on. That is the serving release if the spec has failed.
fn secret_names(context: &Context<'_>, released: &State) -> Vec<String> {
    let template = match context.serving {
        Some(serving) if released.status == ConditionStatus::False => &serving.spec.template,
        _ => &context.app.spec.template,
    };
    let mut secrets = releases::owned_secrets(context);
    let secret = secrets.find(|secret| secret.metadata.name == template.secret_variables);
    secret.iter().flat_map(|secret| secret.data.iter().flatten()).map(|(name, _)| name.clone()).collect()
}

/// Adds the nodes of the current pods. When the list is full, nodes without a pod are replaced, oldest first.
fn log_nodes(context: &Context<'_>) -> Vec<String> {
    let mut nodes = context.app.status.log_nodes.clone();
    let current: BTreeSet<&str> = context.pods().filter_map(node_name).collect();
    for node in &current {
        if nodes.iter().any(|known| known == node) {
            continue;
        }
        if nodes.len() >= LOG_NODES_MAX {
            let Some(oldest) = nodes.iter().position(|known| !current.contains(known.as_str())) else {
                break;
            };
            nodes.remove(oldest);
        }
        nodes.push((*node).to_owned());
    }
    nodes
}

fn count(pods: usize) -> i32 {
    i32::try_from(pods).unwrap_or(i32::MAX)
}

fn truncate(text: &str) -> String {
    text.chars().take(MESSAGE_CHARS_MAX).collect()
}

//! Decides whether the pods of a release have replaced the previous ones.

use std::sync::Arc;

use coracle_apps_types::{AppType, Phase, Release, ReleaseStatus, names, reason};
use coracle_device_rollout::status::RolloutStatus;
use coracle_device_rollout::{crash_in_rollout, is_unconfirmed};
use coracle_objects::autonomy::is_pod_away;
use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use coracle_objects::pod::node_name;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};

use super::changes::Changes;
use super::context::Context;
use super::pods::PROBE_PERIOD;
use super::progress::{self, STUCK_PATIENCE, Verdict, Wait, entering, failed};
use super::snapshot::Problem;
use super::trial::WORKER_OBSERVATION;

/// Decides the next step of a release in the phase `RollingOut`.
pub(super) fn judge(context: &Context<'_>, changes: &Changes<'_>, release: &Release) -> Verdict {
    let served = ReleaseStatus { served_at: Some(context.now), ..entering(release, Phase::Serving) };
    let unfinished = match release.app_type() {
        AppType::Job => {
            let is_busy = changes.writes_kind("CronJob") || !context.volume_rivals(release).is_empty();
            is_busy.then(|| starting("the job to be updated").into())
        }
        _ if release.spec.template.is_per_node() => judge_nodes(context, release, &served),
        _ => judge_replicas(context, changes, release),
    };
    unfinished.or_else(|| judge_triggers(context, release, &served)).unwrap_or(Verdict::Next(served))
}

/// Whether a Deployment has only available pods of its current template, by the rules of `kubectl rollout status`.
pub(super) fn is_rolled_out(deployment: &Deployment) -> bool {
    let Some(status) = &deployment.status else { return false };
    let desired = deployment.spec.replicas.unwrap_or(1);
    let counts = [status.replicas, status.updated_replicas, status.available_replicas];
    status.observed_generation >= deployment.metadata.generation
        && counts.iter().all(|count| count.unwrap_or(0) == desired)
}

/// Why admission rejects a Deployment's pods.
pub(super) fn replica_failure(deployment: &Deployment) -> Option<Problem> {
    let mut conditions = deployment.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let failure = conditions.find(|condition| {
        condition.type_.as_deref() == Some("ReplicaFailure") && condition.status.as_deref() == Some("True")
    })?;
    Some(Problem::new(reason::REJECTED, failure.message.as_deref().unwrap_or_default()))
}

/// The progress of the App's DaemonSet on each node.
pub(super) fn node_status(context: &Context<'_>, set: &DaemonSet) -> RolloutStatus {
    let revisions: Vec<_> = context.snapshot.revisions.iter().map(Arc::as_ref).collect();
    let pods: Vec<_> = context.replicas().collect();
    RolloutStatus::new(set, &revisions, &pods)
}

/// `None` once the Deployment's rollout is complete.
fn judge_replicas(context: &Context<'_>, changes: &Changes<'_>, release: &Release) -> Option<Verdict> {
    let pods = context.active_replicas(release);
    if let Some(verdict) = progress::judge_failures(release, &pods) {
        return Some(verdict);
    }
    let deployment = context.deployment().filter(|deployment| runs(&deployment.spec.template, release));
    let is_settled = !changes.writes_kind("Deployment") && !context.must_stop(release, "ReplicaSet");
    if is_settled && deployment.is_some_and(is_rolled_out) {
        let is_leaving = has_outdated_endpoints(context, &pods);
        return is_leaving.then(|| starting("the previous release to leave the Service").into());
    }

    // Until the trial pod has exited, its resources can keep the new pods from being created or scheduled.
    if context.has_running_trial() {
        return Some(Wait::new(reason::STOPPING, "waiting for the trial pod to stop").into());
    }
    if let Some(problem) = deployment.and_then(replica_failure) {
        let wait = Wait::new(problem.reason, format!("waiting for a pod to be created: {}", problem.message));
        return Some(wait.at_most(STUCK_PATIENCE).into());
    }
    let wait = match pods.iter().find(|pod| !object::is_ready(pod)) {
        Some(pod) => wait_for_pod(context, release, pod),
        None => starting("the pods to be replaced"),
    };
    Some(wait.into())
}

/// Whether the Service still sends requests to pods other than these.
fn has_outdated_endpoints(context: &Context<'_>, pods: &[&Pod]) -> bool {
    let slices = context.snapshot.endpoint_slices.iter();
    let ready = slices.flat_map(|slice| slice.endpoints.iter().flatten()).filter(|endpoint| {
        endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
    });
    // The pods of a previous DaemonSet are deleted only after this release has started to serve.
    let has_daemon_set = context.daemon_set().is_some();
    let mut targets = ready.filter_map(|endpoint| endpoint.target_ref.as_ref()?.name.as_deref());
    !has_daemon_set && targets.any(|name| pods.iter().all(|pod| object::name(&pod.metadata) != name))
}

/// `None` once every node that is online has the release. Offline nodes get it when they return, and
/// others when they have disk space.
fn judge_nodes(context: &Context<'_>, release: &Release, served: &ReleaseStatus) -> Option<Verdict> {
    let Some(set) = context.daemon_set().filter(|set| runs(&set.spec.template, release)) else {
        return Some(starting("the nodes to be updated").into());
    };
    let status = node_status(context, set);
    let number = Some(release.spec.number);
    let pods: Vec<&Pod> =
        context.replicas().filter(|pod| names::release_of(&pod.metadata) == number).collect();

    let failures: Vec<Problem> = pods.iter().filter_map(|pod| node_failure(set, &status, pod)).collect();
    if let Some(first) = failures.first() {
        let failed_nodes = u32::try_from(failures.len()).unwrap_or(u32::MAX);
        return Some(Verdict::Next(ReleaseStatus { failed_nodes, ..failed(release, first.clone()) }));
    }

    // A device times its replacement itself. Nothing times a node's first pod, or a pod on any other node.
    let is_unhealthy = |pod: &&&Pod| {
        let is_running = progress::container(pod).is_some_and(progress::is_running);
        is_running
            && object::is_active(pod)
            && !object::is_ready(pod)
            && !is_pod_away(pod)
            && !is_unconfirmed(pod)
    };
    if let Some(pod) = pods.iter().find(is_unhealthy) {
        return Some(wait_for_pod(context, release, pod).into());
    }

    // The counts can still describe the previous revision, whose pods would pass for updated ones.
    let RolloutStatus { observed, updated, pending, offline, .. } = status;
    let started = pods.iter().filter(|pod| object::is_active(pod) && !is_unconfirmed(pod)).count();
    if pending > 0 {
        if let Some(pod) =
            pods.iter().find(|pod| object::is_active(pod) && progress::unschedulable(pod).is_some())
        {
            return Some(wait_for_pod(context, release, pod).into());
        }
        if let Some(cause) = context.pod_rejection(set) {
            let wait = Wait::new(reason::REJECTED, format!("waiting for a pod to be created: {cause}"));
            return Some(wait.at_most(STUCK_PATIENCE).into());
        }
    }
    let lacks_space = updated == 0 && status.deferred > 0;
    if !observed || pending > 0 || started < updated || lacks_space {
        let cause = status.nodes.iter().find(|node| !node.message.is_empty());
        let cause = cause.map(|node| format!("; node {}: {}", node.name, node.message)).unwrap_or_default();
        let remaining = pending + status.deferred;
        let nodes = if remaining == 1 { "node" } else { "nodes" };
        let what = format!("{remaining} {nodes} to be updated ({updated} updated, {offline} offline){cause}");
        return Some(starting(&what).forever().into());
    }
    if updated == 0 && status.failed == 0 {
        let wait = match offline {
            0 => Wait::new(reason::UNSCHEDULABLE, "waiting for a node that matches eachNode"),
            1 => Wait::new(reason::NODE_OFFLINE, "waiting for 1 offline node".to_owned()),
            _ => Wait::new(reason::NODE_OFFLINE, format!("waiting for {offline} offline nodes")),
        };
        return Some(wait.forever().into());
    }

    // Devices have observed their replacements already, but not their first pods.
    let is_unobserved = |pod: &&Pod| coracle_device_rollout::predecessor_uid(pod).is_none();
    if release.app_type() == AppType::Worker
        && !release.spec.traits.triggers
        && pods.iter().any(is_unobserved)
    {
        let wait = Wait::new(reason::OBSERVING, "waiting to see whether the pods keep running");
        return Some(wait.at_most(WORKER_OBSERVATION).then(served.clone()).into());
    }
    None
}

/// Why a release has failed on the node of one of its pods. Failing triggers get more time.
fn node_failure(set: &DaemonSet, status: &RolloutStatus, pod: &Pod) -> Option<Problem> {
    let node = node_name(pod)?;
    let failure = health::failure(pod);
    let is_failed = status.nodes.iter().any(|one| one.name == node && one.state == "Failed");
    let problem = match (failure, crash_in_rollout(set, pod)) {
        (Some(failure), _) if is_failed && failure.reason != FailureReason::TriggersFailing => {
            progress::describe_failure(pod, &failure)
        }
        // The device decides about a replacement.
        (_, Some(message)) if !is_unconfirmed(pod) => Problem::new(FailureReason::Crashed.as_str(), message),
        _ => return None,
    };
    Some(Problem::new(problem.reason, format!("on node {node}, {}", problem.message)))
}

/// `None` if the release has no triggers, or they have succeeded. A trigger that has had no event by the deadline does
/// not fail the release, because its broker may be unreachable or its schedule may not be due.
fn judge_triggers(context: &Context<'_>, release: &Release, served: &ReleaseStatus) -> Option<Verdict> {
    let pods = context.active_replicas(release);
    // Of several pods on one node, only one subscribes to a broker.
    if !release.spec.traits.triggers
        || pods.is_empty()
        || pods.iter().any(|pod| health::has_working_triggers(pod))
    {
        return None;
    }
    let failing = pods.iter().find_map(|pod| {
        let failure =
            health::failure(pod).filter(|failure| failure.reason == FailureReason::TriggersFailing)?;
        Some(failed(release, progress::describe_failure(pod, &failure)))
    });
    let wait = Wait::new(reason::OBSERVING, "waiting for the triggers to handle an event");
    let outcome = failing.unwrap_or_else(|| served.clone());
    Some(wait.at_most(release.spec.template.health_timeout()).then(outcome).into())
}

fn wait_for_pod(context: &Context<'_>, release: &Release, pod: &Pod) -> Wait {
    progress::wait_for_pod(context, release, pod, release.spec.template.health_timeout() + PROBE_PERIOD)
}

fn runs(template: &PodTemplateSpec, release: &Release) -> bool {
    template.metadata.as_ref().and_then(names::release_of) == Some(release.spec.number)
}

fn starting(what: &str) -> Wait {
    Wait::new(reason::STARTING, format!("waiting for {what}"))
}

//! A Deployment's status: sums over its ReplicaSets, and the three conditions `Available`,
//! `Progressing` and `ReplicaFailure`.

use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::object;
use coracle_objects::well_known::REVISION;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentCondition, DeploymentStatus, ReplicaSetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::revision;
use super::rollout::Rollout;
use crate::replicaset::plan::TERMINATING_REPLICAS_SINCE;

const AVAILABLE: &str = "Available";
const PROGRESSING: &str = "Progressing";
const REPLICA_FAILURE: &str = "ReplicaFailure";
/// The reason of `Progressing` once a rollout is complete; from then on no deadline runs.
const COMPLETE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
const PAUSED: &str = "DeploymentPaused";
const CREATE_ERROR: &str = "ReplicaSetCreateError";

/// Adds the status update, if it changed, and requeues for the progress deadline. The revision annotation is
/// written with the status so that it does not bump `metadata.generation`.
pub(super) fn update(rollout: &Rollout<'_>, plan: &mut Plan) {
    let deployment = &*rollout.snapshot.deployment;
    let old = deployment.status.clone().unwrap_or_default();
    let mut next = count(rollout);
    let mut conditions = old.conditions.clone().unwrap_or_default();
    available(rollout, &next, &mut conditions);
    if !object::is_deleting(&deployment.metadata) {
        progress(rollout, &old, &next, &mut conditions, plan);
        replica_failure(rollout, &mut conditions);
    }
    next.conditions = (!conditions.is_empty()).then_some(conditions);
    let number = rollout.new.as_ref().map(|new| revision::number(&new.set).to_string());
    let renumbered = number.filter(|n| object::annotation(&deployment.metadata, REVISION) != Some(n));
    if next != old || renumbered.is_some() {
        let mut changed = Deployment::clone(deployment);
        changed.status = Some(next);
        if let Some(number) = renumbered {
            changed.metadata.annotations.get_or_insert_default().insert(REVISION.into(), number);
        }
        plan.write(Write::update_status(&changed));
    }
}

/// Reports that the ReplicaSet `name` could not be created. The rest of the status stays as it is.
pub(super) fn report_creation_error(rollout: &Rollout<'_>, name: &str, error: &str, plan: &mut Plan) {
    let deployment = &*rollout.snapshot.deployment;
    let message = format!("Failed to create new replica set {name:?}: {error}");
    if progress_deadline_s(rollout).is_some() {
        let mut changed = deployment.clone();
        let conditions = changed.status.get_or_insert_default().conditions.get_or_insert_default();
        set_condition(conditions, condition(PROGRESSING, "False", CREATE_ERROR, &message, rollout.now));
        if changed.status != deployment.status {
            plan.write(Write::update_status(&changed));
        }
    }
    plan.event(object::reference(deployment), Severity::Warning, CREATE_ERROR, message);
}

fn progress_deadline_s(rollout: &Rollout<'_>) -> Option<i32> {
    rollout.spec.progress_deadline_seconds.filter(|seconds| *seconds != i32::MAX)
}

fn count(rollout: &Rollout<'_>) -> DeploymentStatus {
    let status = |planned: &super::PlannedSet| planned.set.status.clone().unwrap_or_default();
    let sum = |of: fn(&ReplicaSetStatus) -> i32| -> i32 {
        rollout.all_sets().map(|planned| of(&status(planned))).sum()
    };
    let desired: i32 = rollout.all_sets().map(super::PlannedSet::size).fold(0, i32::saturating_add);
    let available = sum(|status| status.available_replicas.unwrap_or(0));
    let some = |count: i32| (count > 0).then_some(count);
    DeploymentStatus {
        observed_generation: rollout.snapshot.deployment.metadata.generation,
        replicas: some(sum(|status| status.replicas)),
        updated_replicas: some(rollout.new.as_ref().map_or(0, |new| status(new).replicas)),
        ready_replicas: some(sum(|status| status.ready_replicas.unwrap_or(0))),
        available_replicas: some(available),
        unavailable_replicas: some(desired - available),
        terminating_replicas: (rollout.snapshot.version >= TERMINATING_REPLICAS_SINCE)
            .then(|| sum(|status| status.terminating_replicas.unwrap_or(0))),
        collision_count: (rollout.collisions > 0).then_some(rollout.collisions),
        conditions: None,
    }
}

fn available(rollout: &Rollout<'_>, next: &DeploymentStatus, conditions: &mut Vec<DeploymentCondition>) {
    let enough = next.available_replicas.unwrap_or(0) >= rollout.limits.min_available();
    let (status, reason, message) = if enough {
        ("True", "MinimumReplicasAvailable", "Deployment has minimum availability.")
    } else {
        ("False", "MinimumReplicasUnavailable", "Deployment does not have minimum availability.")
    };
    set_condition(conditions, condition(AVAILABLE, status, reason, message, rollout.now));
}

fn progress(
    rollout: &Rollout<'_>,
    old: &DeploymentStatus,
    next: &DeploymentStatus,
    conditions: &mut Vec<DeploymentCondition>,
    plan: &mut Plan,
) {
    let Some(deadline_s) = progress_deadline_s(rollout) else {
        conditions.retain(|existing| existing.type_.as_deref() != Some(PROGRESSING));
        return;
    };
    let now = rollout.now;
    let existing = conditions.iter().find(|existing| existing.type_.as_deref() == Some(PROGRESSING)).cloned();
    let reason = existing.as_ref().and_then(|existing| existing.reason.clone()).unwrap_or_default();
    let progressing =
        |status: &str, reason: &str, message: String| condition(PROGRESSING, status, reason, &message, now);
    if rollout.spec.paused == Some(true) {
        if reason != TIMED_OUT {
            set_condition(conditions, progressing("Unknown", PAUSED, "Deployment is paused".to_owned()));
        }
        return;
    }
    if reason == PAUSED {
        let message = "Deployment is resumed".to_owned();
        set_condition(conditions, progressing("Unknown", "DeploymentResumed", message));
        return;
    }
    let name = rollout.new.as_ref().map(|new| object::name(&new.set.metadata));
    let subject = match name {
        Some(name) => format!("ReplicaSet \"{name}\""),
        None => format!("Deployment \"{}\"", object::name(&rollout.snapshot.deployment.metadata)),
    };
    let created = rollout.new.as_ref().is_some_and(|new| new.old_size.is_none());
    if created {
        let message = format!("Created new replica set \"{}\"", name.unwrap_or_default());
        set_condition(conditions, progressing("True", "NewReplicaSetCreated", message));
        plan.requeue(object::after(now, i64::from(deadline_s) + 1));
        return;
    }
    if rollout.new.is_some() && existing.is_none() {
        let message = format!("Found new replica set \"{}\"", name.unwrap_or_default());
        set_condition(conditions, progressing("True", "FoundNewReplicaSet", message));
    }
    if next.replicas == next.updated_replicas && reason == COMPLETE {
        return;
    }
    let last = existing.as_ref().and_then(|existing| existing.last_update_time.as_ref()).map(|time| time.0);
    let deadline = object::after(last.unwrap_or(now), i64::from(deadline_s));
    if is_complete(rollout, next) {
        let message = format!("{subject} has successfully progressed.");
        set_condition(conditions, progressing("True", COMPLETE, message));
    } else if has_progressed(old, next) {
        let mut moved = progressing("True", "ReplicaSetUpdated", format!("{subject} is progressing."));
        if let Some(existing) = existing.filter(|existing| existing.status.as_deref() == Some("True")) {
            moved.last_transition_time = existing.last_transition_time;
        }
        conditions.retain(|existing| existing.type_.as_deref() != Some(PROGRESSING));
        conditions.push(moved);
        plan.requeue(object::after(now, i64::from(deadline_s) + 1));
    } else if reason == TIMED_OUT || (existing.is_some() && reason != COMPLETE && deadline < now) {
        let message = format!("{subject} has timed out progressing.");
        set_condition(conditions, progressing("False", TIMED_OUT, message));
    } else if reason != COMPLETE {
        plan.requeue(object::after(deadline, 1));
    }
}

fn is_complete(rollout: &Rollout<'_>, next: &DeploymentStatus) -> bool {
    let desired = rollout.limits.desired;
    let counts = [next.updated_replicas, next.replicas, next.available_replicas];
    rollout.new.is_some() && counts.iter().all(|count| count.unwrap_or(0) == desired)
}

fn has_progressed(old: &DeploymentStatus, next: &DeploymentStatus) -> bool {
    let outdated =
        |status: &DeploymentStatus| status.replicas.unwrap_or(0) - status.updated_replicas.unwrap_or(0);
    next.updated_replicas > old.updated_replicas
        || outdated(next) < outdated(old)
        || next.ready_replicas > old.ready_replicas
        || next.available_replicas > old.available_replicas
}

/// Copies a ReplicaSet's `ReplicaFailure` condition, preferring the new ReplicaSet's.
fn replica_failure(rollout: &Rollout<'_>, conditions: &mut Vec<DeploymentCondition>) {
    let failure = rollout.new.iter().chain(&rollout.old).find_map(|planned| {
        let status = planned.set.status.as_ref()?;
        status
            .conditions
            .iter()
            .flatten()
            .find(|existing| existing.type_.as_deref() == Some(REPLICA_FAILURE))
            .cloned()
    });
    match failure {
        None => conditions.retain(|existing| existing.type_.as_deref() != Some(REPLICA_FAILURE)),
        Some(failure) => {
            let reason = failure.reason.unwrap_or_default();
            let message = failure.message.unwrap_or_default();
            let copied = condition(
                REPLICA_FAILURE,
                &failure.status.unwrap_or_default(),
                &reason,
                &message,
                rollout.now,
            );
            set_condition(conditions, copied);
        }
    }
}

fn condition(kind: &str, status: &str, reason: &str, message: &str, now: Timestamp) -> DeploymentCondition {
    DeploymentCondition {
        type_: Some(kind.to_owned()),
        status: Some(status.to_owned()),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_update_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    }
}

/// Replaces a condition unless its status and reason are as before.
fn set_condition(conditions: &mut Vec<DeploymentCondition>, mut new: DeploymentCondition) {
    if let Some(at) = conditions.iter().position(|existing| existing.type_ == new.type_) {
        let existing = &conditions[at];
        if existing.status == new.status && existing.reason == new.reason {
            return;
        }
        if existing.status == new.status {
            new.last_transition_time = existing.last_transition_time.clone();
        }
        conditions.remove(at);
    }
    conditions.push(new);
}

//! Job: runs pods until enough of them have succeeded, or too many have failed.
//!
//! Each pod is counted exactly once: its finalizer is removed only after the status lists it as uncounted,
//! and the counters increase only once the finalizer is removed. When the outcome is known, the Job gets
//! `SuccessCriteriaMet` or `FailureTarget` and deletes its remaining pods. It becomes `Complete` or `Failed`
//! once all have terminated and are counted.

mod backoff;
mod indexes;
mod outcome;
mod per_index;
mod pods;
mod tally;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use coracle_api::Version;
use coracle_objects::action::{Action, Plan, Propagation, Severity, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

pub use self::backoff::Backoff;
use self::outcome::Verdict;
use self::tally::Tally;
use crate::pod_creation;
use crate::pod_creation::NamespacePods;

/// Keeps a pod until it has been counted.
pub const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// The index of a pod of an Indexed Job, as annotation and label.
pub const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// Pods created or deleted by one plan at most (kube-controller-manager's burst).
pub const BURST_PODS_MAX: usize = 500;
/// The first release in which a suspension clears `status.startTime`.
const SUSPENSION_CLEARS_START_SINCE: Version = Version::v1(36);

/// What a Job's decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The Job, if there is one of that name.
    pub job: Option<Arc<Job>>,
    /// The pods in its namespace that it controls or that are orphans; others are ignored.
    pub pods: Vec<Arc<Pod>>,
    /// Counts of all pods in its namespace.
    pub namespace_pods: NamespacePods,
    /// The pods tracked by a Job of that name ([`tracking_job_name`]), regardless of its uid.
    pub uncounted: Vec<Arc<Pod>>,
    /// Its recent failures, including those in `pods`.
    pub backoff: Backoff,
    /// The emulated release.
    pub version: Version,
}

/// The name of the Job that must still count this pod: its controller or, for an orphan, the Job in its
/// label.
#[must_use]
pub fn tracking_job_name(pod: &Pod) -> Option<&str> {
    if !tally::is_tracked(pod) {
        return None;
    }
    match object::controller_of(&pod.metadata) {
        Some(owner) => (owner.kind == "Job").then_some(owner.name.as_str()),
        None => pod.metadata.labels.as_ref()?.get(pods::JOB_NAME[0]).map(String::as_str),
    }
}

/// Plans one reconcile of a Job.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let job = snapshot.job.as_deref();
    let strays: Vec<&Pod> =
        snapshot.uncounted.iter().map(|pod| &**pod).filter(|pod| is_stray(job, pod)).collect();
    remove_finalizers(&strays, &mut plan);
    if let Some((job, spec)) = job.and_then(|job| Some((job, job.spec.as_ref()?))) {
        plan_job(job, spec, snapshot, now, &mut plan);
    }
    plan
}

/// Whether a tracked pod will never be counted because its Job was deleted or recreated. Its finalizer would
/// block its own and its namespace's deletion forever.
fn is_stray(job: Option<&Job>, pod: &Pod) -> bool {
    let Some(job) = job else { return true };
    match object::controller_of(&pod.metadata) {
        Some(owner) => owner.uid != object::uid(&job.metadata),
        None => {
            let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
            !selector.is_some_and(|wants| object::selects(wants, pod.metadata.labels.as_ref()))
        }
    }
}

fn plan_job(job: &Job, spec: &JobSpec, snapshot: &Snapshot, now: Timestamp, plan: &mut Plan) {
    if !is_managed(spec) {
        return;
    }
    let mut pods = claim(job, &snapshot.pods, spec, plan);
    if is_finished(job) {
        remove_finalizers(&pods, plan);
        expire(job, spec, now, plan);
        return;
    }
    if object::is_deleting(&job.metadata) {
        let mut status = job.status.clone().unwrap_or_default();
        Tally::of(spec, &pods, &mut status);
        write_status(job, status, plan);
        remove_finalizers(&pods, plan);
        return;
    }
    pod_creation::prune_finished(
        &pods,
        coracle_objects::work::decoded_size(&spec.template),
        snapshot.namespace_pods,
        plan,
    );

    // A pod that was stopped on purpose ends as `Failed`, but must not trigger a failure policy.
    pods.retain(|pod| {
        tally::is_tracked(pod) || !object::is_deleting(&pod.metadata) || !object::is_finished(pod)
    });

    let mut status = job.status.clone().unwrap_or_default();
    let tally = Tally::of(spec, &pods, &mut status);
    let suspended = spec.suspend == Some(true);
    if status.start_time.is_none() && !suspended {
        status.start_time = Some(Time(now));
    }
    let verdict = outcome::decide(spec, &status, &pods, &tally, now);
    let mut pod_writes = Vec::new();
    match &verdict {
        Some(verdict) => finish(job, verdict, &tally, &mut status, now, &mut pod_writes, plan),
        None if suspended => {
            if snapshot.version >= SUSPENSION_CLEARS_START_SINCE {
                status.start_time = None;
            }
            suspend(job, &mut status, now, plan);
            pod_writes = pods::stop_uncounted(job, &tally.active);
        }
        None => {
            resume(job, &mut status, now, plan);
            outcome::requeue_at_deadline(spec, &status, plan);
            pod_writes = pods::reconcile_active(job, spec, &pods, snapshot, &tally, now, plan);
        }
    }
    write_status(job, status, plan);
    let counted: Vec<Write> = tally.to_release.iter().map(|pod| remove_finalizer(pod)).collect();
    if !counted.is_empty() {
        plan.actions.push(Action::Batch(counted));
    }
    plan.actions.extend(pod_writes);
}

fn write_status(job: &Job, status: JobStatus, plan: &mut Plan) {
    if job.status.as_ref() != Some(&status) {
        plan.write(Write::update_status(&Job { status: Some(status), ..job.clone() }));
    }
}

fn claim<'a>(job: &Job, pods: &'a [Arc<Pod>], spec: &JobSpec, plan: &mut Plan) -> Vec<&'a Pod> {
    match &spec.selector {
        Some(selector) if !object::is_empty_selector(selector) => {
            object::claim_pods(job, selector, pods, |_| true, &[TRACKING_FINALIZER], plan)
        }
        _ => {
            let owner = object::uid(&job.metadata);
            let all = pods.iter().map(|pod| &**pod);
            all.filter(|pod| object::is_controlled_by(&pod.metadata, owner)).collect()
        }
    }
}

/// Whether this controller is responsible for a Job, rather than the one in `managedBy`.
#[must_use]
pub fn is_managed(spec: &JobSpec) -> bool {
    spec.managed_by.as_deref().is_none_or(|manager| manager == "kubernetes.io/job-controller")
}

/// Whether the Job is `Complete` or `Failed`.
#[must_use]
pub fn is_finished(job: &Job) -> bool {
    finished_at(job).is_some()
}

/// The `Complete` or `Failed` condition of a finished Job.
#[must_use]
pub fn terminal_condition(job: &Job) -> Option<&JobCondition> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| {
        matches!(condition.type_.as_str(), "Complete" | "Failed") && condition.status == "True"
    })
}

fn finished_at(job: &Job) -> Option<Timestamp> {
    Some(terminal_condition(job)?.last_transition_time.as_ref().map_or(Timestamp::MIN, |time| time.0))
}

/// Removes the tracking finalizer from pods that no longer need to be counted.
fn remove_finalizers(pods: &[&Pod], plan: &mut Plan) {
    let writes: Vec<Write> =
        pods.iter().filter(|pod| tally::is_tracked(pod)).map(|pod| remove_finalizer(pod)).collect();
    if !writes.is_empty() {
        plan.actions.push(Action::Batch(writes));
    }
}

fn remove_finalizer(pod: &Pod) -> Write {
    let finalizers = pod.metadata.finalizers.iter().flatten();
    let rest: Vec<&String> = finalizers.filter(|one| *one != TRACKING_FINALIZER).collect();
    Write::merge(
        pod,
        serde_json::json!({ "metadata": {
            "uid": pod.metadata.uid,
            "resourceVersion": pod.metadata.resource_version,
            "finalizers": rest,
        }}),
    )
}

/// Deletes a finished Job when its time to live is over.
fn expire(job: &Job, spec: &JobSpec, now: Timestamp, plan: &mut Plan) {
    let Some(ttl_s) = spec.ttl_seconds_after_finished else { return };
    let Some(finished_at) = finished_at(job) else { return };
    if object::is_deleting(&job.metadata) {
        return;
    }
    let at = object::after(finished_at, i64::from(ttl_s));
    if at > now {
        plan.requeue(at);
        return;
    }
    plan.add_reason(Reason::TtlExpired);
    let mut delete = Write::delete(job);
    if let Write::Delete { propagation, .. } = &mut delete {
        *propagation = Some(Propagation::Foreground);
    }
    plan.write(delete);
}

/// Finishes a Job whose outcome is known: deletes its pods, then sets the terminal condition.
fn finish(
    job: &Job,
    verdict: &Verdict,
    tally: &Tally<'_>,
    status: &mut JobStatus,
    now: Timestamp,
    pod_writes: &mut Vec<Action>,
    plan: &mut Plan,
) {
    let (interim, terminal) =
        if verdict.success { ("SuccessCriteriaMet", "Complete") } else { ("FailureTarget", "Failed") };
    set_condition(status, interim, "True", verdict.reason, &verdict.message, now);
    let done = tally.active.is_empty() && tally.terminating.is_empty() && tally.all_finished_counted();
    if !done {
        plan.add_reason(Reason::TerminatesPodsFirst {
            condition: interim.to_string(),
            pods: tally.active.len(),
        });
        // The pods that a successful Job no longer needs are not failures.
        *pod_writes = if verdict.success {
            pods::stop_uncounted(job, &tally.active)
        } else {
            pods::batch(pods::deletions(job, &tally.active))
        };
        return;
    }
    set_condition(status, terminal, "True", verdict.reason, &verdict.message, now);
    status.ready = Some(0);
    let regarding = object::reference(job);
    if verdict.success {
        status.completion_time = Some(Time(now));
        plan.event(regarding, Severity::Normal, "Completed", "Job completed");
    } else {
        plan.event(regarding, Severity::Warning, verdict.reason, verdict.message.clone());
    }
}

fn suspend(job: &Job, status: &mut JobStatus, now: Timestamp, plan: &mut Plan) {
    if set_condition(status, "Suspended", "True", "JobSuspended", "Job suspended", now) {
        plan.event(object::reference(job), Severity::Normal, "Suspended", "Job suspended");
    }
}

fn resume(job: &Job, status: &mut JobStatus, now: Timestamp, plan: &mut Plan) {
    let mut conditions = status.conditions.iter().flatten();
    let was = conditions.any(|one| one.type_ == "Suspended" && one.status == "True");
    if was {
        set_condition(status, "Suspended", "False", "JobResumed", "Job resumed", now);
        status.start_time = Some(Time(now));
        plan.event(object::reference(job), Severity::Normal, "Resumed", "Job resumed");
    }
}

/// Sets a condition; false if it had this status already.
fn set_condition(
    status: &mut JobStatus,
    kind: &str,
    value: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> bool {
    let conditions = status.conditions.get_or_insert_default();
    if conditions.iter().any(|one| one.type_ == kind && one.status == value) {
        return false;
    }
    conditions.retain(|one| one.type_ != kind);
    conditions.push(JobCondition {
        type_: kind.to_owned(),
        status: value.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_probe_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    });
    true
}

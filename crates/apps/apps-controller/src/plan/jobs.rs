//! Executes each Job of a schedule as one Run with the same name, and copies the result to the Job's status.
//!
//! The Job controller ignores these Jobs because of their `managedBy`. A Job is marked as started once its Run exists,
//! and never gets another one after that.

use std::sync::Arc;
use std::time::Duration;

use coracle_apps_types::{Run, RunKind, RunResult, RunSummary, names};
use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};

use super::changes::Changes;
use super::context::Context;
use super::runs;
use super::schedules::DEADLINE_S;

/// The `managedBy` of the Jobs.
pub(super) const MANAGER: &str = "apps.coracle.dev/runs";
/// The labels that the API server adds to a Job's template. With them, no two runs could use the same pod.
const JOB_LABELS: [&str; 4] =
    ["controller-uid", "job-name", "batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-name"];

/// Takes the next step for each unfinished Job.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>, plan: &mut Plan) {
    for job in all(context).into_iter().filter(|job| is_managed(job) && !is_finished(job)) {
        let status = match context.run(object::name(&job.metadata)) {
            Some(run) if is_run_of(run, job) => mirror(context, job, run),
            // It belongs to a deleted Job with the same name, and is about to be collected.
            Some(run) if runs::is_scheduled(run) && !has_started(job) => None,
            Some(_) => Some(failed(context, job, "another run has the same name")),
            None if has_started(job) => Some(failed(context, job, runs::DELETED)),
            None => start(context, job, changes, plan),
        };
        if status.is_some() {
            changes.write(Write::update_status(&Job { status, ..job.clone() }));
        }
    }
}

/// The Jobs of the App and of its CronJobs.
pub(super) fn all<'a>(context: &Context<'a>) -> Vec<&'a Job> {
    let is_scheduled = |job: &Job| {
        let mut owners = context.snapshot.cron_jobs.iter().filter(|cron_job| context.owns(&***cron_job));
        owners.any(|cron_job| object::is_controlled_by(&job.metadata, object::uid(&cron_job.metadata)))
    };
    let all = context.snapshot.jobs.iter().map(Arc::as_ref).filter(|job| !object::is_deleting(&job.metadata));
    all.filter(|job| context.owns(*job) || is_scheduled(job)).collect()
}

/// Describes a Job's run, or why the Job has failed without one.
pub(super) fn summary(context: &Context<'_>, job: &Job) -> Option<RunSummary> {
    let name = object::name(&job.metadata);
    if let Some(run) = context.run(name).filter(|run| is_run_of(run, job)) {
        return Some(RunSummary::new(run));
    }

    let failure = condition(job, "Failed")?;
    Some(RunSummary {
        job: name.to_owned(),
        pod: None,
        started_at: job.metadata.creation_timestamp.as_ref().map(|time| time.0),
        result: RunResult::Failed,
        message: failure.message.clone(),
    })
}

pub(super) fn is_finished(job: &Job) -> bool {
    condition(job, "Complete").is_some() || condition(job, "Failed").is_some()
}

/// Whether a Job waits for the result of a Run that has been created.
pub(super) fn expects_run(job: &Job) -> bool {
    is_managed(job) && has_started(job) && !is_finished(job)
}

/// Creates the Run. Returns the Job's status instead if it is too late for that.
fn start(context: &Context<'_>, job: &Job, changes: &mut Changes<'_>, plan: &mut Plan) -> Option<JobStatus> {
    let spec = job.spec.as_ref().filter(|spec| spec.suspend != Some(true))?;
    let created = job.metadata.creation_timestamp.as_ref().map_or(context.now, |time| time.0);
    let deadline = object::after(created, DEADLINE_S);
    if deadline <= context.now {
        return Some(failed(context, job, runs::LATE));
    }
    plan.requeue(deadline);

    let mut run = runs::new(context, object::name(&job.metadata).to_owned(), RunKind::Job);
    run.metadata.owner_references = Some(vec![object::controller_reference(job)]);
    run.spec.release = names::release_of(&job.metadata);
    let mut time_limit = Some(Duration::from_secs(DEADLINE_S.unsigned_abs()));
    if let Some(number) = run.spec.release {
        let release = context.snapshot.history.get(number).or(context.current())?;
        run.spec.private = release.spec.template.sandbox;
        time_limit = release.spec.template.time_limit();
    }

    let ObjectMeta { mut labels, annotations, .. } = spec.template.metadata.clone().unwrap_or_default();
    labels.get_or_insert_default().retain(|key, _| !JOB_LABELS.contains(&key.as_str()));
    let owner_references = Some(vec![object::controller_reference(context.app)]);
    let metadata = ObjectMeta { labels, annotations, owner_references, ..ObjectMeta::default() };
    let pod = Pod { metadata, spec: spec.template.spec.clone(), status: None };
    changes.write(runs::create(run, &pod, time_limit));
    None
}

/// The status that corresponds to the Run, unless the Job has it.
fn mirror(context: &Context<'_>, job: &Job, run: &Run) -> Option<JobStatus> {
    let summary = RunSummary::new(run);
    match summary.result {
        RunResult::Running if has_started(job) => None,
        RunResult::Running => Some(JobStatus { active: Some(1), ..started(context, job) }),
        RunResult::Succeeded => Some(succeeded(context, job)),
        RunResult::Failed => {
            Some(failed(context, job, summary.message.as_deref().unwrap_or("the run failed")))
        }
    }
}

fn started(context: &Context<'_>, job: &Job) -> JobStatus {
    let recorded = job.status.as_ref().and_then(|status| status.start_time.clone());
    JobStatus { start_time: recorded.or(Some(Time(context.now))), ..JobStatus::default() }
}

fn succeeded(context: &Context<'_>, job: &Job) -> JobStatus {
    let status = started(context, job);
    // The start may have been recorded by a clock that is ahead.
    let end = status.start_time.as_ref().map_or(context.now, |start| start.0.max(context.now));
    let conditions =
        conditions(context, ["SuccessCriteriaMet", "Complete"], "RunSucceeded", "the run succeeded");
    JobStatus { succeeded: Some(1), completion_time: Some(Time(end)), conditions: Some(conditions), ..status }
}

fn failed(context: &Context<'_>, job: &Job, message: &str) -> JobStatus {
    let conditions = conditions(context, ["FailureTarget", "Failed"], "RunFailed", message);
    JobStatus { failed: Some(1), conditions: Some(conditions), ..started(context, job) }
}

/// The API server accepts a terminal condition only together with the one that announces it.
fn conditions(context: &Context<'_>, types: [&str; 2], reason: &str, message: &str) -> Vec<JobCondition> {
    let conditions = types.map(|type_| JobCondition {
        type_: type_.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_probe_time: Some(Time(context.now)),
        last_transition_time: Some(Time(context.now)),
    });
    conditions.into()
}

fn condition<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == type_ && condition.status == "True")
}

fn is_managed(job: &Job) -> bool {
    job.spec.as_ref().is_some_and(|spec| spec.managed_by.as_deref() == Some(MANAGER))
}

fn has_started(job: &Job) -> bool {
    job.status.as_ref().is_some_and(|status| status.start_time.is_some())
}

fn is_run_of(run: &Run, job: &Job) -> bool {
    object::is_controlled_by(&run.metadata, object::uid(&job.metadata))
}

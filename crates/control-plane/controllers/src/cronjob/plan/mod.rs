//! CronJob: creates Jobs on a schedule.
//!
//! Each Job is named after its scheduled minute, so none is created twice. Of the runs missed while suspended
//! or while the controller was down, only the latest is started, and only within `startingDeadlineSeconds`.
//! While a Job is active, `Forbid` skips the run and `Replace` deletes that Job. Finished Jobs beyond the
//! history limits are deleted, oldest first.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use coracle_api::cron::Schedule;
use coracle_objects::action::{OutcomeEvents, Plan, Severity, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};

/// Job annotation that holds the scheduled time.
const SCHEDULED_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// More missed runs than this cause a warning event: the clock or the deadline is wrong.
const MISSED_MAX: usize = 100;
/// A last run or creation time further ahead than this, in seconds, was recorded by a clock that has since been
/// corrected. It would suspend the CronJob until then, so it is discarded.
const CLOCK_SKEW_S_MAX: i64 = 3600;
/// Kubernetes' defaults of the history limits.
const DEFAULT_SUCCESSFUL_HISTORY_LIMIT: i32 = 3;
const DEFAULT_FAILED_HISTORY_LIMIT: i32 = 1;

/// What a CronJob's decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The CronJob.
    pub cron_job: Arc<CronJob>,
    /// The Jobs that it manages.
    pub jobs: Vec<Arc<Job>>,
}

/// Plans one reconcile of a CronJob.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let cron_job = &*snapshot.cron_job;
    let mut plan = Plan::default();
    let spec = &cron_job.spec;
    if object::is_deleting(&cron_job.metadata) {
        return plan;
    }
    let old = cron_job.status.clone().unwrap_or_default();
    let mut status = CronJobStatus { active: None, ..old.clone() };
    let running: Vec<&Job> =
        snapshot.jobs.iter().map(|job| &**job).filter(|job| outcome(job).is_none()).collect();
    status.active =
        (!running.is_empty()).then(|| running.iter().map(|job| object::reference(*job)).collect());
    record_finished_jobs(snapshot, &old, &mut status, &mut plan);
    prune(snapshot, spec, &mut plan);
    let mut writes = Vec::new();
    if spec.suspend != Some(true) {
        start_due_job(snapshot, spec, &running, &mut status, now, &mut writes, &mut plan);
    }
    // Create the Job before updating the status. A run recorded but not started would be lost, while one
    // started but not recorded is recognized by its Job's name.
    for write in writes {
        plan.write(write);
    }
    if !is_same_status(&status, &old) {
        let mut changed = CronJob::clone(cron_job);
        changed.status = Some(status);
        plan.write(Write::update_status(&changed));
    }
    plan
}

/// The time for which a CronJob scheduled this Job; `None` if the Job was created in another way.
#[must_use]
pub fn scheduled_at(job: &Job) -> Option<Timestamp> {
    object::annotation(&job.metadata, SCHEDULED_AT)?.parse().ok()
}

/// Compares statuses, with active Jobs by uid only: a reference changes with each Job version.
fn is_same_status(a: &CronJobStatus, b: &CronJobStatus) -> bool {
    let uids = |status: &CronJobStatus| -> Vec<Option<String>> {
        status.active.iter().flatten().map(|one| one.uid.clone()).collect()
    };
    a.last_schedule_time == b.last_schedule_time
        && a.last_successful_time == b.last_successful_time
        && uids(a) == uids(b)
}

/// The terminal condition of a finished Job: `Complete` or `Failed`.
fn outcome(job: &Job) -> Option<&str> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    let finished = |kind: &str| matches!(kind, "Complete" | "Failed");
    conditions.iter().find(|one| finished(&one.type_) && one.status == "True").map(|one| one.type_.as_str())
}

/// Records events for Jobs that finished or disappeared, and updates `lastSuccessfulTime`.
fn record_finished_jobs(
    snapshot: &Snapshot,
    old: &CronJobStatus,
    status: &mut CronJobStatus,
    plan: &mut Plan,
) {
    let regarding = || object::reference(&*snapshot.cron_job);
    for known in old.active.iter().flatten() {
        let job = snapshot.jobs.iter().find(|job| job.metadata.uid == known.uid);
        let name = known.name.as_deref().unwrap_or_default();
        match job.map(|job| outcome(job)) {
            Some(None) => {}
            Some(Some(outcome)) => {
                let message = format!("Saw completed job: {name}, condition: {outcome}");
                plan.event(regarding(), Severity::Normal, "SawCompletedJob", message);
            }
            None => {
                let message = format!("Active job went missing: {name}");
                plan.event(regarding(), Severity::Normal, "MissingJob", message);
            }
        }
    }
    let completed = snapshot.jobs.iter().filter(|job| outcome(job) == Some("Complete"));
    let last =
        completed.filter_map(|job| job.status.as_ref()?.completion_time.clone()).max_by_key(|time| time.0);
    let newer = |last: &Time| status.last_successful_time.as_ref().is_none_or(|known| known.0 < last.0);
    if let Some(last) = last.filter(newer) {
        status.last_successful_time = Some(last);
    }
}

/// Deletes finished Jobs beyond the history limits.
fn prune(snapshot: &Snapshot, spec: &CronJobSpec, plan: &mut Plan) {
    let limits = [
        ("Complete", spec.successful_jobs_history_limit.unwrap_or(DEFAULT_SUCCESSFUL_HISTORY_LIMIT)),
        ("Failed", spec.failed_jobs_history_limit.unwrap_or(DEFAULT_FAILED_HISTORY_LIMIT)),
    ];
    for (kind, limit) in limits {
        let finished = snapshot.jobs.iter().filter(|job| outcome(job) == Some(kind));
        let mut finished: Vec<&Arc<Job>> =
            finished.filter(|job| !object::is_deleting(&job.metadata)).collect();
        finished.sort_by_key(|job| {
            let started = job.status.as_ref().and_then(|status| status.start_time.as_ref());
            (
                started.or(job.metadata.creation_timestamp.as_ref()).map(|time| time.0),
                job.metadata.name.clone(),
            )
        });
        let surplus = finished.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
        for job in finished.into_iter().take(surplus) {
            plan.write(delete(&snapshot.cron_job, job));
        }
    }
}

fn delete(cron_job: &CronJob, job: &Job) -> Write {
    Write::delete(job).with_events(OutcomeEvents {
        regarding: object::reference(cron_job),
        succeeded: ("SuccessfulDelete", "Deleted job "),
        failed: ("FailedDelete", "Deleted job: "),
    })
}

/// Creates the Job that is due, if any, and requeues for the next scheduled time.
fn start_due_job(
    snapshot: &Snapshot,
    spec: &CronJobSpec,
    running: &[&Job],
    status: &mut CronJobStatus,
    now: Timestamp,
    writes: &mut Vec<Write>,
    plan: &mut Plan,
) {
    let cron_job = &*snapshot.cron_job;
    let mut warn = |reason: &'static str, message: String| {
        plan.event(object::reference(cron_job), Severity::Warning, reason, message);
    };
    let (schedule, zone) = match parse_schedule(spec) {
        Ok(parsed) => parsed,
        Err((reason, message)) => return warn(reason, message),
    };
    let last = status.last_schedule_time.as_ref().map(|time| time.0);
    let created = cron_job.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let mut since = last.or(created).unwrap_or(now);
    if since > object::after(now, CLOCK_SKEW_S_MAX) {
        warn("ClockSkew", format!("Last schedule time {since} is in the future; scheduling from now on"));
        since = now;
        status.last_schedule_time = Some(Time(now));
    }
    let deadline = spec.starting_deadline_seconds.map(|seconds| object::after(now, -seconds));
    let since = deadline.map_or(since, |deadline| deadline.max(since));
    let mut missed = std::iter::successors(schedule.next(since, &zone), |at| schedule.next(*at, &zone));
    if missed.nth(MISSED_MAX).is_some_and(|at| at <= now) {
        let message =
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        warn("TooManyMissedTimes", message.to_owned());
    }
    let Some(next) = schedule.next(now, &zone) else {
        // Such as February 30. The message is kube-controller-manager's.
        let cause = "time difference between two schedules is less than 1 second";
        return warn("InvalidSchedule", format!("invalid schedule: {} : {cause}", spec.schedule));
    };
    plan.requeue(next);
    let Some(at) = schedule.last(since, now, &zone) else { return };
    let name = format!("{}-{}", object::name(&cron_job.metadata), at.as_second().div_euclid(60));
    if snapshot.jobs.iter().any(|job| object::name(&job.metadata) == name) {
        // Created but not recorded: the last plan was interrupted.
        status.last_schedule_time = Some(Time(at));
        return;
    }
    let policy = spec.concurrency_policy.as_deref().unwrap_or("Allow");
    if policy == "Forbid" && !running.is_empty() {
        plan.add_reason(Reason::JobStillActive);
        let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
        plan.event(object::reference(cron_job), Severity::Normal, "JobAlreadyActive", message);
        return;
    }
    if policy == "Replace" {
        writes.extend(running.iter().map(|job| delete(cron_job, job)));
        status.active = None;
    }
    let job = job(cron_job, spec, &name, at, &zone);
    status.last_schedule_time = Some(Time(at));
    writes.push(Write::create(&job).with_events(OutcomeEvents {
        regarding: object::reference(cron_job),
        succeeded: ("SuccessfulCreate", "Created job "),
        failed: ("FailedCreate", "Error creating job: "),
    }));
}

/// Parses the schedule and its time zone. The error is the reason and message of a warning event.
fn parse_schedule(spec: &CronJobSpec) -> Result<(Schedule, TimeZone), (&'static str, String)> {
    let schedule = Schedule::parse(&spec.schedule).map_err(|error| {
        ("UnparseableSchedule", format!("unparseable schedule: {:?} : {error}", spec.schedule))
    })?;
    let zone = match spec.time_zone.as_deref().filter(|name| !name.is_empty()) {
        None => TimeZone::UTC,
        Some(name) => TimeZone::get(name)
            .map_err(|_| ("UnknownTimeZone", format!("invalid timeZone: {name:?}: unknown time zone")))?,
    };
    Ok((schedule, zone))
}

fn job(cron_job: &CronJob, spec: &CronJobSpec, name: &str, at: Timestamp, zone: &TimeZone) -> Job {
    let meta = spec.job_template.metadata.clone().unwrap_or_default();
    let mut annotations = meta.annotations.unwrap_or_default();
    let local = at.to_zoned(zone.clone()).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string();
    annotations.insert(SCHEDULED_AT.to_owned(), local.replace("+00:00", "Z"));
    Job {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            namespace: cron_job.metadata.namespace.clone(),
            labels: meta.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![object::controller_reference(cron_job)]),
            ..ObjectMeta::default()
        },
        spec: spec.job_template.spec.clone(),
        status: None,
    }
}

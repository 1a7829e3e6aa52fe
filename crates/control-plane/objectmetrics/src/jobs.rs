//! Metrics of Jobs and CronJobs.

use coracle_api::cron::Schedule;
use coracle_metrics::metrics;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;

use crate::Describe;
use crate::fields::{Record as _, condition, count, created, flag, items, key, owners, statuses, text, time};

/// The values of the `reason` label of failed Jobs.
const FAILURE_REASONS: [&str; 3] = ["BackoffLimitExceeded", "DeadlineExceeded", "Evicted"];

metrics! {
    /// Metrics of Jobs.
    pub(crate) struct JobMetrics {
        /// Always 1.
        info: Gauge("kube_job_info", ["namespace", "job_name"]),
        /// Creation time in Unix seconds.
        created: Gauge("kube_job_created", ["namespace", "job_name"]),
        /// Always 1, for each owner. The owner labels are empty if there is none.
        owner: Gauge(
            "kube_job_owner",
            ["namespace", "job_name", "owner_kind", "owner_name", "owner_is_controller"],
        ),
        /// Desired number of successful pods.
        completions: Gauge("kube_job_spec_completions", ["namespace", "job_name"]),
        /// Maximum number of concurrent pods.
        parallelism: Gauge("kube_job_spec_parallelism", ["namespace", "job_name"]),
        /// Number of pending and running pods.
        active_pods: Gauge("kube_job_status_active", ["namespace", "job_name"]),
        /// Number of successful pods.
        succeeded_pods: Gauge("kube_job_status_succeeded", ["namespace", "job_name"]),
        /// 1 for the reason why the Job failed or, with an empty reason, the number of failed pods.
        failed_pods: Gauge("kube_job_status_failed", ["namespace", "job_name", "reason"]),
        /// Time at which the Job started, in Unix seconds.
        start_time: Gauge("kube_job_status_start_time", ["namespace", "job_name"]),
        /// Time at which the Job succeeded, in Unix seconds.
        completion_time: Gauge("kube_job_status_completion_time", ["namespace", "job_name"]),
        /// 1 for the current status of the Complete condition, and 0 for the others.
        complete: Gauge("kube_job_complete", ["namespace", "job_name", "condition"]),
        /// 1 for the current status of the Failed condition, and 0 for the others.
        failed: Gauge("kube_job_failed", ["namespace", "job_name", "condition"]),
    }
}

impl Describe for JobMetrics {
    fn describe(&self, job: &Value) {
        let key @ [namespace, name] = key(job);
        let spec = &job["spec"];
        let status = &job["status"];
        self.info.set(key, 1);
        self.created.set_some(key, created(job));
        for [kind, owner, is_controller] in owners(job) {
            self.owner.set([namespace, name, kind, owner, is_controller], 1);
        }
        self.completions.set_some(key, spec["completions"].as_i64());
        self.parallelism.set_some(key, spec["parallelism"].as_i64());
        self.active_pods.set(key, count(&status["active"]));
        self.succeeded_pods.set(key, count(&status["succeeded"]));
        self.start_time.set_some(key, time(&status["startTime"]));
        self.completion_time.set_some(key, time(&status["completionTime"]));
        let failure = condition(job, "Failed");
        for (family, condition) in [(&self.complete, condition(job, "Complete")), (&self.failed, failure)] {
            for (status, is_current) in condition.into_iter().flat_map(statuses) {
                family.set([namespace, name, status], is_current);
            }
        }
        let failed_pods = count(&status["failed"]);
        let reason = failure.filter(|_| failed_pods > 0).map(|failure| text(&failure["reason"]));
        if let Some(reason) = reason {
            for known in FAILURE_REASONS {
                self.failed_pods.set([namespace, name, known], known == reason);
            }
        }
        if reason.is_none_or(|reason| !FAILURE_REASONS.contains(&reason)) {
            self.failed_pods.set([namespace, name, ""], failed_pods);
        }
    }
}

metrics! {
    /// Metrics of CronJobs.
    pub(crate) struct CronJobMetrics {
        /// Always 1. The labels give the schedule.
        info: Gauge(
            "kube_cronjob_info",
            ["namespace", "cronjob", "schedule", "concurrency_policy", "timezone"],
        ),
        /// Creation time in Unix seconds.
        created: Gauge("kube_cronjob_created", ["namespace", "cronjob"]),
        /// Whether the schedule is suspended.
        suspended: Gauge("kube_cronjob_spec_suspend", ["namespace", "cronjob"]),
        /// Number of running Jobs.
        active: Gauge("kube_cronjob_status_active", ["namespace", "cronjob"]),
        /// Scheduled time of the latest Job, in Unix seconds.
        last_schedule_time: Gauge("kube_cronjob_status_last_schedule_time", ["namespace", "cronjob"]),
        /// Time at which a Job last succeeded, in Unix seconds.
        last_successful_time: Gauge("kube_cronjob_status_last_successful_time", ["namespace", "cronjob"]),
        /// Scheduled time of the next Job, in Unix seconds. It is in the past if the Job is late.
        next_schedule_time: Gauge("kube_cronjob_next_schedule_time", ["namespace", "cronjob"]),
    }
}

impl Describe for CronJobMetrics {
    fn describe(&self, cron_job: &Value) {
        let key @ [namespace, name] = key(cron_job);
        let spec = &cron_job["spec"];
        let status = &cron_job["status"];
        let zone = spec["timeZone"].as_str().unwrap_or("local");
        self.info.set([namespace, name, text(&spec["schedule"]), text(&spec["concurrencyPolicy"]), zone], 1);
        self.created.set_some(key, created(cron_job));
        self.suspended.set(key, flag(&spec["suspend"]));
        self.active.set(key, items(&status["active"]).len());
        let last_schedule_time = time(&status["lastScheduleTime"]);
        self.last_schedule_time.set_some(key, last_schedule_time);
        self.last_successful_time.set_some(key, time(&status["lastSuccessfulTime"]));
        let since = last_schedule_time.or_else(|| created(cron_job)).filter(|_| !flag(&spec["suspend"]));
        self.next_schedule_time.set_some(key, since.and_then(|since| next_run(spec, since)));
    }
}

/// The first scheduled time after `since`, in Unix seconds. Like the controller, this defaults to UTC.
fn next_run(spec: &Value, since: i64) -> Option<i64> {
    let zone = match text(&spec["timeZone"]) {
        "" => TimeZone::UTC,
        name => TimeZone::get(name).ok()?,
    };
    let schedule = Schedule::parse(text(&spec["schedule"])).ok()?;
    Some(schedule.next(Timestamp::from_second(since).ok()?, &zone)?.as_second())
}

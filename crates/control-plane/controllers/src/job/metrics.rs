//! The Job controller's metrics, under kube-controller-manager's names.

use coracle_client::driver::PlanOutcome;
use coracle_metrics::{buckets, metrics};
use k8s_openapi::api::batch::v1::Job;

use super::plan;

/// The reasons with which the Job controller finishes a Job.
const FINISH_REASONS: [&str; 7] = [
    "BackoffLimitExceeded",
    "CompletionsReached",
    "DeadlineExceeded",
    "FailedIndexes",
    "MaxFailedIndexesExceeded",
    "PodFailurePolicy",
    "SuccessPolicy",
];

metrics! {
    pub(crate) struct JobMetrics {
        /// Number of Job reconciles, by result and by what they did with pods.
        syncs: Counter("job_controller_job_syncs_total", ["action", "completion_mode", "result"]),
        /// Duration of a Job reconcile in seconds.
        sync_duration: Histogram(
            "job_controller_job_sync_duration_seconds",
            ["action", "completion_mode", "result"],
            &buckets::exponential::<15>(0.004, 2.0),
        ),
        /// Number of Jobs that succeeded or failed, by the reason in their final condition.
        jobs_finished: Counter("job_controller_jobs_finished_total", ["completion_mode", "reason", "result"]),
        /// Number of pods that Jobs counted as succeeded or failed.
        pods_finished: Counter("job_controller_job_pods_finished_total", ["completion_mode", "result"]),
    }
}

impl JobMetrics {
    /// Records a reconcile of `job`.
    pub(crate) fn record_sync(&self, job: &Job, outcome: &PlanOutcome) {
        let Some(mode) = completion_mode(job) else { return };
        let action = if plan::is_finished(job) {
            "reconciling"
        } else if outcome.has_creates {
            "pods_created"
        } else if outcome.has_deletes {
            "pods_deleted"
        } else {
            "tracking"
        };
        let labels = [action, mode, if outcome.failure.is_some() { "error" } else { "success" }];
        self.syncs.with(labels).inc();
        self.sync_duration.with(labels).observe(outcome.duration);
    }

    /// Records the progress between two versions of a Job. Unlike a plan, a stored status is never repeated.
    pub(crate) fn record_update(&self, old: &Job, new: &Job) {
        let Some(mode) = completion_mode(new) else { return };
        let counts = |job: &Job| {
            let status = job.status.as_ref();
            status.map_or([0, 0], |status| [status.succeeded.unwrap_or(0), status.failed.unwrap_or(0)])
        };
        for ((result, before), after) in ["succeeded", "failed"].into_iter().zip(counts(old)).zip(counts(new))
        {
            self.pods_finished.with([mode, result]).add(after.saturating_sub(before).max(0));
        }
        if let Some(condition) = plan::terminal_condition(new).filter(|_| !plan::is_finished(old)) {
            let result = if condition.type_ == "Complete" { "succeeded" } else { "failed" };
            // Other clients can write the status too, and must not choose label values.
            let reason = condition.reason.as_deref().filter(|reason| FINISH_REASONS.contains(reason));
            self.jobs_finished.with([mode, reason.unwrap_or_default(), result]).inc();
        }
    }
}

/// The `completion_mode` label; `None` if another controller manages the Job.
fn completion_mode(job: &Job) -> Option<&'static str> {
    let spec = job.spec.as_ref().filter(|spec| plan::is_managed(spec))?;
    Some(if spec.completion_mode.as_deref() == Some("Indexed") { "Indexed" } else { "NonIndexed" })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn job(value: Value) -> Job {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn job_progress_is_counted_once() {
        let metrics = JobMetrics::default();
        let failed = json!([{"type": "Failed", "status": "True", "reason": "BackoffLimitExceeded"}]);
        for manager in ["kubernetes.io/job-controller", "example.com/other"] {
            let spec = json!({"template": {}, "completionMode": "Indexed", "managedBy": manager});
            let finished = json!({"succeeded": 2, "failed": 3, "conditions": failed});
            let statuses =
                [json!({"failed": 1}), json!({"succeeded": 2, "failed": 1}), finished.clone(), finished];
            let versions = statuses.map(|status| job(json!({"spec": spec, "status": status})));
            versions.windows(2).for_each(|pair| metrics.record_update(&pair[0], &pair[1]));
        }
        let pods =
            ["succeeded", "failed"].map(|result| metrics.pods_finished.with(["Indexed", result]).get());
        assert_eq!(pods, [2.0, 2.0]);
        assert_eq!(metrics.jobs_finished.with(["Indexed", "BackoffLimitExceeded", "failed"]).get(), 1.0);
    }
}

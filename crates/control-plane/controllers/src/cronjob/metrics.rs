//! The CronJob controller's metrics, under kube-controller-manager's names.

use coracle_metrics::{buckets, metrics};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;

use super::plan;

metrics! {
    pub(crate) struct CronJobMetrics {
        /// Time in seconds from when a CronJob was due until its Job was created.
        creation_skew: Histogram(
            "cronjob_controller_job_creation_skew_duration_seconds",
            [],
            &buckets::exponential::<10>(1.0, 2.0),
        ),
    }
}

impl CronJobMetrics {
    /// Records a Job that a CronJob created, unless it predates the controller's start.
    pub(crate) fn record_job(&self, job: &Job, started_at: Timestamp) {
        // Creation timestamps are truncated to seconds.
        let created_s = job.metadata.creation_timestamp.as_ref().map(|time| time.0.as_second());
        if let Some(created_s) = created_s.filter(|created_s| *created_s >= started_at.as_second())
            && let Some(scheduled) = plan::scheduled_at(job)
        {
            self.creation_skew.with([]).observe((created_s - scheduled.as_second()).max(0));
        }
    }
}

#[cfg(test)]
mod tests {
    use coracle_metrics::Exposition;
    use serde_json::{Value, json};

    use super::*;

    fn job(value: Value) -> Job {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn creation_skew_ignores_jobs_from_before_the_start() {
        let metrics = CronJobMetrics::default();
        let annotations =
            json!({"batch.kubernetes.io/cronjob-scheduled-timestamp": "2030-01-01T02:00:00+02:00"});
        for created in ["2030-01-01T00:00:01Z", "2030-01-01T00:00:03Z"] {
            let job = job(json!({"metadata": {"creationTimestamp": created, "annotations": annotations}}));
            metrics.record_job(&job, "2030-01-01T00:00:03.5Z".parse().unwrap());
        }
        let text = Exposition::of(&metrics).encode();
        assert!(text.contains("_seconds_count 1\n") && text.contains("_seconds_sum 3"), "{text}");
    }
}

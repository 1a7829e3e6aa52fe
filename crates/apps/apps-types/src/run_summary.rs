//! The result of a Job, as an App's status reports it.

use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::Pod;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::is_default;

/// A run of a job, or a scheduled request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RunSummary {
    /// The name of the Job.
    pub job: String,
    /// The name of its pod, once that exists.
    #[serde(skip_serializing_if = "is_default")]
    pub pod: Option<String>,
    /// When it was started.
    #[serde(skip_serializing_if = "is_default")]
    pub started_at: Option<Timestamp>,
    /// Running, Succeeded or Failed.
    pub result: RunResult,
    /// Why it failed, or cannot start.
    #[serde(skip_serializing_if = "is_default")]
    pub message: Option<String>,
}

/// The outcome of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RunResult {
    /// It has not finished.
    #[default]
    Running,
    /// It exited with code 0.
    Succeeded,
    /// It exited with another code, or cannot start.
    Failed,
}

impl RunSummary {
    /// Describes a Job. Pods of other Jobs are ignored.
    #[must_use]
    pub fn new(job: &Job, pods: &[&Pod]) -> Self {
        let pod = pods.iter().find(|pod| object::is_controlled_by(&pod.metadata, object::uid(&job.metadata)));
        let failure = pod.and_then(|pod| health::failure(pod));

        let (result, message) = match (final_condition(job), failure) {
            (Some(outcome), _) if outcome.type_ == "Complete" => (RunResult::Succeeded, None),
            (Some(_), Some(failure)) => (RunResult::Failed, Some(failure.message)),
            (Some(outcome), None) => (RunResult::Failed, outcome.message.clone()),
            // The Job's status does not show that its pod will never start.
            (None, Some(failure)) if never_starts(failure.reason) => {
                (RunResult::Failed, Some(failure.message))
            }
            (None, _) => (RunResult::Running, None),
        };
        Self {
            job: object::name(&job.metadata).to_owned(),
            pod: pod.and_then(|pod| pod.metadata.name.clone()),
            started_at: job.metadata.creation_timestamp.as_ref().map(|time| time.0),
            result,
            message,
        }
    }

    /// Whether the Job controller has finished with a Job.
    #[must_use]
    pub fn is_finished(job: &Job) -> bool {
        Self::new(job, &[]).result != RunResult::Running
    }
}

/// The condition that decides a Job's outcome. `FailureTarget` counts, because `Failed` waits for the pods of a lost node.
#[must_use]
pub fn final_condition(job: &Job) -> Option<&JobCondition> {
    let is_final = |type_: &str| ["Complete", "Failed", "FailureTarget"].contains(&type_);
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.status == "True" && is_final(&condition.type_))
}

/// Whether a pod with this failure waits for a change that only a user can make.
#[must_use]
pub fn never_starts(reason: FailureReason) -> bool {
    use FailureReason::{InvalidConfiguration, InvalidImage, StartFailed, VolumeMissing};
    matches!(reason, InvalidImage | InvalidConfiguration | StartFailed | VolumeMissing)
}

//! Describes a run from its Job and pods. This module does no I/O.
//!
//! A run counts as finished as soon as its last attempt has exited, which is earlier than the Job's status shows it.

use std::sync::Arc;

use coracle_apps_types::names;
use coracle_apps_types::run::{RunKind, final_condition, never_starts};
use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::{Container, ContainerState, ContainerStateTerminated, Pod};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::output::Output;

/// Annotations of a Job that the server has stopped: a [`RunReason`] and its message.
pub(super) const STOP_REASON: &str = "apps.coracle.dev/stop-reason";
pub(super) const STOP_MESSAGE: &str = "apps.coracle.dev/stop-message";
/// The exit code of a trap. The runtime adds a message, which an exit with the same code lacks.
const TRAP_EXIT_CODE: i32 = 139;

/// A run of a job, a command or a module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Run {
    /// Its name, which is also that of its Job.
    pub name: String,
    /// What it executes.
    pub kind: RunKind,
    /// How far it is.
    pub state: RunState,
    /// Why it has finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<RunReason>,
    /// The details of a failure, such as the backtrace of a trap, or what the run waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The exit code of its last attempt, once it has finished. A run that did not start has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The number of the release that it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
    /// The number of attempts so far. It exceeds 1 only with retries.
    pub attempts: u32,
    /// The pod of its last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// The user who started it, unless a schedule or a release did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// When it was requested.
    pub created_at: Timestamp,
    /// When it finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Timestamp>,
    /// Its output. Lists omit it.
    #[serde(flatten)]
    pub output: Output,
}

/// How far a run is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RunState {
    /// It waits for a node, for its module to be compiled, or for a retry.
    Pending,
    /// It has started.
    Running,
    /// It has exited with code 0.
    Succeeded,
    /// It has finished in any other way.
    Failed,
}

/// Why a run has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RunReason {
    /// It exited, with any code.
    Exited,
    /// It trapped, for example after a panic or a stack overflow.
    Trap,
    /// It exceeded its time limit.
    Timeout,
    /// It exceeded its memory limit.
    OutOfMemory,
    /// A user canceled it.
    Canceled,
    /// It could not start.
    StartFailed,
    /// Its pod was evicted or deleted, or its node was lost. It may have done a part of its work.
    Interrupted,
}

/// A run, and the objects that it was derived from.
pub(crate) struct Observed {
    pub(crate) run: Run,
    pub(super) job: Arc<Job>,
    /// The pod of the last attempt.
    pub(super) pod: Option<Arc<Pod>>,
}

/// How a run or one of its attempts has finished.
struct Outcome {
    reason: RunReason,
    message: Option<String>,
    exit_code: Option<i32>,
    finished_at: Option<Timestamp>,
}

impl Run {
    /// Whether it has succeeded or failed.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        matches!(self.state, RunState::Succeeded | RunState::Failed)
    }

    pub(crate) fn has_started(&self) -> bool {
        self.state != RunState::Pending
    }
}

impl Observed {
    /// Pods of other Jobs are ignored.
    pub(super) fn new(job: Arc<Job>, pods: &[Arc<Pod>]) -> Self {
        let uid = object::uid(&job.metadata);
        let own: Vec<_> = pods.iter().filter(|pod| object::is_controlled_by(&pod.metadata, uid)).collect();
        let pod = own.iter().max_by_key(|pod| &pod.metadata.creation_timestamp).map(|pod| Arc::clone(pod));
        let attempts = u32::try_from(own.len()).unwrap_or(u32::MAX);

        let mut run = Run {
            name: object::name(&job.metadata).to_owned(),
            kind: RunKind::of(&job.metadata).unwrap_or(RunKind::Job),
            state: RunState::Pending,
            reason: None,
            message: None,
            exit_code: None,
            release: names::release_of(&job.metadata),
            attempts,
            pod: pod.as_ref().and_then(|pod| pod.metadata.name.clone()),
            created_by: object::annotation(&job.metadata, names::AUTHOR).map(str::to_owned),
            created_at: job.metadata.creation_timestamp.as_ref().map(|time| time.0).unwrap_or_default(),
            finished_at: None,
            output: Output::default(),
        };
        match (outcome(&job, pod.as_deref(), attempts), pod.as_deref()) {
            (Some(outcome), _) => {
                run.state = if outcome.exit_code == Some(0) { RunState::Succeeded } else { RunState::Failed };
                run.reason = Some(outcome.reason);
                run.message = outcome.message;
                run.exit_code = outcome.exit_code;
                run.finished_at = outcome.finished_at;
            }
            (None, Some(pod)) if is_running(pod) => run.state = RunState::Running,
            (None, pod) => run.message = pod.and_then(waiting_for),
        }
        Self { run, job, pod }
    }

    /// Why the run will not start without a user's help, unless it has already been stopped for that.
    pub(super) fn start_failure(&self) -> Option<String> {
        if self.run.is_finished() {
            return None;
        }
        let failure = health::failure(self.pod.as_ref()?)?;
        never_starts(failure.reason).then_some(failure.message)
    }

    /// The container that runs the command. Admission may have added others to the pod.
    pub(super) fn container(&self) -> Option<&Container> {
        self.job.spec.as_ref()?.template.spec.as_ref()?.containers.first()
    }
}

/// Whether a pod's command has begun to run, and so has a log.
pub(super) fn has_started(pod: &Pod) -> bool {
    container_state(pod).is_some_and(|state| state.running.is_some() || state.terminated.is_some())
}

/// `None` while the run may still do something.
fn outcome(job: &Job, pod: Option<&Pod>, attempts: u32) -> Option<Outcome> {
    let end = final_condition(job);
    let stop = stop_request(job);
    let attempt = pod.and_then(attempt_outcome);
    let retries = job.spec.as_ref().and_then(|spec| spec.backoff_limit).unwrap_or(0);
    let is_last = end.is_some() || i64::from(attempts) > i64::from(retries);

    match (attempt, stop) {
        (Some(attempt), _) if attempt.exit_code == Some(0) => Some(attempt),
        (Some(attempt), Some(stop)) => {
            Some(Outcome { exit_code: attempt.exit_code, finished_at: attempt.finished_at, ..stop })
        }
        (Some(attempt), None) => is_last.then_some(attempt),
        (None, Some(stop)) if stop.reason == RunReason::StartFailed => Some(stop),
        (None, stop) => Some(without_pod(end?, stop)),
    }
}

/// The outcome of a finished Job whose pod has been deleted.
fn without_pod(end: &JobCondition, stop: Option<Outcome>) -> Outcome {
    let finished_at = end.last_transition_time.as_ref().map(|time| time.0);
    if end.type_ == "Complete" {
        return Outcome { reason: RunReason::Exited, message: None, exit_code: Some(0), finished_at };
    }
    if let Some(stop) = stop {
        return Outcome { finished_at, ..stop };
    }
    let (reason, message) = match end.reason.as_deref() {
        Some("DeadlineExceeded") => {
            (RunReason::Timeout, "the run did not start or finish before its deadline")
        }
        _ => (RunReason::Interrupted, "the pod was deleted"),
    };
    Outcome { reason, message: Some(message.to_owned()), exit_code: None, finished_at }
}

fn attempt_outcome(pod: &Pod) -> Option<Outcome> {
    let exit = container_state(pod).and_then(|state| state.terminated.as_ref());
    let finished_at = exit.and_then(|exit| exit.finished_at.as_ref()).map(|time| time.0);
    if exit.is_none() && !object::is_finished(pod) {
        return None;
    }

    let failure = health::failure(pod);
    let is_interrupted = object::is_deleting(&pod.metadata)
        || failure.as_ref().is_some_and(|failure| failure.reason == FailureReason::Interrupted);
    let Some(exit) = exit.filter(|exit| exit.exit_code == 0 || !is_interrupted) else {
        let message = failure.map_or_else(|| "the pod was deleted".to_owned(), |failure| failure.message);
        return Some(Outcome {
            reason: RunReason::Interrupted,
            message: Some(message),
            exit_code: None,
            finished_at,
        });
    };

    let reason = exit_reason(exit);
    let exit_code = (reason != RunReason::StartFailed).then_some(exit.exit_code);
    Some(Outcome {
        reason,
        message: exit.message.clone().filter(|text| !text.is_empty()),
        exit_code,
        finished_at,
    })
}

fn exit_reason(exit: &ContainerStateTerminated) -> RunReason {
    let has_message = exit.message.as_ref().is_some_and(|text| !text.is_empty());
    match exit.reason.as_deref() {
        Some("OOMKilled") => RunReason::OutOfMemory,
        Some("DeadlineExceeded") => RunReason::Timeout,
        Some("StartError") => RunReason::StartFailed,
        _ if exit.exit_code == TRAP_EXIT_CODE && has_message => RunReason::Trap,
        _ => RunReason::Exited,
    }
}

fn stop_request(job: &Job) -> Option<Outcome> {
    let reason = serde_json::from_value(object::annotation(&job.metadata, STOP_REASON)?.into()).ok()?;
    let message = object::annotation(&job.metadata, STOP_MESSAGE).map(str::to_owned);
    Some(Outcome { reason, message, exit_code: None, finished_at: None })
}

fn is_running(pod: &Pod) -> bool {
    container_state(pod).is_some_and(|state| state.running.is_some())
}

fn waiting_for(pod: &Pod) -> Option<String> {
    if let Some(condition) =
        object::pod_condition(pod, "PodScheduled").filter(|condition| condition.status == "False")
    {
        return Some(format!("waiting for a node: {}", condition.message.as_deref()?));
    }
    let state = container_state(pod)?;
    if let Some(exit) = &state.terminated {
        return Some(format!("waiting to retry after exit code {}", exit.exit_code));
    }
    let waiting = state.waiting.as_ref()?;
    waiting.message.clone().or_else(|| waiting.reason.clone())
}

fn container_state(pod: &Pod) -> Option<&ContainerState> {
    let name =
        object::label(&pod.metadata, names::APP_LABEL).unwrap_or(coracle_apps_types::run::MODULE_CONTAINER);
    let mut statuses = pod.status.as_ref()?.container_statuses.iter().flatten();
    statuses.find(|status| status.name == name)?.state.as_ref()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::RunReason::*;
    use super::RunState::*;
    use super::*;

    fn exited(code: i32, reason: &str, message: &str) -> Value {
        let state = json!({"terminated": {"exitCode": code, "reason": reason, "message": message}});
        json!({"phase": if code == 0 { "Succeeded" } else { "Failed" }, "containerStatuses": [container(state)]})
    }

    fn container(state: Value) -> Value {
        json!({"name": "module", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state})
    }

    #[test]
    fn classifies_runs() {
        let running = json!({"phase": "Running", "containerStatuses": [container(json!({"running": {}}))]});
        let evicted = json!({"phase": "Failed", "reason": "Evicted"});
        let plain = json!({"spec": {"backoffLimit": 0, "template": {}}});
        let retried = json!({"spec": {"backoffLimit": 1, "template": {}}});
        let canceled = json!({"metadata": {"annotations": {STOP_REASON: "Canceled"}}});
        let failed = json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}});
        for (job, pod, state, reason, exit_code) in [
            (&plain, None, Pending, None, None),
            (&plain, Some(running.clone()), Running, None, None),
            (&plain, Some(exited(0, "Completed", "")), Succeeded, Some(Exited), Some(0)),
            (&plain, Some(exited(139, "Error", "")), Failed, Some(Exited), Some(139)),
            (&plain, Some(exited(139, "Error", "wasm trap")), Failed, Some(Trap), Some(139)),
            (&plain, Some(exited(137, "OOMKilled", "")), Failed, Some(OutOfMemory), Some(137)),
            (&plain, Some(exited(137, "DeadlineExceeded", "")), Failed, Some(Timeout), Some(137)),
            (&plain, Some(exited(128, "StartError", "")), Failed, Some(StartFailed), None),
            (&plain, Some(evicted), Failed, Some(Interrupted), None),
            (&retried, Some(exited(1, "Error", "")), Pending, None, None),
            (&canceled, Some(running), Running, None, None),
            (&canceled, Some(exited(143, "Error", "")), Failed, Some(Canceled), Some(143)),
            (&canceled, Some(exited(0, "Completed", "")), Succeeded, Some(Exited), Some(0)),
            (&failed, None, Failed, Some(Interrupted), None),
        ] {
            let mut job: Job = serde_json::from_value(job.clone()).unwrap();
            job.metadata.uid = Some("job".to_owned());
            let metadata = json!({"ownerReferences": [object::controller_reference(&job)]});
            let pods = pod.iter().map(|status| json!({"metadata": metadata, "status": status}));
            let pods: Vec<_> = pods.map(|pod| Arc::new(serde_json::from_value(pod).unwrap())).collect();

            let run = Observed::new(Arc::new(job), &pods).run;
            assert_eq!((run.state, run.reason, run.exit_code), (state, reason, exit_code), "{pod:?}");
        }
    }
}

//! Describes a run from its Job and pods, as format 2 did. This module does no I/O.
//!
//! A run counts as finished as soon as its last attempt has exited, which is earlier than the Job's status shows it.

use coracle_apps_types::{
    App, Delivery, Run, RunKind, RunReason, RunSpec, RunState, RunStatus, RunStop, RunStreams, names, runner,
};
use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use coracle_objects::pod::node_name;
use jiff::Timestamp;
use k8s_openapi::Resource as _;
use k8s_openapi::api::batch::v1::{CronJob, Job, JobCondition, JobSpec};
use k8s_openapi::api::core::v1::{Container, ContainerState, ContainerStateTerminated, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::{Value, json};

/// Label of a Job: the kind of its run. The Jobs of schedules lack it.
pub(super) const KIND_LABEL: &str = "apps.coracle.dev/run";
/// Label of a placeholder: the UID of the Job that it stands for.
pub(super) const JOB_UID_LABEL: &str = "apps.coracle.dev/job-uid";

/// Annotation of a Job with an idempotency key: the digest of its request.
const REQUEST_DIGEST: &str = "apps.coracle.dev/request-digest";
/// Annotation of a Job whose client waits for the result and has no idempotency key.
const AWAITED: &str = "apps.coracle.dev/awaited";
/// Annotations of a Job that was stopped: a [`RunReason`] and its message.
const STOP_REASON: &str = "apps.coracle.dev/stop-reason";
const STOP_MESSAGE: &str = "apps.coracle.dev/stop-message";
/// The exit code of a trap. The runtime adds a message, which an exit with the same code lacks.
const TRAP_EXIT_CODE: i32 = 139;

/// A Job that is a run.
pub(super) struct OldRun {
    job: Job,
    kind: RunKind,
    /// `None` for a module.
    app: Option<OwnerReference>,
    /// Whether a CronJob has created it. That Job remains, and owns the Run.
    pub(super) is_scheduled: bool,
}

/// Where the output of a finished run is.
#[derive(Debug, PartialEq)]
pub(super) enum OutputSource {
    /// It has not started, or its output went only to its client.
    Empty,
    DeletedPod,
    /// At this API path, which leads to the node.
    Log {
        node: String,
        path: String,
    },
}

/// How a run or one of its attempts has finished.
struct Outcome {
    reason: RunReason,
    message: Option<String>,
    exit_code: Option<i32>,
    finished_at: Option<Timestamp>,
}

/// Whether a schedule can still create Jobs that the Job controller executes.
pub(super) fn starts_old_jobs(cron_job: &CronJob) -> bool {
    let spec = &cron_job.spec;
    app_of(&cron_job.metadata).is_some()
        && spec.suspend != Some(true)
        && spec.job_template.spec.as_ref().is_some_and(is_unmanaged)
}

/// Gives a placeholder its result.
pub(super) fn finished(mut placeholder: Run, result: RunStatus) -> Run {
    placeholder.metadata.labels.get_or_insert_default().remove(JOB_UID_LABEL);
    placeholder.status = result;
    placeholder
}

impl OldRun {
    /// `None` if a Job is not a run of format 2, or is being deleted.
    pub(super) fn new(job: Job, cron_jobs: &[CronJob]) -> Option<Self> {
        if object::is_deleting(&job.metadata) || !job.spec.as_ref().is_some_and(is_unmanaged) {
            return None;
        }
        let owns_job =
            |cron_job: &&CronJob| object::is_controlled_by(&job.metadata, object::uid(&cron_job.metadata));
        if let Some(cron_job) = cron_jobs.iter().find(owns_job) {
            let app = Some(app_of(&cron_job.metadata)?);
            return Some(Self { job, kind: RunKind::Job, app, is_scheduled: true });
        }

        let kind = match object::label(&job.metadata, KIND_LABEL)? {
            "job" => RunKind::Job,
            "command" => RunKind::Command,
            "release-command" => RunKind::ReleaseCommand,
            "module" => RunKind::Module,
            _ => return None,
        };
        let app = if kind == RunKind::Module { None } else { Some(app_of(&job.metadata)?) };
        Some(Self { job, kind, app, is_scheduled: false })
    }

    pub(super) fn name(&self) -> &str {
        object::name(&self.job.metadata)
    }

    pub(super) fn namespace(&self) -> &str {
        self.job.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub(super) fn uid(&self) -> &str {
        object::uid(&self.job.metadata)
    }

    /// The Run that stands for the Job until its result is recorded.
    pub(super) fn placeholder(&self) -> Run {
        let mut labels = self.app.as_ref().map(|app| runner::run_labels(&app.name)).unwrap_or_default();
        labels.insert(JOB_UID_LABEL.to_owned(), self.uid().to_owned());
        let owner =
            if self.is_scheduled { Some(object::controller_reference(&self.job)) } else { self.app.clone() };
        let metadata = ObjectMeta {
            name: self.job.metadata.name.clone(),
            namespace: self.job.metadata.namespace.clone(),
            labels: Some(labels),
            owner_references: owner.map(|owner| vec![owner]),
            ..ObjectMeta::default()
        };

        let image = self.container().and_then(|container| container.image.clone());
        let retention = self.job.spec.as_ref().and_then(|spec| spec.ttl_seconds_after_finished);
        let spec = RunSpec {
            kind: self.kind,
            app: self.app.as_ref().map(|app| app.name.clone()),
            app_uid: self.app.as_ref().map(|app| app.uid.clone()),
            release: names::release_of(&self.job.metadata),
            module: if self.kind == RunKind::Module { image } else { None },
            requested_at: self
                .job
                .metadata
                .creation_timestamp
                .as_ref()
                .map(|time| time.0)
                .unwrap_or_default(),
            user: self.annotation(names::AUTHOR),
            request_digest: self.annotation(REQUEST_DIGEST),
            streams: self.streams(),
            retries: u8::try_from(self.retries()).unwrap_or(u8::MAX),
            retention_seconds: retention.map(i32::unsigned_abs),
            delivery: self.annotation(AWAITED).map(|_| Delivery::Awaited),
            ..RunSpec::default()
        };
        Run { metadata, spec, status: RunStatus::default() }
    }

    /// The status of the placeholder. Pods of other Jobs are ignored, as in all methods.
    pub(super) fn progress(&self, pods: &[Pod]) -> RunStatus {
        let pod = self.last_pod(pods);
        let is_running = pod.and_then(|pod| self.state(pod)).is_some_and(|state| state.running.is_some());
        RunStatus {
            state: if is_running { RunState::Running } else { RunState::Pending },
            attempts: self.attempts(pods),
            pod: pod.and_then(|pod| pod.metadata.name.clone()),
            ..RunStatus::default()
        }
    }

    /// The final status without the output; `None` while the run may still do something.
    pub(super) fn result(&self, pods: &[Pod], now: Timestamp) -> Option<RunStatus> {
        let outcome = self.outcome(pods)?;
        Some(RunStatus {
            state: if outcome.exit_code == Some(0) { RunState::Succeeded } else { RunState::Failed },
            reason: Some(outcome.reason),
            message: outcome.message,
            exit_code: outcome.exit_code,
            // The retention counts from this time.
            finished_at: Some(outcome.finished_at.unwrap_or(now)),
            ..self.progress(pods)
        })
    }

    /// The merge patch that ends the Job, if that was `requested` or its pod will never start.
    pub(super) fn stop_patch(&self, requested: Option<&RunStop>, pods: &[Pod]) -> Option<Value> {
        if self.stop().is_some() {
            return None;
        }
        let stop = requested.cloned().or_else(|| start_failure(self.last_pod(pods)?))?;
        let annotations = json!({STOP_REASON: stop.reason, STOP_MESSAGE: stop.message});
        Some(json!({
            "metadata": {"uid": self.uid(), "annotations": annotations},
            "spec": {"activeDeadlineSeconds": 0},
        }))
    }

    pub(super) fn output_source(&self, pods: &[Pod], result: &RunStatus) -> OutputSource {
        if self.streams() != RunStreams::Collected || result.reason == Some(RunReason::StartFailed) {
            return OutputSource::Empty;
        }
        let Some(pod) = self.last_pod(pods) else {
            return if result.attempts == 0 { OutputSource::Empty } else { OutputSource::DeletedPod };
        };
        let has_log =
            self.state(pod).is_some_and(|state| state.running.is_some() || state.terminated.is_some());
        let (true, Some(node), Some(container)) = (has_log, node_name(pod), self.container()) else {
            return OutputSource::Empty;
        };

        // The API server does not split the streams of a log, so the path leads to the kubelet.
        let log = format!("{}/{}/{}", self.namespace(), object::name(&pod.metadata), container.name);
        OutputSource::Log {
            node: node.to_owned(),
            path: format!("/api/v1/nodes/{node}/proxy/containerLogs/{log}"),
        }
    }

    fn outcome(&self, pods: &[Pod]) -> Option<Outcome> {
        let end = self.final_condition();
        let attempt = self.last_pod(pods).and_then(|pod| self.attempt_outcome(pod));
        let is_last = end.is_some() || self.attempts(pods) > self.retries();

        match (attempt, self.stop()) {
            (Some(attempt), _) if attempt.exit_code == Some(0) => Some(attempt),
            (Some(attempt), Some(stop)) => {
                Some(Outcome { exit_code: attempt.exit_code, finished_at: attempt.finished_at, ..stop })
            }
            (Some(attempt), None) => is_last.then_some(attempt),
            (None, Some(stop)) if stop.reason == RunReason::StartFailed => Some(stop),
            (None, stop) => Some(without_pod(end?, stop)),
        }
    }

    fn attempt_outcome(&self, pod: &Pod) -> Option<Outcome> {
        let exit = self.state(pod).and_then(|state| state.terminated.as_ref());
        let finished_at = exit.and_then(|exit| exit.finished_at.as_ref()).map(|time| time.0);
        if exit.is_none() && !object::is_finished(pod) {
            return None;
        }

        let failure = health::failure(pod);
        let is_interrupted = object::is_deleting(&pod.metadata)
            || failure.as_ref().is_some_and(|failure| failure.reason == FailureReason::Interrupted);
        let Some(exit) = exit.filter(|exit| exit.exit_code == 0 || !is_interrupted) else {
            let message =
                Some(failure.map_or_else(|| "the pod was deleted".to_owned(), |failure| failure.message));
            return Some(Outcome { reason: RunReason::Interrupted, message, exit_code: None, finished_at });
        };

        let reason = exit_reason(exit);
        let exit_code = (reason != RunReason::StartFailed).then_some(exit.exit_code);
        let message = exit.message.clone().filter(|text| !text.is_empty());
        Some(Outcome { reason, message, exit_code, finished_at })
    }

    /// `FailureTarget` counts, because `Failed` waits for the pods of a lost node.
    fn final_condition(&self) -> Option<&JobCondition> {
        let is_final = |type_: &str| ["Complete", "Failed", "FailureTarget"].contains(&type_);
        let mut conditions = self.job.status.as_ref()?.conditions.iter().flatten();
        conditions.find(|condition| condition.status == "True" && is_final(&condition.type_))
    }

    fn stop(&self) -> Option<Outcome> {
        let reason = serde_json::from_value(self.annotation(STOP_REASON)?.into()).ok()?;
        Some(Outcome { reason, message: self.annotation(STOP_MESSAGE), exit_code: None, finished_at: None })
    }

    /// The Job also counts pods that were deleted.
    fn attempts(&self, pods: &[Pod]) -> u32 {
        let existing = pods.iter().filter(|pod| object::is_controlled_by(&pod.metadata, self.uid())).count();
        let counted = self
            .job
            .status
            .as_ref()
            .map_or(0, |status| status.succeeded.unwrap_or(0).saturating_add(status.failed.unwrap_or(0)));
        u32::try_from(existing).unwrap_or(u32::MAX).max(counted.unsigned_abs())
    }

    fn retries(&self) -> u32 {
        self.job.spec.as_ref().and_then(|spec| spec.backoff_limit).map_or(0, i32::unsigned_abs)
    }

    fn streams(&self) -> RunStreams {
        match self.container().map(|container| (container.stdin, container.tty)) {
            Some((Some(true), Some(true))) => RunStreams::Terminal,
            Some((Some(true), _)) => RunStreams::Attached,
            _ => RunStreams::Collected,
        }
    }

    fn last_pod<'a>(&self, pods: &'a [Pod]) -> Option<&'a Pod> {
        let own = pods.iter().filter(|pod| object::is_controlled_by(&pod.metadata, self.uid()));
        own.max_by_key(|pod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0))
    }

    /// The state of the container that runs the command. Admission may have added others to the pod.
    fn state<'a>(&self, pod: &'a Pod) -> Option<&'a ContainerState> {
        let name = &self.container()?.name;
        let mut statuses = pod.status.as_ref()?.container_statuses.iter().flatten();
        statuses.find(|status| status.name == *name)?.state.as_ref()
    }

    fn container(&self) -> Option<&Container> {
        self.job.spec.as_ref()?.template.spec.as_ref()?.containers.first()
    }

    fn annotation(&self, key: &str) -> Option<String> {
        object::annotation(&self.job.metadata, key).map(str::to_owned)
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

/// The stop of a pod that waits for a change that only a user can make.
fn start_failure(pod: &Pod) -> Option<RunStop> {
    use FailureReason::{InvalidConfiguration, InvalidImage, StartFailed, VolumeMissing};

    let failure = health::failure(pod)?;
    let never_starts =
        matches!(failure.reason, InvalidImage | InvalidConfiguration | StartFailed | VolumeMissing);
    never_starts.then_some(RunStop { reason: RunReason::StartFailed, message: failure.message })
}

fn app_of(metadata: &ObjectMeta) -> Option<OwnerReference> {
    let owner = object::controller_of(metadata)?;
    (owner.api_version == App::API_VERSION && owner.kind == App::KIND).then(|| owner.clone())
}

fn is_unmanaged(spec: &JobSpec) -> bool {
    spec.managed_by.is_none()
}

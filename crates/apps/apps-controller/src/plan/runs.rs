//! What the Runs of an App mean for its releases and its status. The Run controller executes them.
//!
//! A Run is ended through its `spec.stop`, by an update that fails if the run has changed since. Runner pods are left to
//! their pools.

use std::time::Duration;

use coracle_apps_types::{
    Phase, Run, RunKind, RunObstacle, RunReason, RunResult, RunSpec, RunStatus, RunStop, RunSummary, RunTask,
    Strategy, names, pod, reason, runner,
};
use coracle_json::ToJson as _;
use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use coracle_objects::pod::health::FailureReason;
use coracle_objects::pod::node_name;
use k8s_openapi::Resource as _;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;

use super::changes::Changes;
use super::context::Context;
use super::schedules::{self, DEADLINE_S};
use super::snapshot::{Problem, Snapshot};
use super::{jobs, release_command};

/// Why a Job or a release command fails without its Run.
pub(super) const DELETED: &str = "the run was deleted, so its outcome is unknown";
/// Why a scheduled run fails after [`DEADLINE_S`].
pub(super) const LATE: &str = "the run did not start within 15 minutes";

/// A Run that a plan needs even if it has finished.
pub(crate) struct NamedRun {
    pub(crate) name: String,
    /// Whether it has been created, so that its absence is a failure.
    pub(crate) is_expected: bool,
}

/// The Runs of the App's Jobs and of its current release command.
pub(crate) fn named_runs(snapshot: &Snapshot) -> Vec<NamedRun> {
    let mut named = Vec::new();
    for job in &snapshot.jobs {
        named.push(NamedRun {
            name: object::name(&job.metadata).to_owned(),
            is_expected: jobs::expects_run(job),
        });
    }
    if let Some(release) = snapshot.history.latest()
        && release.status.phase == Phase::ReleaseCommand
    {
        let name = release_command::run_name(&snapshot.app, release);
        named.retain(|other| other.name != name);
        named.push(NamedRun { name, is_expected: release_command::was_started(release) });
    }
    named
}

/// Whether a Run belongs to the Job of a schedule.
pub(crate) fn is_scheduled(run: &Run) -> bool {
    object::controller_of(&run.metadata).is_some_and(|owner| owner.kind == Job::KIND)
}

/// Stops the runs that are in the way of a release or a schedule.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>, plan: &mut Plan) {
    for run in context.unfinished_runs().filter(|run| run.spec.stop.is_none()) {
        if let Some(stop) = stop(context, run, plan) {
            let mut stopped = run.clone();
            stopped.spec.stop = Some(stop);
            changes.write(Write::update(&stopped));
        }
    }
}

/// A Run that the App owns, without its task.
pub(super) fn new(context: &Context<'_>, name: String, kind: RunKind) -> Run {
    let mut metadata = names::owned_metadata(context.app, name);
    metadata.labels = Some(runner::run_labels(context.name));
    let spec = RunSpec {
        kind,
        app: Some(context.name.to_owned()),
        app_uid: context.app.metadata.uid.clone(),
        requested_at: context.now,
        ..RunSpec::default()
    };
    Run { metadata, spec, status: RunStatus::default() }
}

/// Creates a Run that executes `runner_pod`.
pub(super) fn create(mut run: Run, runner_pod: &Pod, time_limit: Option<Duration>) -> Write {
    let time_limit_seconds = time_limit.map(|limit| pod::seconds(limit).unsigned_abs());
    match runner_pod.to_value() {
        Ok(value) => {
            run.spec.task = Some(RunTask { pod: value, time_limit_seconds, ..RunTask::default() });
            Write::create(&run)
        }
        Err(error) => Write::unencodable(&run, &error),
    }
}

/// Whether a run may be executing the application's code, or a schedule could start one.
pub(super) fn may_run(context: &Context<'_>) -> bool {
    let is_open = |job: &Job| names::release_of(&job.metadata).is_some() && !jobs::is_finished(job);
    schedules::may_start(context)
        || jobs::all(context).into_iter().any(is_open)
        || context.unfinished_runs().any(|run| run.spec.release.is_some())
}

/// The most recent run of a job.
pub(super) fn last_run(context: &Context<'_>) -> Option<RunSummary> {
    let latest = context.snapshot.latest_run.as_deref().filter(|run| context.has_run(run));
    most_recent(context.app.status.last_run.as_ref(), latest.map(RunSummary::new))
}

/// Selects the run that was requested last. A result that was `reported` remains after its Run has been deleted.
pub(super) fn most_recent(
    reported: Option<&RunSummary>,
    existing: impl IntoIterator<Item = RunSummary>,
) -> Option<RunSummary> {
    let reported = reported.filter(|run| run.result != RunResult::Running).cloned();
    reported.into_iter().chain(existing).max_by_key(|run| run.started_at)
}

/// Why a run of a job or a schedule has no pod. The oldest run is selected, because it remains the longest.
pub(super) fn first_obstacle(context: &Context<'_>) -> Option<Problem> {
    let blocked = context
        .unfinished_runs()
        .filter(|run| run.spec.kind == RunKind::Job && run.status.obstacle.is_some());
    obstacle(blocked.min_by_key(|run| run.spec.requested_at)?)
}

/// Why a pending run has no pod.
pub(super) fn obstacle(run: &Run) -> Option<Problem> {
    if !is_waiting(run) {
        return None;
    }
    let code = match run.status.obstacle? {
        RunObstacle::Unschedulable => reason::UNSCHEDULABLE,
        RunObstacle::Rejected => reason::REJECTED,
        RunObstacle::RegistryUnavailable => FailureReason::RegistryUnavailable.as_str(),
    };
    Some(Problem::new(code, run.status.message.as_deref().unwrap_or("waiting for a pod")))
}

/// Decides whether an unfinished run must end.
fn stop(context: &Context<'_>, run: &Run, plan: &mut Plan) -> Option<RunStop> {
    if blocks_release(context, run) {
        let message = "a release needs the application's volume".to_owned();
        return Some(RunStop { reason: RunReason::Interrupted, message });
    }
    if is_outdated(context, run)
        && let Some(problem) = obstacle(run)
    {
        let message = format!("the run did not start while its release was current: {}", problem.message);
        return Some(RunStop { reason: RunReason::StartFailed, message });
    }

    let is_scheduled_request = run.spec.release.is_none();
    if !is_scheduled_request || !is_waiting(run) {
        return None;
    }
    let deadline = object::after(run.spec.requested_at, DEADLINE_S);
    if context.now < deadline {
        plan.requeue(deadline);
        return None;
    }
    let cause = run.status.message.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
    Some(RunStop { reason: RunReason::StartFailed, message: format!("{LATE}{cause}") })
}

/// Whether a release needs the volume that a command uses. Nothing else stops a command, which can run for hours.
fn blocks_release(context: &Context<'_>, run: &Run) -> bool {
    is_recreating(context) && run.spec.kind == RunKind::Command
}

fn is_recreating(context: &Context<'_>) -> bool {
    context.pending.is_some_and(|release| {
        release.status.phase == Phase::Stopping && release.status.strategy == Strategy::Recreate
    })
}

/// Whether a release waits for the volume, and the queue of runs is not moving.
fn is_release_stuck(context: &Context<'_>) -> bool {
    let has_runner = context.pods().any(|pod| runner::is_runner(&pod.metadata) && node_name(pod).is_some());
    is_recreating(context) && !has_runner
}

/// Whether a run belongs to an outdated release. If it cannot start, it would block its schedule, and the release that
/// fixes it. Any other run stays in its queue.
fn is_outdated(context: &Context<'_>, run: &Run) -> bool {
    let current = match run.spec.kind {
        RunKind::ReleaseCommand => context.pending,
        RunKind::Job if !is_scheduled(run) && !is_release_stuck(context) => return false,
        RunKind::Job => context.pending.or(context.serving),
        // Its client sees why it does not start.
        RunKind::Command | RunKind::Module => return false,
    };
    run.spec.release.is_some() && run.spec.release != current.map(|release| release.spec.number)
}

/// Whether a run waits for the pod of its next attempt.
fn is_waiting(run: &Run) -> bool {
    !run.is_finished() && run.spec.task.is_some() && run.status.attempt.is_none()
}

//! Runs a release's command, such as a database migration, before any other pod of the release.
//!
//! The name of its Job depends only on the release, so a new leader does not run it again. A command that has started is
//! never interrupted by a later release, which waits for it instead.

use std::time::Duration;

use coracle_apps_types::run::{self, Input, RunKind, RunSpec};
use coracle_apps_types::{Phase, Release, RunResult, RunSummary, names, reason};
use coracle_objects::action::Write;
use coracle_objects::object;
use k8s_openapi::api::batch::v1::Job;

use super::changes::Changes;
use super::context::Context;
use super::progress::{self, STUCK_PATIENCE, Verdict, Wait, entering, failed};
use super::snapshot::Problem;
use super::{jobs, pods, trial};

/// How long the command may run. The release fails after that.
const TIME_LIMIT: Duration = Duration::from_secs(30 * 60);
/// How long its result and its output remain available as a run.
const RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Creates the Job of the pending release, once nothing else is in its way.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>) {
    let Some(release) = context.pending else { return };
    let is_due = release.status.phase == Phase::ReleaseCommand && !context.app.spec.suspend;
    if !is_due || find(context, release).is_some() || blocker(context, release).is_some() {
        return;
    }

    let spec = RunSpec {
        name: job_name(context, release),
        kind: RunKind::ReleaseCommand,
        input: Input::Empty,
        time_limit: TIME_LIMIT,
        retries: 0,
        retention: RETENTION,
    };
    let mut pod = run::release_pod(context.app, release, &release.spec.template.release_command);
    if !pods::is_pinned(release.image()) {
        // The node may have an earlier image with this tag.
        for container in pod.spec.iter_mut().flat_map(|spec| &mut spec.containers) {
            container.image_pull_policy = Some("Always".to_owned());
        }
    }
    let namespace = context.app.metadata.namespace.as_deref().unwrap_or_default();
    changes.write(Write::create(&spec.job(namespace, Some(context.app), pod)));
}

/// Decides the next step of a release in the phase `ReleaseCommand`.
pub(super) fn judge(context: &Context<'_>, release: &Release) -> Verdict {
    let Some(job) = find(context, release) else {
        let waits_for =
            blocker(context, release).unwrap_or_else(|| "the release command to start".to_owned());
        return Wait::new(reason::RELEASE_COMMAND, format!("waiting for {waits_for}")).into();
    };
    if let Some(problem) = jobs::obstacle(context, job) {
        if let Some(verdict) = trial::make_room(context, release) {
            return verdict;
        }
        let wait = Wait::new(problem.reason, &problem.message);
        // A new application may wait for a node to join, but an update must not stay half complete.
        let can_wait = context.serving.is_none() && problem.reason == reason::UNSCHEDULABLE;
        return if can_wait { wait } else { wait.at_most(STUCK_PATIENCE) }.into();
    }

    let summary = jobs::run(context, job);
    match summary.result {
        RunResult::Succeeded => Verdict::Next(entering(release, progress::phase_after_command(release))),
        RunResult::Failed => {
            let message = format!("the release command failed: {}", summary.message.unwrap_or_default());
            Verdict::Next(failed(release, Problem::new(reason::RELEASE_COMMAND, message)))
        }
        // The Job has a deadline.
        RunResult::Running => {
            Wait::new(reason::RELEASE_COMMAND, "waiting for the release command to finish").forever().into()
        }
    }
}

/// Whether a release is in the phase `ReleaseCommand`, and its command has finished.
pub(super) fn has_finished(context: &Context<'_>, release: &Release) -> bool {
    release.status.phase == Phase::ReleaseCommand
        && find(context, release).is_some_and(RunSummary::is_finished)
}

/// Describes what has to stop before the command can start.
fn blocker(context: &Context<'_>, release: &Release) -> Option<String> {
    if let Some(pod) = context.volume_rivals(release).first() {
        return Some(format!("pod {} to stop", object::name(&pod.metadata)));
    }
    let is_running = |job: &&Job| {
        RunKind::of(&job.metadata) == Some(RunKind::ReleaseCommand) && !RunSummary::is_finished(job)
    };
    let earlier = jobs::runs(context).into_iter().find(is_running)?;
    Some(format!("the command of release {} to finish", names::release_of(&earlier.metadata)?))
}

fn find<'a>(context: &Context<'a>, release: &Release) -> Option<&'a Job> {
    let name = job_name(context, release);
    let mut jobs = context.snapshot.jobs.iter().map(AsRef::as_ref);
    jobs.find(|job: &&Job| object::name(&job.metadata) == name && context.owns(*job))
}

/// The UID distinguishes Apps whose names start alike. The name of a Job has up to 63 characters.
fn job_name(context: &Context<'_>, release: &Release) -> String {
    let uid = object::uid(&context.app.metadata);
    format!("{:.30}-release-{}-{uid:.8}", context.name, release.spec.number)
}

//! Runs a release's command, such as a database migration, before any other pod of the release.
//!
//! The command executes at most once. The name of its Run depends only on the release, and the Release is marked once
//! that Run exists, so that a deleted Run fails the release. A command that has started is never interrupted by a later
//! release, which waits for it instead.

use std::time::Duration;

use coracle_apps_types::{App, Phase, Release, Run, RunKind, RunResult, RunSummary, reason, runner};
use coracle_objects::action::Write;
use coracle_objects::object;
use k8s_openapi::Resource as _;

use super::changes::{Changes, set_annotation};
use super::context::Context;
use super::progress::{self, REGISTRY_PATIENCE, STUCK_PATIENCE, Verdict, Wait, entering, failed};
use super::snapshot::Problem;
use super::{jobs, pods, runs, trial};

/// How long the command may run. The release fails after that.
const TIME_LIMIT: Duration = Duration::from_secs(30 * 60);
/// How long its result and its output remain available as a run, in seconds.
const RETENTION_S: u32 = 24 * 3600;
/// Annotation of a Release whose command has been requested: the name of the Run.
const COMMAND_RUN: &str = "apps.coracle.dev/command-run";

/// Creates the Run of the pending release, once nothing else is in its way.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>) {
    let Some(release) = context.pending else { return };
    if release.status.phase != Phase::ReleaseCommand || was_started(release) {
        return;
    }

    let name = run_name(context.app, release);
    if find(context, release).is_some() || has_job(context, release) {
        let mut marked = release.clone();
        set_annotation(&mut marked, COMMAND_RUN, Some(name));
        return changes.write(Write::update(&marked));
    }
    if context.app.spec.suspend || blocker(context, release).is_some() {
        return;
    }

    let command = &release.spec.template.release_command;
    let mut pod = runner::release_pod(context.app, release, RunKind::ReleaseCommand, command);
    if !pods::is_pinned(release.image()) {
        // The node may have an earlier image with this tag.
        for container in pod.spec.iter_mut().flat_map(|spec| &mut spec.containers) {
            container.image_pull_policy = Some("Always".to_owned());
        }
    }
    let mut run = runs::new(context, name, RunKind::ReleaseCommand);
    run.spec.release = Some(release.spec.number);
    run.spec.retention_seconds = Some(RETENTION_S);
    changes.write(runs::create(run, &pod, Some(TIME_LIMIT)));
}

/// Decides the next step of a release in the phase `ReleaseCommand`.
pub(super) fn judge(context: &Context<'_>, release: &Release) -> Verdict {
    let Some(run) = find(context, release) else { return judge_without_run(context, release) };
    if let Some(problem) = runs::obstacle(run) {
        return judge_obstacle(context, release, &problem);
    }

    let summary = RunSummary::new(run);
    match summary.result {
        RunResult::Succeeded => Verdict::Next(entering(release, progress::phase_after_command(release))),
        RunResult::Failed => fail(release, &summary.message.unwrap_or_default()),
        // The Run has its own deadlines.
        RunResult::Running => wait_for_result(),
    }
}

/// Whether a release is in the phase `ReleaseCommand`, and its command has finished.
pub(super) fn has_finished(context: &Context<'_>, release: &Release) -> bool {
    release.status.phase == Phase::ReleaseCommand && find(context, release).is_some_and(Run::is_finished)
}

/// Whether the command of a release may have executed.
pub(super) fn was_started(release: &Release) -> bool {
    object::annotation(&release.metadata, COMMAND_RUN).is_some()
}

/// The UID distinguishes Apps whose names start alike. The name of a run has up to 63 characters.
pub(super) fn run_name(app: &App, release: &Release) -> String {
    let uid = object::uid(&app.metadata);
    format!("{:.30}-release-{}-{uid:.8}", object::name(&app.metadata), release.spec.number)
}

fn judge_without_run(context: &Context<'_>, release: &Release) -> Verdict {
    if has_job(context, release) {
        return wait_for_result();
    }
    if was_started(release) {
        return fail(release, runs::DELETED);
    }

    let name = run_name(context.app, release);
    let mut rejections = context.snapshot.rejections.iter();
    if let Some(rejection) =
        rejections.find(|rejection| rejection.kind == Run::KIND && rejection.name == name)
    {
        let problem = Problem::new(reason::REJECTED, &rejection.message);
        let wait = Wait::new(problem.reason, &problem.message).at_most(STUCK_PATIENCE);
        return wait.then(failed(release, problem)).into();
    }
    let waits_for = blocker(context, release).unwrap_or_else(|| "the release command to start".to_owned());
    Wait::new(reason::RELEASE_COMMAND, format!("waiting for {waits_for}")).into()
}

fn judge_obstacle(context: &Context<'_>, release: &Release, problem: &Problem) -> Verdict {
    if let Some(verdict) = trial::make_room(context, release) {
        return verdict;
    }
    let wait = Wait::new(problem.reason, &problem.message);
    let wait = match problem.reason {
        // A new application may wait for a node to join, but an update must not stay half complete.
        reason::UNSCHEDULABLE if context.serving.is_none() => wait,
        reason::UNSCHEDULABLE | reason::REJECTED => wait.at_most(STUCK_PATIENCE),
        _ => wait.at_most(REGISTRY_PATIENCE),
    };
    wait.into()
}

fn wait_for_result() -> Verdict {
    Wait::new(reason::RELEASE_COMMAND, "waiting for the release command to finish").forever().into()
}

fn fail(release: &Release, cause: &str) -> Verdict {
    let message = format!("the release command failed: {cause}");
    Verdict::Next(failed(release, Problem::new(reason::RELEASE_COMMAND, message)))
}

/// Describes what has to stop before the command can start.
fn blocker(context: &Context<'_>, release: &Release) -> Option<String> {
    if let Some(pod) = context.volume_rivals(release).first() {
        return Some(format!("pod {} to stop", object::name(&pod.metadata)));
    }
    let earlier = context.unfinished_runs().find(|run| run.spec.kind == RunKind::ReleaseCommand)?;
    Some(format!("the command of release {} to finish", earlier.spec.release?))
}

fn find<'a>(context: &Context<'a>, release: &Release) -> Option<&'a Run> {
    let run = context.run(&run_name(context.app, release))?;
    (run.spec.kind == RunKind::ReleaseCommand && context.has_run(run)).then_some(run)
}

/// Whether a server with the previous data format has started the command as a Job. The migration creates its Run.
fn has_job(context: &Context<'_>, release: &Release) -> bool {
    let name = run_name(context.app, release);
    jobs::all(context).into_iter().any(|job| object::name(&job.metadata) == name && context.owns(job))
}

//! Moves the latest release through its phases.
//!
//! ```text
//! Pending ─► Stopping ─► ReleaseCommand ─► Trial ─► RollingOut ─► Serving
//! ```
//!
//! A release skips `Stopping` if its pods can run alongside the previous ones, and `ReleaseCommand` if it has none.
//! Jobs and per-node releases skip `Trial`.
//! A trial pod that does not fit returns the release to `Pending`, with a strategy that stops a pod first.

use std::time::Duration;

use coracle_apps_types::{AppType, Phase, Release, ReleaseStatus, Strategy, names, reason};
use coracle_device_rollout::prefetch;
use coracle_hint::Message;
use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::autonomy::is_pod_away;
use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use super::changes::Changes;
use super::context::Context;
use super::snapshot::{Problem, Timer};
use super::{release_command, restore, rollout, trial, workloads};

/// How long a release waits for most things. This allows a small device to download and compile a large module.
const PATIENCE: Duration = Duration::from_secs(1800);
/// How long it waits for something that will not happen automatically, in case the report is outdated.
pub(super) const STUCK_PATIENCE: Duration = Duration::from_secs(10);
/// How long it waits for a registry. A kubelet retries a pull after 10 seconds, and again after 20 more.
pub(super) const REGISTRY_PATIENCE: Duration = Duration::from_secs(60);
/// The kinds without which a release cannot run. A rejected Ingress, for example, does not fail it.
const ESSENTIAL_KINDS: [&str; 6] =
    ["Deployment", "DaemonSet", "CronJob", "Service", "Pod", "PersistentVolumeClaim"];

/// What became of the latest release.
pub(super) enum Progress {
    /// It already has an outcome.
    Settled,
    /// This plan changes its phase.
    Advanced(Plan),
    /// It waits, at most until the deadline.
    Waiting { problem: Problem, timer: Timer, deadline: Option<Timestamp> },
}

/// What a release should do next.
pub(super) enum Verdict {
    /// Store this status.
    Next(ReleaseStatus),
    /// Store this status, and then make this write.
    NextAndWrite(ReleaseStatus, Box<Write>),
    Wait(Wait),
}

/// Something that a release waits for.
pub(super) struct Wait {
    pub(super) problem: Problem,
    /// The pod whose health is in question. The timer continues while this is the same, whatever the reason.
    pod: Option<String>,
    /// `None` waits forever.
    patience: Option<Duration>,
    /// The status once the patience has run out. The default fails the release with `problem`.
    then: Option<Box<ReleaseStatus>>,
}

impl Wait {
    pub(super) fn new(reason: &'static str, message: impl ToString) -> Self {
        Self { problem: Problem::new(reason, message), pod: None, patience: Some(PATIENCE), then: None }
    }

    pub(super) fn at_most(self, patience: Duration) -> Self {
        Self { patience: Some(patience), ..self }
    }

    pub(super) fn forever(self) -> Self {
        Self { patience: None, ..self }
    }

    pub(super) fn for_pod(self, pod: &str) -> Self {
        Self { pod: Some(pod.to_owned()), ..self }
    }

    pub(super) fn then(self, status: ReleaseStatus) -> Self {
        Self { then: Some(Box::new(status)), ..self }
    }
}

impl From<Wait> for Verdict {
    fn from(wait: Wait) -> Self {
        Self::Wait(wait)
    }
}

/// Decides the next step of the pending release. `changes` has the writes that its current phase still needs.
pub(super) fn advance(
    context: &Context<'_>,
    changes: &Changes<'_>,
    prefetch: prefetch::Progress,
) -> Progress {
    let Some(release) = context.pending else { return Progress::Settled };
    let wait = match decide(context, changes, release, prefetch) {
        Verdict::Next(status) => return Progress::Advanced(transition(context, release, status)),
        Verdict::NextAndWrite(status, write) => {
            let mut plan = transition(context, release, status);
            plan.write(*write);
            return Progress::Advanced(plan);
        }
        Verdict::Wait(wait) => wait,
    };

    let Wait { problem, pod, patience, then } = wait;
    let reason = pod.is_none().then_some(problem.reason);
    let mut timer =
        Timer { release: release.spec.number, phase: release.status.phase, pod, reason, since: context.now };
    if let Some(running) = &context.snapshot.timer
        && *running == (Timer { since: running.since, ..timer.clone() })
    {
        timer.since = running.since;
    }

    let deadline = patience.and_then(|patience| timer.since.checked_add(patience).ok());
    if deadline.is_some_and(|deadline| deadline <= context.now) {
        let gave_up =
            || failed(release, Problem::new(problem.reason, format!("gave up {}", problem.message)));
        return Progress::Advanced(transition(context, release, then.map_or_else(gave_up, |status| *status)));
    }
    Progress::Waiting { problem, timer, deadline }
}

fn decide(
    context: &Context<'_>,
    changes: &Changes<'_>,
    release: &Release,
    prefetch: prefetch::Progress,
) -> Verdict {
    // The result is recorded in any case, because the command's Run expires.
    if release_command::has_finished(context, release) {
        return release_command::judge(context, release);
    }
    if context.app.spec.suspend {
        return Wait::new(reason::SUSPENDED, "waiting for the application to be started").forever().into();
    }
    if restore::is_switching(context) {
        return Wait::new(reason::STOPPING, "waiting for a restore to finish").into();
    }
    // A device that returns continues where it left off, so nothing is stopped or given up meanwhile.
    let is_offline = context.snapshot.is_data_offline || needs_offline_node(context, release);
    if is_offline && !release.spec.template.is_per_node() {
        return Wait::new(reason::NODE_OFFLINE, "waiting for the application's node, which is offline")
            .forever()
            .into();
    }
    if let Some(problem) = changes.problem(|kind| ESSENTIAL_KINDS.contains(&kind)) {
        return match trial::make_room(context, release) {
            Some(verdict) => verdict,
            None if problem.reason == reason::NAME_CONFLICT => Verdict::Next(failed(release, problem)),
            None => {
                let wait = Wait::new(problem.reason, &problem.message).at_most(STUCK_PATIENCE);
                wait.then(failed(release, problem)).into()
            }
        };
    }
    match release.status.phase {
        Phase::Pending => prepare(context, release, prefetch),
        Phase::Stopping => stop_previous(context, release),
        Phase::ReleaseCommand => release_command::judge(context, release),
        Phase::Trial => trial::judge(context, release),
        _ => rollout::judge(context, changes, release),
    }
}

/// Whether a pod of the release is on an offline device, or can be scheduled nowhere while the previous ones are.
fn needs_offline_node(context: &Context<'_>, release: &Release) -> bool {
    let is_own = |pod: &&Pod| names::release_of(&pod.metadata) == Some(release.spec.number);
    let mut own = context.pods().filter(|pod| object::is_active(pod)).filter(is_own);
    let has_offline_replica = context.replicas().any(|pod| object::is_active(pod) && is_pod_away(pod));
    own.any(|pod| is_pod_away(pod) || (has_offline_replica && unschedulable(pod).is_some()))
}

/// Chooses the strategy. If it stops pods, their node compiles the image first.
fn prepare(context: &Context<'_>, release: &Release, prefetch: prefetch::Progress) -> Verdict {
    // A mistake in the selector would stop the application everywhere.
    if context.snapshot.lacks_nodes && context.serving.is_some() {
        return Verdict::Next(failed(
            release,
            Problem::new(reason::UNSCHEDULABLE, "no node matches eachNode"),
        ));
    }
    let strategy = strategy(context, release);
    if strategy == Strategy::Surge {
        return Verdict::Next(entering(release, first_running_phase(release)));
    }
    // Nothing is stopped while one of the pods cannot be.
    if strategy == Strategy::Recreate
        && context.replicas().any(|pod| !object::is_finished(pod) && is_pod_away(pod))
    {
        return Wait::new(reason::NODE_OFFLINE, "waiting for an offline node to stop its pod")
            .forever()
            .into();
    }
    match prefetch {
        prefetch::Progress::Done => {
            Verdict::Next(ReleaseStatus { strategy, ..entering(release, Phase::Stopping) })
        }
        prefetch::Progress::Failed(message) => {
            Verdict::Next(failed(release, Problem::new(FailureReason::InvalidImage.as_str(), message)))
        }
        prefetch::Progress::Pending(message) => {
            let detail = if message.is_empty() { message } else { format!(": {message}") };
            Wait::new(reason::COMPILING, format!("waiting for the node to compile the image{detail}")).into()
        }
    }
}

/// How a pending release replaces the serving one.
pub(super) fn strategy(context: &Context<'_>, release: &Release) -> Strategy {
    let Some(serving) = context.serving else { return Strategy::Surge };
    let shares_volume = release.has_data_volume() && serving.has_data_volume();
    let is_exclusive = release.has_exclusive_volume() || serving.has_exclusive_volume();
    // A DaemonSet never runs two pods on one node.
    let is_per_node = release.spec.template.is_per_node() && serving.spec.template.is_per_node();
    // Without a trial, nothing would notice that a replica holds the device.
    let devices = &release.spec.template.devices;
    let needs_device = release.spec.template.is_per_node()
        && devices.iter().any(|one| serving.spec.template.devices.contains(one));
    let needs_room = (shares_volume && is_exclusive) || needs_device;
    if needs_room && !is_per_node { Strategy::Recreate } else { release.status.strategy }
}

fn first_running_phase(release: &Release) -> Phase {
    if release.spec.template.release_command.is_empty() {
        phase_after_command(release)
    } else {
        Phase::ReleaseCommand
    }
}

pub(super) fn phase_after_command(release: &Release) -> Phase {
    let has_trial = release.app_type() != AppType::Job && !release.spec.template.is_per_node();
    if has_trial { Phase::Trial } else { Phase::RollingOut }
}

fn stop_previous(context: &Context<'_>, release: &Release) -> Verdict {
    if let Some(pod) = context.volume_rivals(release).first() {
        return Wait::new(
            reason::STOPPING,
            format!("waiting for pod {} to stop", object::name(&pod.metadata)),
        )
        .into();
    }
    if !workloads::has_made_room(context, release.status.strategy) {
        return Wait::new(reason::STOPPING, "waiting for the previous release to stop").into();
    }
    Verdict::Next(entering(release, first_running_phase(release)))
}

/// The status of a release that enters a phase.
pub(super) fn entering(release: &Release, phase: Phase) -> ReleaseStatus {
    ReleaseStatus { phase, ..release.status.clone() }
}

/// The status of a release that has failed.
pub(super) fn failed(release: &Release, problem: Problem) -> ReleaseStatus {
    let reason = Some(problem.reason.to_owned());
    ReleaseStatus { reason, message: Some(problem.message), ..entering(release, Phase::Failed) }
}

fn transition(context: &Context<'_>, release: &Release, status: ReleaseStatus) -> Plan {
    let mut plan = Plan::default();
    let changed = Release { status, ..release.clone() };
    plan.write(Write::update_status(&changed));

    let app = object::reference(context.app);
    let number = release.spec.number;
    match (changed.status.phase, changed.status.message) {
        (Phase::Serving, _) => {
            plan.event(app, Severity::Normal, "Released", format!("Release {number} is serving"))
        }
        (Phase::Failed, Some(message)) => {
            plan.event(
                app,
                Severity::Warning,
                "ReleaseFailed",
                format!("Release {number} failed: {message}"),
            );
        }
        _ => {}
    }
    plan
}

/// The verdict if one of a release's pods has failed. Evictions and failing triggers are left to the caller.
pub(super) fn judge_failures(release: &Release, pods: &[&Pod]) -> Option<Verdict> {
    let mut outage = None;
    for pod in pods {
        let Some(failure) = health::failure(pod) else { continue };
        match failure.reason {
            FailureReason::Interrupted | FailureReason::TriggersFailing => {}
            FailureReason::RegistryUnavailable => outage = Some(failure),
            _ => return Some(Verdict::Next(failed(release, describe_failure(pod, &failure)))),
        }
    }
    // A defect in any pod takes precedence, because waiting for the registry would not fix it.
    let outage = outage?;
    let message = format!("waiting for the registry: {}", outage.message);
    Some(Wait::new(outage.reason.as_str(), message).at_most(REGISTRY_PATIENCE).into())
}

/// Describes the failure of a pod that should keep running.
pub(super) fn describe_failure(pod: &Pod, failure: &health::Failure) -> Problem {
    let message = Message::new(format!("pod {} failed: {}", object::name(&pod.metadata), failure.message));
    let message = match failure.reason {
        FailureReason::Completed => message.hint("to run a program that exits, set the type to job"),
        FailureReason::VolumeMissing => message.hint("to restore a stored backup, run `coracle app restore`"),
        _ => message,
    };
    Problem::new(failure.reason.as_str(), message)
}

/// What a pod that is neither ready nor failed waits for. A running one has `patience` to pass its health check.
pub(super) fn wait_for_pod(context: &Context<'_>, release: &Release, pod: &Pod, patience: Duration) -> Wait {
    if let Some(cause) = unschedulable(pod) {
        let wait = Wait::new(reason::UNSCHEDULABLE, format!("waiting for a node: {cause}"));
        // A new application may wait for a node to join, but an update must not stay half complete.
        return if context.serving.is_some() { wait.at_most(STUCK_PATIENCE) } else { wait };
    }
    let Some(container) = container(pod).filter(|container| is_running(container)) else {
        let waiting = container(pod).and_then(|container| container.state.as_ref()?.waiting.as_ref());
        let detail = waiting.and_then(|waiting| waiting.message.as_ref().or(waiting.reason.as_ref()));
        let detail = detail.map_or(" to start".to_owned(), |detail| format!(": {detail}"));
        return Wait::new(reason::STARTING, format!("waiting for the pod{detail}"));
    };

    let name = object::name(&pod.metadata);
    let cause = context.snapshot.probe_failure.as_deref().unwrap_or("no response");
    let message = Message::new(format!("pod {name} failed its health check: {cause}"));
    let problem = if super::pods::is_trial(pod) && container.started != Some(true) {
        let message = message
            .hint("a service must listen on the port in the variable PORT")
            .hint("to run a program that does not serve HTTP, set the type to worker");
        Problem::new(reason::NOT_LISTENING, message)
    } else {
        Problem::new(reason::UNHEALTHY, message)
    };
    let wait = Wait::new(reason::UNHEALTHY, format!("waiting for pod {name} to pass its health check"));
    wait.for_pod(name).at_most(patience).then(failed(release, problem))
}

/// The scheduler's explanation, if it has found no node for a pod.
pub(super) fn unschedulable(pod: &Pod) -> Option<&str> {
    let condition =
        object::pod_condition(pod, "PodScheduled").filter(|condition| condition.status == "False")?;
    Some(condition.message.as_deref().unwrap_or_default())
}

/// The status of the application's container. Admission may have added others after it.
pub(super) fn container(pod: &Pod) -> Option<&ContainerStatus> {
    let name = object::label(&pod.metadata, names::APP_LABEL)?;
    pod.status.as_ref()?.container_statuses.iter().flatten().find(|container| container.name == name)
}

pub(super) fn is_running(container: &ContainerStatus) -> bool {
    container.state.as_ref().is_some_and(|state| state.running.is_some())
}

//! Switches a node from a DaemonSet's old pod to its replacement, and back if that fails, without an API server.
//!
//! This is the driver of [`crate::plan::update`]. Only the replacement's worker changes the [`Phase`].

use std::io;
use std::sync::Arc;

use coracle_client::events::Type;
use coracle_device_rollout as rollout;
use coracle_json::ToJson as _;
use coracle_objects::object::{self, is_finished};
use coracle_objects::pod::reason::UPDATE_FAILED;
use coracle_util::durable;
use tokio::time::Instant;

use super::deferral::{self, Deferral};
use super::pinned_sources::Pinned;
use super::worker::PodState;
use super::{PodWorkers, triggers};
use crate::checkpoint;
use crate::plan::backoff::add_millis;
use crate::plan::update::{
    self, CrashDetector, Effect, Phase, Predecessor, Replacement, Step, Trial, Triggers, UpdateView,
};
use crate::plan::{Eviction, ExtraCondition, Hold, Plan};
use crate::pods::{PodEntry, PodManager};

/// The interval between syncs while a pod is on trial or waits for the other one, in milliseconds.
const POLL_MS: i64 = 200;
/// The delay after a failure to store an update, in milliseconds.
const RETRY_MS: i64 = 10_000;

/// A worker's state of the updates that its pod takes part in.
#[derive(Clone, Default)]
pub(super) struct UpdateState {
    /// The pod is the version to return to, so it must restart with the images that it had.
    pub(super) is_fallback: bool,
    /// A replacement for the pod exists on this node.
    pub(super) has_replacement: bool,
    /// The pod is a replacement whose images have been pulled.
    pub(super) is_prepared: bool,
    pub(super) deferral: Deferral,
    /// The state of [`super::pinned_sources`]; `None` until it is loaded.
    pub(super) pinned: Arc<tokio::sync::Mutex<Option<Box<Pinned>>>>,
    awaits_restore: bool,
    has_resumed_predecessor: bool,
    trial: Option<Box<Trial>>,
    crash_detector: Option<CrashDetector>,
}

/// Applies the phases of the pod's updates to the state from which it is planned.
pub(super) fn apply(pods: &PodManager, entry: &PodEntry, state: &mut PodState) {
    state.memory.hold = None;
    if state.is_terminating() || is_finished(&state.pod) {
        state.update.trial = None;
        return;
    }
    if rollout::predecessor_uid(&state.pod).is_some() {
        apply_own_phase(pods, entry, state);
    }

    state.update.awaits_restore = false;
    state.update.has_replacement = false;
    for (uid, phase) in pods.updates.replacements(&entry.id.uid) {
        let replacement = match pods.get(&uid).map(|new| new.observed()) {
            None => Replacement::Missing,
            Some(new) if !rollout::replaces(&new.pod, &state.pod) => continue,
            Some(new) if new.is_running() => Replacement::Running,
            Some(new) if new.is_ending => Replacement::Ended,
            Some(_) => Replacement::Stopped,
        };
        state.update.is_fallback = true;
        state.update.has_replacement |= replacement != Replacement::Missing;

        if update::is_suspended(&phase, replacement, state.since.elapsed()) {
            state.update.awaits_restore |= replacement == Replacement::Missing;
            state.memory.hold = Some(Hold::Suspended);
            // A rollback does not wait for a backoff.
            state.memory.crashes.clear();
            state.memory.failures.clear();
            state.has_retained_files = true;
        }
    }
}

/// Reports the first crash of a DaemonSet's pod on an autonomous node, which stops the rollout.
///
/// The controller cannot use restart counts instead, because they also rise when the device reboots.
pub(super) fn report_crash(workers: &PodWorkers, state: &mut PodState) {
    let is_daemon = object::controller_of(&state.pod.metadata).is_some_and(|owner| owner.kind == "DaemonSet");
    if !is_daemon || !workers.node.is_autonomous(&workers.config) {
        return;
    }

    let is_stopping =
        state.is_terminating() || state.memory.eviction.is_some() || state.memory.hold.is_some();
    let detector = state.update.crash_detector.get_or_insert_with(|| CrashDetector::new(&state.containers));
    if is_stopping {
        detector.expect_exits(&state.containers);
    }

    let memory = &mut state.memory;
    if let Some(record) = detector.find_crash(&state.pod, &state.containers, &memory.restart_requests) {
        memory.conditions.entry(rollout::CRASHED).or_insert_with(|| ExtraCondition {
            is_true: true,
            reason: "ContainerExited",
            message: format!("Container {} exited with code {}", record.name, record.exit_code),
        });
    }
}

/// Advances the update of a pod whose state has just been published. Returns whether `plan` is now outdated.
pub(super) async fn advance(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &mut PodState,
    plan: &mut Plan,
) -> bool {
    if state.update.awaits_restore && state.memory.hold.is_some() {
        requeue(state, plan, POLL_MS);
    }
    let pod = Arc::clone(&state.pod);
    let Some(old_uid) = rollout::predecessor_uid(&pod) else { return false };

    let is_shutting_down = *workers.node.shutting_down.borrow();
    if !is_shutting_down {
        deferral::clean_up(workers, entry, &mut state.update.deferral);
        let can_defer = update::can_defer(&state.memory, predecessor(&workers.pods, state));
        if can_defer && deferral::check(workers, entry, state) {
            return true;
        }
    }

    let step = Box::pin(next_step(workers, entry, state, is_shutting_down)).await;
    if step.resumes_predecessor {
        state.update.has_resumed_predecessor = true;
        workers.pods.interrupt_predecessor(&pod);
    }

    if let Some(phase) = &step.phase
        && let Err(error) = Box::pin(store(workers, entry, state, old_uid, phase.clone())).await
    {
        let message = format!("Failed to store the state of the update: {error}");
        workers.events.pod_event(&entry.id, None, Type::Warning, "FailedUpdateCheckpoint", &message);
        if phase.is_switch() {
            requeue(state, plan, RETRY_MS);
            return false;
        }
    }

    state.update.trial = step.trial.map(Box::new);
    for effect in step.effects {
        match effect {
            Effect::WakePredecessor => workers.pods.interrupt_predecessor(&pod),
            Effect::StartTrial => {
                let trial = Trial::new(&pod, &state.containers, state.since.elapsed());
                state.update.trial = Some(Box::new(trial));
            }
            Effect::Poll => requeue(state, plan, POLL_MS),
            Effect::WithholdStatus => plan.status = None,
            Effect::ReportRollback(message) => {
                workers.events.pod_event(&entry.id, None, Type::Warning, UPDATE_FAILED, &message);
            }
        }
    }
    step.phase.is_some()
}

/// Completes when the deadline of a trial passes, to interrupt an action that hangs.
pub(super) fn deadline(state: &PodState) -> impl Future<Output = ()> + use<> {
    let at = state.update.trial.as_deref().map(|trial| state.since + trial.deadline());
    async move {
        match at.filter(|at| *at > Instant::now()) {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }
}

fn apply_own_phase(pods: &PodManager, entry: &PodEntry, state: &mut PodState) {
    let is_reported = !rollout::is_unconfirmed(&state.pod);
    let phase = Phase::effective(pods.updates.phase(&entry.id.uid), is_reported);
    state.update.is_prepared = matches!(phase, Some(Phase::Trial(_)));
    // After a restart, the pod can have files although this kubelet has not mounted its volumes.
    state.has_retained_files |= !is_reported;

    let is_deferred = state.update.deferral.is_decided();
    let standing = update::standing(phase.as_ref(), is_deferred, state.update.trial.is_some());
    state.memory.hold = standing.hold;
    if standing.is_rejected {
        let ExtraCondition { reason, message, .. } = standing.condition.clone();
        state.memory.eviction =
            Some(Eviction { reason, message, grace_s: state.grace_s(), is_rejection: true });
    }
    state.memory.conditions.insert(rollout::CONFIRMED, standing.condition);
}

/// Observes a replacement and the node, and plans.
async fn next_step(workers: &PodWorkers, entry: &PodEntry, state: &PodState, is_shutting_down: bool) -> Step {
    let pods = &workers.pods;
    let observed = entry.observed();
    let phase = pods.updates.phase(&entry.id.uid);
    let view = UpdateView {
        pod: &state.pod,
        containers: &state.containers,
        state: &state.memory,
        phase: phase.as_ref(),
        trial: state.update.trial.as_deref(),
        triggers: None,
        is_ready: observed.is_ready,
        is_running: observed.is_running(),
        is_ending: observed.is_ending,
        predecessor: predecessor(pods, state),
        has_resumed_predecessor: state.update.has_resumed_predecessor,
        // The search visits all of the node's pods.
        is_other_version_running: matches!(phase, Some(Phase::Trial(_)))
            && pods.other_versions(&state.pod).iter().any(|other| other.observed().is_running()),
        is_shutting_down,
        age: state.since.elapsed(),
    };
    let step = update::plan(&view);
    if !step.needs_triggers {
        return step;
    }

    let triggers = triggers::check(workers, state).await.unwrap_or_else(Triggers::Failing);
    update::plan(&UpdateView { triggers: Some(&triggers), age: state.since.elapsed(), ..view })
}

fn predecessor(pods: &PodManager, state: &PodState) -> Predecessor {
    match pods.predecessor(&state.pod).map(|old| old.observed()) {
        None => Predecessor::Gone,
        Some(old) if old.is_ending => Predecessor::Gone,
        Some(old) if old.is_suspended => Predecessor::Suspended,
        Some(_) => Predecessor::Active,
    }
}

/// Stores a phase. Before the predecessor stops, everything that the replacement needs is made durable too.
async fn store(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    old_uid: &str,
    phase: Phase,
) -> io::Result<()> {
    if phase.is_switch() && workers.config.is_real_node() {
        let config = Arc::clone(&workers.config);
        let uid = entry.id.uid.clone();
        let json = state.pod.to_json()?;
        let sync = move || {
            checkpoint::save_pod(&config, &uid, &json);
            durable::flush();
            durable::sync_file_system(&config.state_dir)
        };
        tokio::task::spawn_blocking(sync).await??;
    }
    let pods = &workers.pods;
    pods.updates.set((entry.id.uid.as_str(), old_uid), phase, |uid| pods.get(uid).is_some()).await
}

fn requeue(state: &PodState, plan: &mut Plan, delay_ms: i64) {
    let at = add_millis(state.clock.now(), delay_ms);
    plan.requeue_at = Some(plan.requeue_at.map_or(at, |known| known.min(at)));
}

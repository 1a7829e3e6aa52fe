//! Switches a node from a DaemonSet's old pod to its replacement, and back if that fails, without an API server.
//!
//! Only the replacement's worker changes the [`Phase`]. Each pod starts only after the other has stopped.

use std::io;
use std::sync::Arc;
use std::time::Duration;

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
use crate::plan::update::{CrashDetector, Phase, Trial, Triggers};
use crate::plan::{Eviction, ExtraCondition, Hold, Plan, Volumes, containers};
use crate::pods::{PodEntry, PodManager};

/// The interval between syncs while a pod is on trial or waits for the other one, in milliseconds.
const POLL_MS: i64 = 200;
/// The delay after a failure to store an update, in milliseconds.
const RETRY_MS: i64 = 10_000;
/// How long a suspended pod waits at startup for its replacement to be restored too.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(2);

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
    has_woken_predecessor: bool,
    trial: Option<Box<(Instant, Trial)>>,
    crash_detector: Option<CrashDetector>,
}

impl UpdateState {
    /// Completes when the deadline of a trial passes, to interrupt an action that hangs.
    pub(super) fn deadline(&self) -> impl Future<Output = ()> + use<> {
        let at = self.trial.as_deref().map(|(started_at, trial)| *started_at + trial.deadline);
        async move {
            match at.filter(|at| *at > Instant::now()) {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        }
    }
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
        let is_suspended = match pods.get(&uid).map(|new| new.observed()) {
            Some(new) if !rollout::replaces(&new.pod, &state.pod) => continue,
            Some(new) => new.is_running() || (phase.suspends_predecessor() && !new.is_ending),
            None => {
                state.update.awaits_restore |=
                    phase.suspends_predecessor() && state.since.elapsed() < RESTORE_TIMEOUT;
                state.update.awaits_restore
            }
        };
        state.update.is_fallback = true;
        state.update.has_replacement |= pods.get(&uid).is_some();
        if is_suspended {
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

fn apply_own_phase(pods: &PodManager, entry: &PodEntry, state: &mut PodState) {
    let is_reported = !rollout::is_unconfirmed(&state.pod);
    let phase = Phase::effective(pods.updates.phase(&entry.id.uid), is_reported);
    state.update.is_prepared = matches!(phase, Some(Phase::Trial(_)));
    // After a restart, the pod can have files although this kubelet has not mounted its volumes.
    state.has_retained_files |= !is_reported;
    let (reason, message) = match &phase {
        None | Some(Phase::Preparing) => {
            state.memory.hold = (!state.update.deferral.is_decided()).then_some(Hold::Preparing);
            ("Preparing", "Downloading and compiling the new version".to_owned())
        }
        Some(Phase::Trial(_)) => {
            state.memory.hold = state.update.trial.is_none().then_some(Hold::Waiting);
            ("Starting", "Waiting for the new version to become available".to_owned())
        }
        Some(Phase::Confirmed) => ("Available", "The new version became available".to_owned()),
        Some(Phase::Failed(cause)) => {
            let reason = UPDATE_FAILED;
            let message = failure_message(cause);
            let grace_s = state.grace_s();
            state.memory.eviction =
                Some(Eviction { reason, message: message.clone(), grace_s, is_rejection: true });
            (reason, message)
        }
    };
    let is_true = phase == Some(Phase::Confirmed);
    state.memory.conditions.insert(rollout::CONFIRMED, ExtraCondition { is_true, reason, message });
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
    let pods = &workers.pods;
    let has_ended =
        entry.observed().is_ending || matches!(pods.updates.phase(&entry.id.uid), Some(Phase::Failed(_)));
    if has_ended && !entry.observed().is_running() && !state.update.has_woken_predecessor {
        state.update.has_woken_predecessor = true;
        pods.interrupt_predecessor(&pod);
    }
    if *workers.node.shutting_down.borrow() {
        return false;
    }
    deferral::clean_up(workers, entry, &mut state.update.deferral);
    // Without a predecessor, the node has nothing else to run.
    let can_wait = pods.predecessor(&pod).is_some_and(|old| !old.observed().is_ending);
    if state.memory.hold == Some(Hold::Preparing) && can_wait && deferral::check(workers, entry, state) {
        return true;
    }

    let mut phase = next_phase(pods, entry, state, plan);
    if phase == Some(Phase::Confirmed)
        && rollout::is_unconfirmed(&pod)
        && let Some((started_at, trial)) = state.update.trial.as_deref()
    {
        let triggers = Box::pin(triggers::check(workers, state)).await.unwrap_or_else(Triggers::Failing);
        phase = triggers.next_phase(started_at.elapsed() >= trial.deadline);
    }
    let Some(phase) = phase else { return false };
    let is_switch = phase == Phase::Trial(0);
    if let Err(error) = Box::pin(store(workers, entry, state, old_uid, phase.clone())).await {
        let message = format!("Failed to store the state of the update: {error}");
        workers.events.pod_event(&entry.id, None, Type::Warning, "FailedUpdateCheckpoint", &message);
        if is_switch {
            requeue(state, plan, RETRY_MS);
            return false;
        }
    }
    state.update.trial = None;
    match phase {
        Phase::Preparing => {}
        Phase::Trial(0) | Phase::Confirmed => pods.interrupt_predecessor(&pod),
        Phase::Trial(_) => {
            state.update.trial = Some(Box::new((Instant::now(), Trial::new(&pod, &state.containers))))
        }
        Phase::Failed(_) if has_ended => {}
        Phase::Failed(cause) => {
            workers.events.pod_event(&entry.id, None, Type::Warning, UPDATE_FAILED, &failure_message(&cause));
        }
    }
    true
}

fn next_phase(pods: &PodManager, entry: &PodEntry, state: &mut PodState, plan: &mut Plan) -> Option<Phase> {
    let phase = pods.updates.phase(&entry.id.uid);
    let old = pods.predecessor(&state.pod).map(|old| old.observed()).filter(|old| !old.is_ending);
    if state.is_terminating() || is_finished(&state.pod) {
        // Its checkpoint can survive a power cut, and must not displace the predecessor again.
        let is_withdrawn = old.is_some() && !matches!(phase, Some(Phase::Failed(_)));
        return is_withdrawn.then(|| Phase::Failed("the update was withdrawn".to_owned()));
    }
    let effective = Phase::effective(phase.clone(), !rollout::is_unconfirmed(&state.pod));
    if effective != phase {
        return effective;
    }
    let starts = match phase {
        None => return Some(Phase::Preparing),
        Some(Phase::Preparing) => {
            let memory = &state.memory;
            let failure = match &memory.volumes {
                Volumes::Failed(failure) => Some(failure),
                _ => memory.failures.values().next(),
            };
            if let Some(failure) =
                failure.filter(|_| old.is_none() && state.since.elapsed() > RESTORE_TIMEOUT)
            {
                // Neither version runs. After a failure, the controller recreates the previous one.
                return Some(Phase::Failed(failure.message.clone()));
            }
            let is_prepared = memory.eviction.is_none()
                && memory.volumes == Volumes::Mounted
                && state
                    .pod
                    .spec
                    .iter()
                    .flat_map(containers)
                    .all(|(_, container)| memory.prepared.contains(&container.name));
            return is_prepared.then_some(Phase::Trial(0));
        }
        Some(Phase::Trial(starts)) => starts,
        Some(Phase::Confirmed | Phase::Failed(_)) => return None,
    };
    if state.memory.hold == Some(Hold::Suspended) {
        state.update.trial = None;
        return None;
    }
    requeue(state, plan, POLL_MS);
    if let Some(eviction) = &state.memory.eviction {
        return Some(Phase::Failed(eviction.message.clone()));
    }
    // Unlike `Ready`, this condition does not depend on readiness gates, which need a server.
    let mut conditions = plan.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let is_ready =
        conditions.any(|condition| condition.type_ == "ContainersReady" && condition.status == "True");
    if !is_ready && !object::is_ready(&state.pod) {
        // On a dead link, a status write would use up the time that the pod has to start.
        plan.status = None;
    }
    let Some((started_at, trial)) = state.update.trial.as_deref_mut() else {
        let has_stopped = old.is_none_or(|old| old.is_suspended)
            && pods.other_versions(&state.pod).iter().all(|other| !other.observed().is_running());
        return has_stopped.then(|| Phase::next_trial(starts));
    };
    trial.observe(&state.pod, &state.containers, is_ready, started_at.elapsed())
}

/// Stores a phase. Before the predecessor stops, everything that the replacement needs is made durable too.
async fn store(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    old_uid: &str,
    phase: Phase,
) -> io::Result<()> {
    if phase == Phase::Trial(0) && workers.config.is_real_node() {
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

fn failure_message(cause: &str) -> String {
    format!("Returned to the previous version: {cause}")
}

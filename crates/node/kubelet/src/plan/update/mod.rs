//! The state machine of a device's update from a DaemonSet's old pod, the predecessor, to its replacement. See
//! [`coracle_device_rollout`].
//!
//! ```text
//! Preparing ─► Trial(0) ─► Trial(1) ─► Trial(2), ... after each restart of the node
//!                             ├─► Confirmed
//!                             └─► Failed, which is final, and which every other phase can reach too
//! ```
//!
//! [`plan`] decides the transitions. [`standing`] and [`is_suspended`] decide what a phase means for the two pods.
//! Each pod starts only after the other has stopped.
//!
//! Times are *ages*: durations on the monotonic clock since this kubelet first saw the pod.

#[cfg(test)]
mod tests;
mod trial;

use std::time::Duration;

use coracle_device_rollout as rollout;
use coracle_objects::object;
use coracle_objects::pod::reason::UPDATE_FAILED;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

pub use self::trial::{CrashDetector, Trial, Triggers};
use super::view::{ContainerRecord, ExtraCondition, Hold, PodSyncState, Volumes, containers};

/// How long a pod waits at startup for the other pod of its update to be restored too.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a trial can start. A version that takes the whole device down never reaches its deadline.
const STARTS_MAX: u32 = 5;

/// The durable progress of a replacement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The predecessor runs while the replacement is downloaded.
    Preparing,
    /// The predecessor is suspended, and the replacement has been started this many times.
    Trial(u32),
    /// The replacement has been available.
    Confirmed,
    /// The replacement never runs again, for this reason.
    Failed(String),
}

/// Everything that a replacement's next [`Step`] depends on.
#[derive(Debug, Clone, Copy)]
pub struct UpdateView<'a> {
    /// The replacement.
    pub pod: &'a Pod,
    /// Its containers in the runtime.
    pub containers: &'a [ContainerRecord],
    /// The kubelet's in-memory state for it.
    pub state: &'a PodSyncState,
    /// Its stored phase.
    pub phase: Option<&'a Phase>,
    /// Its trial, if this kubelet has started one.
    pub trial: Option<&'a Trial>,
    /// The state of its triggers, once [`Step::needs_triggers`] has requested it.
    pub triggers: Option<&'a Triggers>,
    /// Whether its containers are ready. Unlike `Ready`, this ignores readiness gates, which need a server.
    pub is_ready: bool,
    /// Whether it has a running container, or a sandbox that holds its host ports.
    pub is_running: bool,
    /// Whether it is terminating or terminal.
    pub is_ending: bool,
    /// The pod that it replaces.
    pub predecessor: Predecessor,
    /// Whether an earlier step had [`Step::resumes_predecessor`].
    pub has_resumed_predecessor: bool,
    /// Whether another pod of its DaemonSet is running. Only needed in [`Phase::Trial`].
    pub is_other_version_running: bool,
    /// Whether the node is shutting down.
    pub is_shutting_down: bool,
    /// The time.
    pub age: Duration,
}

/// A predecessor, as its replacement sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Predecessor {
    /// It is unknown, terminating or terminal, so the device cannot return to it.
    Gone,
    /// It has not reacted to the replacement.
    Active,
    /// It is stopping or has stopped for the replacement.
    Suspended,
}

/// A replacement, as its predecessor sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replacement {
    /// It has a stored phase, but the kubelet does not know the pod.
    Missing,
    /// It has a running container, or a sandbox that holds its host ports.
    Running,
    /// It is not running, but may start.
    Stopped,
    /// It is not running, and is terminating or terminal.
    Ended,
}

/// The next step of an update. The driver applies the fields in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Step {
    /// The decision needs [`UpdateView::triggers`], which takes a call to the runtime. Plan again with them.
    pub needs_triggers: bool,
    /// The replacement has stopped for good, so wake the predecessor without waiting for the disk.
    pub resumes_predecessor: bool,
    /// The phase to store, if it changes. If [the switch](Phase::is_switch) cannot be stored, the step ends there.
    pub phase: Option<Phase>,
    /// The trial for the next view.
    pub trial: Option<Trial>,
    /// What to do once the phase is stored.
    pub effects: Vec<Effect>,
}

/// An effect of a [`Step`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Sync the predecessor, so that it sees the new phase.
    WakePredecessor,
    /// Create the [`Trial`]. The time that it took to store the phase does not count toward its deadline.
    StartTrial,
    /// Plan again soon, because no event announces what the trial waits for.
    Poll,
    /// Do not write the pod's status. On a dead link, that would use up the time that the pod has to start.
    WithholdStatus,
    /// Record an `UpdateFailed` event with this message.
    ReportRollback(String),
}

/// What a replacement's phase means for the pod itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    /// Why it starts no containers.
    pub hold: Option<Hold>,
    /// Whether it must be stopped for good, with the reason and message of `condition`.
    pub is_rejected: bool,
    /// Its [`CONFIRMED`](rollout::CONFIRMED) condition.
    pub condition: ExtraCondition,
}

/// Decides a replacement's next step.
#[must_use]
pub fn plan(view: &UpdateView<'_>) -> Step {
    let has_failed = matches!(view.phase, Some(Phase::Failed(_)));
    let step = if view.is_shutting_down || has_failed {
        Step::stay(view)
    } else if view.is_ending {
        plan_withdrawal(view)
    } else {
        plan_progress(view)
    };

    let has_stopped = (view.is_ending || has_failed) && !view.is_running;
    Step { resumes_predecessor: has_stopped && !view.has_resumed_predecessor, ..step }
}

/// Whether a replacement may be given up for lack of disk space. Without a predecessor, the node has nothing else to run.
#[must_use]
pub fn can_defer(state: &PodSyncState, predecessor: Predecessor) -> bool {
    state.hold == Some(Hold::Preparing) && state.eviction.is_none() && predecessor != Predecessor::Gone
}

/// The standing of a replacement in its [effective](Phase::effective) phase.
#[must_use]
pub fn standing(phase: Option<&Phase>, is_deferred: bool, has_trial: bool) -> Standing {
    let hold = match phase {
        None | Some(Phase::Preparing) if !is_deferred => Some(Hold::Preparing),
        Some(Phase::Trial(_)) if !has_trial => Some(Hold::Waiting),
        _ => None,
    };
    let (reason, message) = match phase {
        None | Some(Phase::Preparing) => {
            ("Preparing", "Downloading and compiling the new version".to_owned())
        }
        Some(Phase::Trial(_)) => ("Starting", "Waiting for the new version to become available".to_owned()),
        Some(Phase::Confirmed) => ("Available", "The new version became available".to_owned()),
        Some(Phase::Failed(cause)) => (UPDATE_FAILED, rollback_message(cause)),
    };

    let condition = ExtraCondition { is_true: phase == Some(&Phase::Confirmed), reason, message };
    Standing { hold, is_rejected: matches!(phase, Some(Phase::Failed(_))), condition }
}

/// Whether a predecessor of this `age` must not run, because of a replacement in this `phase`.
#[must_use]
pub fn is_suspended(phase: &Phase, replacement: Replacement, age: Duration) -> bool {
    let has_switched = matches!(phase, Phase::Trial(_) | Phase::Confirmed);
    match replacement {
        Replacement::Missing => has_switched && age < RESTORE_TIMEOUT,
        Replacement::Running => true,
        Replacement::Stopped => has_switched,
        Replacement::Ended => false,
    }
}

impl Phase {
    /// The phase, given the `stored` one and whether the pod's status shows a confirmation.
    #[must_use]
    pub fn effective(stored: Option<Self>, is_reported: bool) -> Option<Self> {
        if is_reported && !matches!(stored, Some(Self::Failed(_))) { Some(Self::Confirmed) } else { stored }
    }

    /// Whether this phase stops the predecessor, and so must be durable before it takes effect.
    #[must_use]
    pub fn is_switch(&self) -> bool {
        *self == Self::Trial(0)
    }
}

impl Step {
    /// Changes nothing.
    fn stay(view: &UpdateView<'_>) -> Self {
        Self { trial: view.trial.cloned(), ..Self::default() }
    }

    /// Enters a phase, which ends the current trial.
    fn enter(phase: Phase) -> Self {
        let effects = match &phase {
            Phase::Preparing => Vec::new(),
            Phase::Trial(0) | Phase::Confirmed => vec![Effect::WakePredecessor],
            Phase::Trial(_) => vec![Effect::StartTrial],
            Phase::Failed(cause) => vec![Effect::ReportRollback(rollback_message(cause))],
        };
        Self { phase: Some(phase), effects, ..Self::default() }
    }

    /// Stays in [`Phase::Trial`].
    fn wait(view: &UpdateView<'_>, trial: Option<Trial>) -> Self {
        let mut effects = vec![Effect::Poll];
        if !view.is_ready && !object::is_ready(view.pod) {
            effects.push(Effect::WithholdStatus);
        }
        Self { trial, effects, ..Self::default() }
    }
}

/// The checkpoint of an ending replacement can survive a power cut, and must not displace the predecessor again.
fn plan_withdrawal(view: &UpdateView<'_>) -> Step {
    if view.predecessor == Predecessor::Gone {
        return Step::stay(view);
    }
    Step { phase: Some(Phase::Failed("the update was withdrawn".to_owned())), ..Step::default() }
}

fn plan_progress(view: &UpdateView<'_>) -> Step {
    match view.phase {
        Some(Phase::Confirmed | Phase::Failed(_)) => Step::stay(view),
        // The pod's status shows a confirmation that the disk has lost.
        _ if !rollout::is_unconfirmed(view.pod) => Step::enter(Phase::Confirmed),
        None => Step::enter(Phase::Preparing),
        Some(Phase::Preparing) => plan_preparation(view),
        Some(Phase::Trial(starts)) => plan_trial(view, *starts),
    }
}

fn plan_preparation(view: &UpdateView<'_>) -> Step {
    let state = view.state;
    let failure = match &state.volumes {
        Volumes::Failed(failure) => Some(failure),
        _ => state.failures.values().next(),
    };

    // Neither version runs, so even a transient error fails the update. The controller then recreates the previous pod.
    if let Some(failure) = failure
        && view.predecessor == Predecessor::Gone
        && view.age > RESTORE_TIMEOUT
    {
        return Step::enter(Phase::Failed(failure.message.clone()));
    }

    let mut specified = view.pod.spec.iter().flat_map(containers);
    let is_prepared = state.eviction.is_none()
        && state.volumes == Volumes::Mounted
        && specified.all(|(_, container)| state.prepared.contains(&container.name));
    if is_prepared { Step::enter(Phase::Trial(0)) } else { Step::stay(view) }
}

fn plan_trial(view: &UpdateView<'_>, starts: u32) -> Step {
    if view.state.hold == Some(Hold::Suspended) {
        // It has a replacement itself. If that fails, a new trial starts.
        return Step::default();
    }
    if let Some(eviction) = &view.state.eviction {
        return Step::enter(Phase::Failed(eviction.message.clone()));
    }
    let Some(mut trial) = view.trial.cloned() else { return plan_start(view, starts) };

    let outcome = match trial.observe(view.pod, view.containers, view.is_ready, view.age) {
        Some(Phase::Confirmed) => match view.triggers {
            Some(triggers) => triggers.next_phase(view.age >= trial.deadline()),
            None => return Step { needs_triggers: true, ..Step::stay(view) },
        },
        outcome => outcome,
    };
    match outcome {
        Some(phase) => Step::enter(phase),
        None => Step::wait(view, Some(trial)),
    }
}

/// Starts a trial after `starts` interrupted ones, once every other version has stopped.
fn plan_start(view: &UpdateView<'_>, starts: u32) -> Step {
    if view.predecessor == Predecessor::Active || view.is_other_version_running {
        return Step::wait(view, None);
    }
    if starts >= STARTS_MAX {
        let cause = format!("the node restarted {starts} times before the new version was available");
        return Step::enter(Phase::Failed(cause));
    }
    Step::enter(Phase::Trial(starts + 1))
}

fn rollback_message(cause: &str) -> String {
    format!("Returned to the previous version: {cause}")
}

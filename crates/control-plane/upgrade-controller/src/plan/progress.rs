//! Derives where a machine stands from its order, its report and the time.

use coracle_objects::object;
use coracle_upgrade_types::{Action, MachinePhase, Order, Step, UpgradeSpec};
use jiff::Timestamp;

use super::Machine;

/// How long a machine may take to react to a step, or to report back after the timeout of its trial, in seconds.
const RESPONSE_TIMEOUT_S: u32 = 60;

const OFFLINE: &str = "is offline and will be updated when it reconnects";
const SLOW: &str = "is unreachable or still downloading, and will be updated later";
const LOST: &str = "timed out waiting for the result of the trial run";
const SERVER_TIMEOUT: &str = "timed out waiting for the server";

/// Where a machine stands.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Progress<'a> {
    /// It waits for permission to download.
    Queued,
    /// It downloads or restarts, and takes a place in the wave until this time.
    Busy(Timestamp),
    /// It waits for permission to restart.
    Downloaded,
    /// It continues later, and does not delay the others.
    Deferred(String),
    Done,
    /// It did not restart, because of this error.
    Rejected(&'a str),
    /// Its trial failed with this error.
    Failed(&'a str),
    /// It began the trial, but has reported no result.
    Lost(&'a str),
}

/// No timeout begins before `started_at`.
pub(super) fn of<'a>(
    machine: &Machine<'a>,
    order: &Order,
    spec: &UpgradeSpec,
    started_at: Timestamp,
    now: Timestamp,
) -> Progress<'a> {
    let message = machine.object.status.message.as_str();
    let busy_for = |seconds: u32, afterward: Progress<'a>| {
        let deadline = object::after(order.since.max(started_at), seconds.into());
        if now < deadline { Progress::Busy(deadline) } else { afterward }
    };
    // Nodes must not get ahead of a server, so a server cannot be deferred.
    let slow = || match machine.is_server() {
        true => Progress::Rejected(SERVER_TIMEOUT),
        false => Progress::Deferred(SLOW.to_owned()),
    };
    let is_rolled_back = order.action == Action::RollBack
        && machine.version() != order.version
        && machine.object.status.phase != MachinePhase::Trying;

    match (machine.object.progress(), order.step) {
        (Some(MachinePhase::Done), _) => Progress::Done,
        (Some(MachinePhase::Rejected), _) => Progress::Rejected(message),
        (Some(MachinePhase::Failed), _) => Progress::Failed(message),
        (Some(MachinePhase::Trying), Step::Trial) => busy_for(trial_seconds(spec), Progress::Lost(LOST)),
        (Some(MachinePhase::Trying), _) => Progress::Busy(object::after(now, RESPONSE_TIMEOUT_S.into())),
        _ if is_rolled_back => Progress::Done,
        _ if machine.is_offline() => Progress::Deferred(OFFLINE.to_owned()),
        (_, Step::Wait) => Progress::Queued,
        (Some(MachinePhase::WaitingForDisk), _) if machine.is_server() => Progress::Rejected(message),
        (Some(MachinePhase::WaitingForDisk), _) => {
            Progress::Deferred(format!("will be updated when its disk allows it: {message}"))
        }
        (Some(MachinePhase::Downloading), _) => busy_for(spec.wait_seconds, slow()),
        (Some(MachinePhase::Downloaded), Step::Download | Step::Trial) => Progress::Downloaded,
        // It reads this order only after the trial of an earlier one.
        _ if machine.object.status.phase == MachinePhase::Trying => busy_for(trial_seconds(spec), slow()),
        _ => busy_for(spec.wait_seconds.min(RESPONSE_TIMEOUT_S), slow()),
    }
}

/// How long it can take until a machine reports the result of a trial.
pub(super) fn trial_seconds(spec: &UpgradeSpec) -> u32 {
    spec.timeout_seconds.saturating_add(RESPONSE_TIMEOUT_S)
}

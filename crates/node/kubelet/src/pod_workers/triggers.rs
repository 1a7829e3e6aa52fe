//! Checks whether a pod's MQTT and cron handlers work, for device updates and for pods that request the condition.
//!
//! Readiness does not reflect the result, so that a bad message cannot stop HTTP traffic.

use std::time::Duration;

use coracle_objects::object;
use coracle_objects::pod::health::{self, TRIGGERS_FAILING, TRIGGERS_UNTESTED, TRIGGERS_WORKING};
use coracle_objects::well_known::REPORT_TRIGGERS;
use jiff::Timestamp;

use super::PodWorkers;
use super::worker::PodState;
use crate::plan::backoff::{add_seconds, seconds_between};
use crate::plan::update::Triggers;
use crate::plan::{ContainerPhase, ExtraCondition};

const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How much of a handler's error is reported, in characters.
const ERROR_CHARS_MAX: usize = 512;
/// How long after a container's start a release may be waiting for the result, in seconds.
const STARTUP_S: i64 = 60;
/// The interval between checks during that time, in seconds.
const STARTUP_INTERVAL_S: i64 = 1;
/// The interval between later checks, in seconds. A daily trigger stays untested for hours.
const INTERVAL_S: i64 = 15;

/// Updates the [`TRIGGERS_WORKING`] condition if the pod requests it. Returns when to check again.
pub(super) async fn report(workers: &PodWorkers, state: &mut PodState) -> Option<Timestamp> {
    let conditions = &mut state.memory.conditions;
    if object::annotation(&state.pod.metadata, REPORT_TRIGGERS) != Some("true") {
        conditions.remove(TRIGGERS_WORKING);
        return None;
    }

    // A success is final, even if an earlier kubelet has reported it.
    let initial =
        if health::has_working_triggers(&state.pod) { Triggers::Working } else { Triggers::Untested };
    let is_working = conditions.entry(TRIGGERS_WORKING).or_insert_with(|| condition(initial)).is_true;
    if is_working || state.is_terminating() {
        return None;
    }

    let started_at = running_since(state)?;
    match Box::pin(check(workers, state)).await {
        Ok(triggers) => _ = state.memory.conditions.insert(TRIGGERS_WORKING, condition(triggers)),
        // The container may have just exited, which is not the result of a handler.
        Err(error) => tracing::debug!(%error, "failed to check triggers"),
    }
    if state.memory.conditions.get(TRIGGERS_WORKING).is_some_and(|condition| condition.is_true) {
        return None;
    }

    let now = state.clock.now();
    let is_starting = seconds_between(started_at, now) < STARTUP_S;
    Some(add_seconds(now, if is_starting { STARTUP_INTERVAL_S } else { INTERVAL_S }))
}

/// The worst state of the running containers' triggers, or the message of a failure to query the runtime.
pub(super) async fn check(workers: &PodWorkers, state: &PodState) -> Result<Triggers, String> {
    let mut worst = Triggers::Working;
    if workers.node.facts().runtime_name != coracle_cri::RUNTIME_NAME {
        return Ok(worst);
    }

    for record in &state.containers {
        if record.state != ContainerPhase::Running || state.rules.simulation(&record.name).is_some() {
            continue;
        }

        let command = vec![coracle_cri::TRIGGER_STATUS_COMMAND.to_owned()];
        let output = workers.runtime.exec(&record.id, command, CHECK_TIMEOUT).await;
        let output = output.map_err(|error| format!("failed to check container {}: {error}", record.name))?;
        let found = match output.exit_code {
            0 => Triggers::Working,
            1 => Triggers::Failing(
                String::from_utf8_lossy(&output.stdout).chars().take(ERROR_CHARS_MAX).collect(),
            ),
            _ => Triggers::Untested,
        };
        worst = worst.max(found);
    }
    Ok(worst)
}

/// When the last of the pod's containers started. `None` unless all are running, because the others cannot be checked.
fn running_since(state: &PodState) -> Option<Timestamp> {
    let mut latest = None;
    for container in &state.pod.spec.as_ref()?.containers {
        let mut running = state.containers.iter().filter(|record| record.state == ContainerPhase::Running);
        let record = running.find(|record| record.name == container.name)?;
        latest = latest.max(Some(record.started_at.unwrap_or(record.created_at)));
    }
    latest
}

fn condition(triggers: Triggers) -> ExtraCondition {
    let is_true = triggers == Triggers::Working;
    let (reason, message) = match triggers {
        Triggers::Working => ("Working", "Each trigger has handled an event".to_owned()),
        Triggers::Untested => (TRIGGERS_UNTESTED, "Waiting for each trigger to handle an event".to_owned()),
        Triggers::Failing(message) => (TRIGGERS_FAILING, message),
    };
    ExtraCondition { is_true, reason, message }
}

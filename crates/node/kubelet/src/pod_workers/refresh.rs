//! Refreshes a pod's cached runtime state, querying only what may have changed.

use coracle_cri::WORKER_FAILED;
use jiff::Timestamp;

use super::worker::PodState;
use crate::config::Config;
use crate::cri::{CallError, Runtime};
use crate::identity::PodId;
use crate::plan::{ContainerPhase, ContainerRecord};
use crate::pods::{PodEntry, RuntimePod};
use crate::{convert, termination_message};

/// Fetches the statuses that are known to be stale.
pub(super) async fn refresh(
    config: &Config,
    runtime: &Runtime,
    entry: &PodEntry,
    state: &mut PodState,
) -> Result<(), CallError> {
    loop {
        if !state.complete {
            state.relisted = Some(list(runtime, &entry.id.uid).await?);
            state.complete = true;
        }
        if let Some(found) = state.relisted.clone() {
            reconcile(config, runtime, state, &found).await?;
            state.relisted = None;
        }
        while let Some(id) = state.stale_containers.first().cloned() {
            refresh_container(config, runtime, state, &id, None).await?;
            state.stale_containers.remove(&id);
        }
        // A container whose sandbox is unknown requires another relist.
        if state.complete {
            return Ok(());
        }
    }
}

/// Refreshes one container's status from the runtime.
pub(super) async fn refresh_container(
    config: &Config,
    runtime: &Runtime,
    state: &mut PodState,
    id: &str,
    sandbox: Option<&str>,
) -> Result<(), CallError> {
    let at = state.containers.iter().position(|c| c.id == id);
    let sandbox = match (sandbox, at) {
        (Some(sandbox), _) => sandbox.to_owned(),
        (None, Some(at)) => state.containers[at].sandbox_id.clone(),
        (None, None) => {
            // Created by a call whose response was lost; a relist will find its sandbox.
            state.complete = false;
            return Ok(());
        }
    };
    let record = match runtime.container_status(id).await {
        Ok(status) => {
            let mut record = convert::container_record(&status, &sandbox, &state.clock);
            let before = at.map(|at| &state.containers[at]);
            // This precedes the termination message, with which a guest could add text to the event.
            if status.annotations.contains_key(WORKER_FAILED)
                && is_new_exit(&record, before.map(|before| before.state), state.memory.first_seen)
            {
                state.worker_exits.push(record.clone());
            }
            match before.filter(|before| before.state == ContainerPhase::Exited) {
                // Keep the earlier message: the files of a terminated pod may have been removed.
                Some(before) => record.message.clone_from(&before.message),
                None => add_termination_message(config, state, &mut record).await,
            }
            Some(record)
        }
        Err(error) if error.is_not_found() => None,
        Err(error) => return Err(error),
    };
    match (at, record) {
        (Some(at), Some(record)) => state.containers[at] = record,
        (None, Some(record)) => {
            // Most pods have one container, and `push` would allocate four records.
            state.containers.reserve_exact(1);
            state.containers.push(record);
        }
        (Some(at), None) => drop(state.containers.remove(at)),
        (None, None) => {}
    }
    Ok(())
}

/// Whether a container has exited, and neither this kubelet nor an earlier one has seen that.
fn is_new_exit(
    record: &ContainerRecord,
    before: Option<ContainerPhase>,
    pod_first_seen: Option<Timestamp>,
) -> bool {
    record.state == ContainerPhase::Exited
        && before.map_or(record.finished_at >= pod_first_seen, |phase| phase != ContainerPhase::Exited)
}

/// Appends an exited container's termination message to its record.
async fn add_termination_message(config: &Config, state: &PodState, record: &mut ContainerRecord) {
    if record.state != ContainerPhase::Exited || !config.is_real_node() {
        return;
    }
    let Some((id, container)) = PodId::of(&state.pod).zip(state.container(&record.name)) else { return };
    let message = termination_message::read(config, &id, container, record).await;
    if !message.is_empty() && !record.message.is_empty() {
        record.message.push_str(": ");
    }
    record.message.push_str(&message);
}

/// Refreshes one sandbox's status from the runtime.
pub(super) async fn refresh_sandbox(
    runtime: &Runtime,
    state: &mut PodState,
    id: &str,
) -> Result<(), CallError> {
    let mut sandbox = match runtime.sandbox_status(id).await {
        Ok(status) => Some(convert::sandbox(&status, &state.clock)),
        Err(error) if error.is_not_found() => None,
        Err(error) => return Err(error),
    };
    if let Some(sandbox) = &mut sandbox
        && sandbox.ips.is_empty()
        && let Some(before) = state.sandboxes.iter().find(|s| s.id == id)
    {
        // A stopped sandbox has released its IPs, but the pod still reports them.
        sandbox.ips.clone_from(&before.ips);
    }
    state.sandboxes.retain(|s| s.id != id);
    state.sandboxes.extend(sandbox);
    Ok(())
}

/// Refreshes everything whose listed state differs from the cached one. Anything missing from the list is
/// queried by ID, as it may be newer than the list.
async fn reconcile(
    config: &Config,
    runtime: &Runtime,
    state: &mut PodState,
    found: &RuntimePod,
) -> Result<(), CallError> {
    let mut sandboxes: Vec<String> = state
        .sandboxes
        .iter()
        .filter(|s| !found.sandboxes.contains(&(s.id.clone(), s.ready)))
        .map(|s| s.id.clone())
        .collect();
    let fresh = found.sandboxes.iter().filter(|(id, _)| state.sandboxes.iter().all(|s| s.id != *id));
    sandboxes.extend(fresh.map(|(id, _)| id.clone()));
    for id in sandboxes {
        refresh_sandbox(runtime, state, &id).await?;
    }
    let listed = |id: &str, state: ContainerPhase| {
        found.containers.iter().any(|(found_id, _, found)| found_id == id && *found == state)
    };
    let outdated: Vec<String> =
        state.containers.iter().filter(|c| !listed(&c.id, c.state)).map(|c| c.id.clone()).collect();
    for id in outdated {
        refresh_container(config, runtime, state, &id, None).await?;
    }
    for (id, sandbox, _) in &found.containers {
        if state.containers.iter().all(|c| c.id != *id) {
            refresh_container(config, runtime, state, id, Some(sandbox)).await?;
        }
    }
    Ok(())
}

async fn list(runtime: &Runtime, uid: &str) -> Result<RuntimePod, CallError> {
    let sandboxes = runtime.sandboxes(Some(uid)).await?;
    let containers = runtime.containers(Some(uid)).await?;
    let mut found = RuntimePod::default();
    for sandbox in &sandboxes {
        found.add_sandbox(sandbox);
    }
    for container in &containers {
        found.add_container(container);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use coracle_cri::runtime::v1 as cri;
    use coracle_util::clock::Clock;

    use super::*;

    #[test]
    fn worker_exit_is_reported_once() {
        let at = |second| Timestamp::from_second(second).ok();
        for (before, finished_s, expected) in [
            (Some(ContainerPhase::Running), 11, true),
            (Some(ContainerPhase::Exited), 11, false),
            (None, 11, true),
            (None, 9, false),
        ] {
            let record = ContainerRecord {
                state: ContainerPhase::Exited,
                finished_at: at(finished_s),
                ..convert::container_record(&cri::ContainerStatus::default(), "sandbox", &Clock::default())
            };
            assert_eq!(is_new_exit(&record, before, at(10)), expected, "{before:?} {record:?}");
        }
    }
}

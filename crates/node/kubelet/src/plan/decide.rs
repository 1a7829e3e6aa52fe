//! Decides what to do with each container, and whether to terminate the pod.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, PodSpec};

use super::backoff::{Failure, add_seconds, is_waiting};
use super::status;
use super::view::{
    ContainerKind, ContainerPhase, ContainerRecord, Hold, PodView, Sandbox, containers, spec_hash,
};

/// Why a pod is being terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TerminationCause {
    /// The Pod object was already removed from the API.
    Gone,
    /// Its object is marked for deletion.
    Deleted,
    /// It exceeded `activeDeadlineSeconds`.
    Deadline,
    /// Its containers have exited and will not restart.
    Finished,
    /// The kubelet evicted or rejected it.
    Evicted,
}

/// What to do with one container.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ContainerAction<'a> {
    /// It runs as it should.
    Keep,
    /// It has exited and will not restart.
    Done,
    /// It waits for containers before it.
    Blocked,
    /// Start it, after removing one that was created but never started.
    Start { attempt: u32, remove: Option<&'a str> },
    /// It is in crash loop backoff.
    CrashBackoff { until: Timestamp, delay_s: i64 },
    /// The last attempt to start it failed: wait.
    Failed(&'a Failure),
    /// It must be stopped.
    Stop { id: &'a str, grace_s: Option<i64>, message: String },
}

/// A container with its kind and decision.
pub(super) type ContainerDecision<'a> = (ContainerKind, &'a Container, ContainerAction<'a>);

/// A pod view with its most frequent lookups resolved.
#[derive(Clone, Copy)]
pub(super) struct Cx<'a> {
    pub(super) view: &'a PodView<'a>,
    pub(super) spec: &'a PodSpec,
    /// The sandbox that containers may run in.
    pub(super) sandbox: Option<&'a Sandbox>,
}

impl<'a> Cx<'a> {
    pub(super) fn new(view: &'a PodView<'a>, spec: &'a PodSpec) -> Self {
        let newest = view.sandboxes.iter().max_by_key(|s| (s.attempt, s.created_at));
        Self { view, spec, sandbox: newest.filter(|s| s.ready) }
    }

    /// The newest container of this name.
    pub(super) fn latest_record(&self, name: &str) -> Option<&'a ContainerRecord> {
        self.records(name).max_by_key(|r| (r.attempt, r.created_at))
    }

    /// The container before the newest one.
    pub(super) fn previous_record(&self, name: &str) -> Option<&'a ContainerRecord> {
        let latest = self.latest_record(name)?;
        self.records(name).filter(|r| r.id != latest.id).max_by_key(|r| (r.attempt, r.created_at))
    }

    pub(super) fn records<'n>(
        &self,
        name: &'n str,
    ) -> impl Iterator<Item = &'a ContainerRecord> + use<'a, 'n> {
        self.view.containers.iter().filter(move |r| r.name == name)
    }

    pub(super) fn is_current(&self, record: &ContainerRecord) -> bool {
        self.sandbox.is_some_and(|s| s.id == record.sandbox_id)
    }

    pub(super) fn any_running(&self) -> bool {
        self.view.containers.iter().any(|c| c.state == ContainerPhase::Running)
    }

    /// Whether the newest sandbox has regular containers. The pod is then initialized, and stays so when all
    /// its containers are restarted.
    pub(super) fn is_initialized(&self) -> bool {
        self.regular_records().next().is_some()
    }

    /// Whether init has completed, even if the runtime no longer has the init containers.
    pub(super) fn init_passed(&self) -> bool {
        self.regular_records().any(|record| !self.is_outdated(record))
    }

    /// The regular containers of the newest sandbox.
    fn regular_records(&self) -> impl Iterator<Item = &'a ContainerRecord> {
        let newest = self.view.sandboxes.iter().max_by_key(|s| (s.attempt, s.created_at));
        let regular = |name: &str| self.spec.containers.iter().any(|c| c.name == name);
        let records = self.view.containers.iter();
        records.filter(move |r| newest.is_some_and(|s| r.sandbox_id == s.id) && regular(&r.name))
    }

    /// All containers, the ephemeral ones last.
    pub(super) fn containers(&self) -> impl Iterator<Item = (ContainerKind, &'a Container)> + use<'a> {
        let ephemeral = self.view.ephemeral.iter().map(|container| (ContainerKind::Ephemeral, container));
        containers(self.spec).chain(ephemeral)
    }

    /// Decides about every container, in starting order.
    pub(super) fn decisions(&self) -> Vec<ContainerDecision<'a>> {
        let init_passed = self.sandbox.is_some() && self.init_passed();
        let mut blocked = false;
        self.containers()
            .map(|(kind, container)| {
                let decision = match self.stop_if_stray(container) {
                    Some(stop) => stop,
                    None if kind == ContainerKind::Init && init_passed => ContainerAction::Done,
                    None if blocked && kind != ContainerKind::Ephemeral => ContainerAction::Blocked,
                    None => self.decide(kind, container),
                };
                blocked |= match kind {
                    ContainerKind::Regular | ContainerKind::Ephemeral => false,
                    _ => !init_passed && !self.init_complete(kind, container),
                };
                (kind, container, decision)
            })
            .collect()
    }

    /// Whether an init container has succeeded, or a sidecar has started.
    fn init_complete(&self, kind: ContainerKind, container: &Container) -> bool {
        let Some(record) = self.latest_record(&container.name) else { return false };
        if !self.is_current(record) || self.is_outdated(record) {
            return false;
        }
        match kind {
            ContainerKind::Sidecar => {
                record.state == ContainerPhase::Running && self.is_started(container, record)
            }
            _ => record.state == ContainerPhase::Exited && record.exit_code == 0,
        }
    }

    /// Whether a running container has passed its startup probe.
    pub(super) fn is_started(&self, container: &Container, record: &ContainerRecord) -> bool {
        match self.view.state.probes.get(&record.id) {
            Some(probes) => probes.started(),
            None => container.startup_probe.is_none(),
        }
    }

    /// Whether a running container may get traffic.
    pub(super) fn is_ready(&self, container: &Container, record: &ContainerRecord) -> bool {
        match self.view.state.probes.get(&record.id) {
            Some(probes) => probes.ready(),
            None => container.startup_probe.is_none() && container.readiness_probe.is_none(),
        }
    }

    /// Stops a container that runs outside the pod's sandbox, is in an unknown state, or predates a restart
    /// of all containers.
    fn stop_if_stray(&self, container: &Container) -> Option<ContainerAction<'a>> {
        let record = self.latest_record(&container.name)?;
        let restart = self.view.state.restart_all.as_ref().filter(|_| self.is_outdated(record));
        if let (ContainerPhase::Running, Some(restart)) = (record.state, restart) {
            let message = format!("Container {} exited, restarting all containers", restart.cause);
            return Some(ContainerAction::Stop { id: &record.id, grace_s: Some(0), message });
        }
        let outside = record.state == ContainerPhase::Running && !self.is_current(record);
        (outside || record.state == ContainerPhase::Unknown).then(|| ContainerAction::Stop {
            id: &record.id,
            grace_s: Some(0),
            message: format!(
                "Container {} is in an unknown state or outside the pod's sandbox, will be restarted",
                container.name
            ),
        })
    }

    fn decide(&self, kind: ContainerKind, container: &'a Container) -> ContainerAction<'a> {
        match self.latest_record(&container.name) {
            None => self.decide_absent(kind, container),
            Some(record) => match record.state {
                ContainerPhase::Running | ContainerPhase::Unknown => self.decide_running(container, record),
                ContainerPhase::Created => self.start(container, record.attempt, Some(&record.id)),
                ContainerPhase::Exited => self.decide_exited(kind, container, record),
            },
        }
    }

    /// The runtime has no such container: it never ran, or the runtime has lost it.
    fn decide_absent(&self, kind: ContainerKind, container: &'a Container) -> ContainerAction<'a> {
        match status::stored_container_status(self.view.status, kind, &container.name) {
            Some(stored) if status::has_run(stored) => {
                let exit_code = status::stored_exit_code(stored);
                if self.should_restart(kind, container, exit_code) || kind == ContainerKind::Init {
                    let attempt = u32::try_from(stored.restart_count).unwrap_or(0);
                    self.start(container, attempt.saturating_add(1), None)
                } else {
                    ContainerAction::Done
                }
            }
            _ => self.start(container, 0, None),
        }
    }

    fn decide_running(&self, container: &Container, record: &'a ContainerRecord) -> ContainerAction<'a> {
        let stop = |grace_s, message| ContainerAction::Stop { id: &record.id, grace_s, message };
        let name = &container.name;
        if !record.hash.is_empty() && record.hash != spec_hash(container) {
            return stop(None, format!("Container {name} definition changed, will be restarted"));
        }
        if self.view.state.restart_requests.contains(&record.id) {
            return stop(
                None,
                format!("Container {name} will be restarted at the request of a user on the node"),
            );
        }
        let restart = self.view.state.probes.get(&record.id).and_then(|p| p.restart.as_ref());
        match restart {
            Some(restart) => {
                let probe = restart.kind.title().to_lowercase();
                stop(restart.grace_s, format!("Container {name} failed {probe} probe, will be restarted"))
            }
            None => ContainerAction::Keep,
        }
    }

    fn decide_exited(
        &self,
        kind: ContainerKind,
        container: &'a Container,
        record: &'a ContainerRecord,
    ) -> ContainerAction<'a> {
        let next = record.attempt.saturating_add(1);
        // A new sandbox reruns the init containers, regardless of their earlier results.
        if kind == ContainerKind::Init && !self.is_current(record) {
            return self.start(container, next, None);
        }
        if !self.should_restart(kind, container, record.exit_code) {
            return ContainerAction::Done;
        }
        let finished = record.finished_at.unwrap_or(record.created_at);
        let crash = self.view.state.crashes.get(&container.name);
        let due = crash.and_then(|c| c.restart_at(finished).map(|until| (until, c.delay_s)));
        match due.filter(|_| !self.view.state.restart_requests.contains(&record.id)) {
            Some((until, delay_s)) if is_waiting(self.view.now, until, delay_s) => {
                ContainerAction::CrashBackoff { until, delay_s }
            }
            _ => self.start(container, next, None),
        }
    }

    /// Starts the container, unless it is backing off from a failed attempt.
    fn start(&self, container: &Container, attempt: u32, remove: Option<&'a str>) -> ContainerAction<'a> {
        match self.view.state.failures.get(&container.name) {
            Some(failure) if failure.is_backing_off(self.view.now) => ContainerAction::Failed(failure),
            _ => ContainerAction::Start { attempt, remove },
        }
    }

    /// Why the pod must be terminated regardless of its containers' states, if it must.
    pub(super) fn termination_cause(&self) -> Option<TerminationCause> {
        let view = self.view;
        if view.gone {
            return Some(TerminationCause::Gone);
        }
        if view.pod.metadata.deletion_timestamp.is_some() {
            return Some(TerminationCause::Deleted);
        }
        if matches!(view.status.phase.as_deref(), Some("Succeeded" | "Failed")) {
            return Some(TerminationCause::Finished);
        }
        if view.state.eviction.is_some() && view.state.hold != Some(Hold::Shutdown) {
            return Some(TerminationCause::Evicted);
        }
        self.active_deadline().is_some_and(|at| at <= view.now).then_some(TerminationCause::Deadline)
    }

    /// When activeDeadlineSeconds is over.
    pub(super) fn active_deadline(&self) -> Option<Timestamp> {
        let seconds = self.spec.active_deadline_seconds?;
        let start = status::start_time(self.view)?;
        Some(add_seconds(start, seconds))
    }
}

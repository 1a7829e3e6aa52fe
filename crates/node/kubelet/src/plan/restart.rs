//! Restart policies: which exited containers restart, and when an exit restarts all of them.
//!
//! A container's rules take precedence, then its own policy, then the pod's (KEP-5307). A rule can also
//! restart the pod in place (KEP-5532): containers created before that exit was observed are outdated, and
//! are stopped and recreated, init containers first.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, PodSpec};

use super::decide::Cx;
use super::view::{ContainerKind, ContainerPhase, ContainerRecord, PodSyncState, RestartAll, containers};

/// The action that restarts the whole pod.
const RESTART_ALL_CONTAINERS: &str = "RestartAllContainers";

/// Whether any container has a `RestartAllContainers` rule.
pub(super) fn may_restart_all(spec: &PodSpec) -> bool {
    let mut rules =
        containers(spec).flat_map(|(_, container)| container.restart_policy_rules.iter().flatten());
    rules.any(|rule| rule.action == RESTART_ALL_CONTAINERS)
}

impl PodSyncState {
    /// Records an exit that restarts all containers, outdating those created before `now`. Call before each
    /// plan. An exit from before this kubelet saw the pod uses its own time instead.
    pub fn observe_restart_all(&mut self, spec: &PodSpec, records: &[ContainerRecord], now: Timestamp) {
        if !may_restart_all(spec) {
            return;
        }
        let last = self.restart_all.as_ref().map(|restart| restart.at);
        let causes = records.iter().filter(|record| record.finished_at > last && restarts_all(spec, record));
        let Some(cause) = causes.max_by_key(|record| record.finished_at) else { return };
        let earlier = cause.finished_at.filter(|at| self.first_seen.is_none_or(|seen| *at < seen));
        self.restart_all = Some(RestartAll { cause: cause.name.clone(), at: earlier.unwrap_or(now) });
    }
}

/// Whether the exit of a container restarts them all.
fn restarts_all(spec: &PodSpec, record: &ContainerRecord) -> bool {
    let own = containers(spec).find(|(_, container)| container.name == record.name);
    let rule = own.and_then(|(_, container)| rule(container, record.exit_code));
    record.state == ContainerPhase::Exited && rule.is_some_and(|rule| rule.action == RESTART_ALL_CONTAINERS)
}

/// The container's first restart rule that matches an exit code.
fn rule(container: &Container, exit_code: i32) -> Option<&ContainerRestartRule> {
    container.restart_policy_rules.iter().flatten().find(|rule| {
        rule.exit_codes.as_ref().is_some_and(|codes| {
            let listed = codes.values.iter().flatten().any(|value| *value == exit_code);
            match codes.operator.as_str() {
                "In" => listed,
                "NotIn" => !listed,
                _ => false,
            }
        })
    })
}

impl Cx<'_> {
    /// Whether a container that last exited with `exit_code` restarts.
    pub(super) fn should_restart(&self, kind: ContainerKind, container: &Container, exit_code: i32) -> bool {
        let policy = container.restart_policy.as_ref().or(self.spec.restart_policy.as_ref());
        let by_itself = match kind {
            ContainerKind::Ephemeral => return false,
            ContainerKind::Sidecar => true,
            ContainerKind::Init if exit_code == 0 => false,
            _ if rule(container, exit_code).is_some() => true,
            _ => match policy.map_or("Always", String::as_str) {
                "Always" => true,
                "OnFailure" => exit_code != 0,
                _ => false,
            },
        };
        by_itself || self.latest_record(&container.name).is_some_and(|record| self.is_outdated(record))
    }

    /// Whether a container predates the last restart of all containers.
    pub(super) fn is_outdated(&self, record: &ContainerRecord) -> bool {
        self.view.state.restart_all.as_ref().is_some_and(|restart| record.created_at < restart.at)
    }

    /// Whether a container was stopped by the last restart of all containers.
    pub(super) fn was_stopped_for_restart(&self, record: &ContainerRecord) -> bool {
        let restart = self.view.state.restart_all.as_ref();
        restart.is_some_and(|restart| record.created_at < restart.at && Some(restart.at) < record.finished_at)
    }

    /// Whether all containers are to be restarted and none has been yet.
    pub(super) fn is_restarting_all(&self) -> bool {
        let own = |name: &str| containers(self.spec).any(|(_, container)| container.name == name);
        let mut records = self.view.containers.iter().filter(|record| own(&record.name));
        self.view.state.restart_all.is_some() && records.all(|record| self.is_outdated(record))
    }
}

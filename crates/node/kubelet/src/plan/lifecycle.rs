//! The pod state machine: from a [`PodView`] to the next [`Action`]s and the status.
//!
//! A pod is either running or terminating. Running: volumes and a sandbox, init containers in order, then the
//! regular ones, restarted per their restart policy. Terminating ([`TerminationCause`]): containers stop
//! (sidecars last, in reverse order), the sandbox stops, the final status is stored, and a deleted pod's
//! object and resources are removed.
//!
//! The driver executes the actions in order, records failures in [`super::PodSyncState`], refreshes the view
//! and plans again. After a plan without actions, it waits for a change or `requeue_at`.

use coracle_objects::pod::reason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, PodStatus};

use super::action::{Action, Plan, PlannedEvent, Stop};
use super::backoff::{Failure, PULL_ERROR_SHOWN_S, add_millis, add_seconds};
use super::decide::{ContainerAction, ContainerDecision, Cx, TerminationCause};
use super::probe::{ProbeKind, Timing};
use super::resize::{self, Resize};
use super::sources::has_dynamic_volumes;
use super::status::{self, Statuses};
use super::view::{
    ApiDelete, ContainerKind, ContainerPhase, ContainerRecord, Hold, PodView, Volumes, containers, full_name,
};

/// The default of `terminationGracePeriodSeconds`.
pub const GRACE_DEFAULT_S: i64 = 30;
/// How many exited containers of each name are retained for logs and `lastState`, the newest included.
const RETAINED_PER_NAME: usize = 2;
/// How long a status waits for a first probe result before it is written without one, in
/// milliseconds: a pod that becomes Ready at once costs one write.
const STATUS_HOLD_MS: i64 = 150;
/// Seconds before a pending resize is retried.
const RESIZE_RETRY_S: i64 = 30;

/// Plans for one pod.
pub fn plan(view: &PodView<'_>) -> Plan {
    let Some(spec) = view.pod.spec.as_ref() else {
        return Plan { finished: view.gone, ..Plan::default() };
    };
    let cx = Cx::new(view, spec);
    if let Some(cause) = cx.termination_cause() {
        return cx.plan_termination(cause);
    }

    let decisions = cx.decisions();
    let statuses = status::container_statuses(&cx, &decisions);
    match status::phase(&cx, &statuses) {
        "Succeeded" | "Failed" => cx.plan_termination(TerminationCause::Finished),
        phase => match view.state.hold {
            Some(hold) => cx.plan_hold(hold, phase, statuses),
            None => cx.plan_run(&decisions, phase, statuses),
        },
    }
}

impl<'a> Cx<'a> {
    fn plan_run(&self, decisions: &[ContainerDecision<'a>], phase: &str, statuses: Statuses) -> Plan {
        let resize = resize::decide(self);
        let mut plan = Plan {
            status: Some(status::running(self, phase, statuses, &resize)),
            requeue_at: self.active_deadline(),
            ..Plan::default()
        };

        // A plan that stops containers starts none. The next plan decides that from their exit status.
        let mut stops: Vec<Stop> = decisions.iter().filter_map(|d| self.stop_of(d)).collect();
        self.resize(&resize, &mut stops, &mut plan);
        if !stops.is_empty() {
            plan.actions.push(Action::StopContainers(stops));
            return plan;
        }

        let prepared = self.prepare(decisions, &mut plan);
        for (_, container, decision) in decisions {
            match decision {
                ContainerAction::Start { attempt, remove } if prepared => {
                    start_actions(container, *attempt, *remove, &mut plan.actions);
                }
                ContainerAction::CrashBackoff { until, .. } => {
                    keep_earliest(&mut plan.requeue_at, *until);
                    self.announce_crash(container, *until, &mut plan);
                }
                ContainerAction::Failed(failure) => self.wait_for_failure(container, failure, &mut plan),
                _ => {}
            }
        }

        self.collect_garbage(&mut plan.actions);
        plan.hold_until = self.hold_until(decisions);
        plan
    }

    fn plan_hold(&self, hold: Hold, phase: &str, mut statuses: Statuses) -> Plan {
        let mut plan = Plan::default();
        let state = self.view.state;
        match (hold, &state.volumes) {
            (Hold::Waiting, _) => {}
            (Hold::Suspended | Hold::Shutdown, _) => {
                statuses.regular.iter_mut().for_each(|status| status.ready = false);
                let cause = if hold == Hold::Shutdown {
                    TerminationCause::Evicted
                } else {
                    TerminationCause::Finished
                };
                let stops = self.termination_stops(cause);
                if !stops.is_empty() {
                    plan.actions.push(Action::StopContainers(stops));
                }

                let ready = self.view.sandboxes.iter().filter(|sandbox| sandbox.ready);
                plan.actions.extend(ready.map(|sandbox| Action::StopSandbox { id: sandbox.id.clone() }));
            }
            (Hold::Preparing, Volumes::Failed(failure)) if failure.is_backing_off(self.view.now) => {
                plan.requeue_at = Some(failure.retry_at);
            }
            (Hold::Preparing, Volumes::Unmounted | Volumes::Failed(_)) => {
                plan.actions.push(Action::MountVolumes)
            }
            (Hold::Preparing, Volumes::Mounted) => {
                for (_, container) in containers(self.spec) {
                    if state.prepared.contains(&container.name) {
                        continue;
                    }
                    match state
                        .failures
                        .get(&container.name)
                        .filter(|last| last.is_backing_off(self.view.now))
                    {
                        Some(failure) => self.wait_for_failure(container, failure, &mut plan),
                        None => plan.actions.extend([
                            Action::EnsureImage { container: container.name.clone() },
                            Action::PrepareContainer { container: container.name.clone() },
                        ]),
                    }
                }
            }
        }

        let status = match hold {
            Hold::Shutdown => self.shutdown_status(),
            _ => status::running(self, phase, statuses, &Resize::Settled),
        };
        Plan { status: Some(status), ..plan }
    }

    /// Marks the pod as not ready, as after a power cut. Rollouts still need to know whether its containers were ready.
    fn shutdown_status(&self) -> PodStatus {
        let mut status = self.view.status.clone();
        let mut conditions = status.conditions.iter_mut().flatten();
        if let Some(ready) =
            conditions.find(|condition| condition.type_ == "Ready" && condition.status == "True")
        {
            ready.last_transition_time = Some(status::to_api_time(self.view.now));
            ready.status = "False".to_owned();
            ready.reason = Some("NodeNotReady".to_owned());
        }
        status
    }

    fn resize(&self, resize: &Resize<'_>, stops: &mut Vec<Stop>, plan: &mut Plan) {
        match resize {
            Resize::Settled => {}
            Resize::Pending(..) => {
                keep_earliest(&mut plan.requeue_at, add_seconds(self.view.now, RESIZE_RETRY_S))
            }
            Resize::Apply(steps) => {
                if let Some(failure) =
                    self.view.state.resize_failure.as_ref().filter(|f| f.is_backing_off(self.view.now))
                {
                    return keep_earliest(&mut plan.requeue_at, failure.retry_at);
                }
                for (record, container, restarts) in steps {
                    let id = record.id.clone();
                    let name = container.name.clone();
                    if *restarts {
                        let message = format!("Container {name} resize requires restart");
                        let grace_s = self.grace_s();
                        let after = Vec::new();
                        stops.push(Stop { id, container: name, grace_s, after, message });
                    } else {
                        plan.actions.push(Action::ResizeContainer { id, container: name });
                    }
                }
            }
        }
    }

    fn stop_of(&self, (_, container, decision): &ContainerDecision<'a>) -> Option<Stop> {
        let ContainerAction::Stop { id, grace_s, message } = decision else { return None };
        Some(Stop {
            id: (*id).to_owned(),
            container: container.name.clone(),
            grace_s: grace_s.unwrap_or_else(|| self.grace_s()),
            after: Vec::new(),
            message: message.clone(),
        })
    }

    /// Plans the volumes and the sandbox. Returns whether containers may be started afterward.
    fn prepare(&self, decisions: &[ContainerDecision<'a>], plan: &mut Plan) -> bool {
        let needs_sandbox = decisions.iter().any(|(_, _, d)| !matches!(d, ContainerAction::Done));
        let mut ready = true;
        match &self.view.state.volumes {
            Volumes::Mounted => {
                let restarts = |(_, _, decision): &ContainerDecision<'a>| matches!(decision, ContainerAction::Start { attempt, .. } if *attempt > 0);
                if has_dynamic_volumes(self.spec) && decisions.iter().any(restarts) {
                    plan.actions.push(Action::MountVolumes);
                }
            }
            Volumes::Failed(failure) if failure.is_backing_off(self.view.now) => {
                keep_earliest(&mut plan.requeue_at, failure.retry_at);
                ready = false;
            }
            Volumes::Unmounted | Volumes::Failed(_) => plan.actions.push(Action::MountVolumes),
        }

        if self.sandbox.is_some() || !needs_sandbox {
            return ready && self.sandbox.is_some();
        }
        if let Some(failure) = &self.view.state.sandbox_failure
            && failure.is_backing_off(self.view.now)
        {
            keep_earliest(&mut plan.requeue_at, failure.retry_at);
            return false;
        }

        let attempts = self.view.sandboxes.iter().map(|s| s.attempt.saturating_add(1));
        plan.actions.push(Action::CreateSandbox { attempt: attempts.max().unwrap_or(0) });
        ready
    }

    fn announce_crash(&self, container: &Container, until: Timestamp, plan: &mut Plan) {
        let message = format!(
            "Back-off restarting failed container {} in pod {}",
            container.name,
            full_name(self.view.pod)
        );
        self.announce(back_off(container, until, message), plan);
    }

    fn wait_for_failure(&self, container: &Container, failure: &Failure, plan: &mut Plan) {
        keep_earliest(&mut plan.requeue_at, failure.retry_at);
        if failure.reason != reason::ERR_IMAGE_PULL {
            return;
        }
        let shown_until = add_seconds(failure.failed_at, PULL_ERROR_SHOWN_S);
        if self.view.now < shown_until {
            keep_earliest(&mut plan.requeue_at, shown_until);
            return;
        }
        let message = format!("Back-off pulling image \"{}\"", failure.image(container));
        self.announce(back_off(container, failure.retry_at, message), plan);
    }

    /// Adds an event, unless it was already sent.
    fn announce(&self, event: PlannedEvent, plan: &mut Plan) {
        if self.view.state.announced.get(&event.container) != Some(&event.until) {
            plan.events.push(event);
        }
    }

    /// Removes exited containers beyond those kept for `lastState`, and old sandboxes that are empty.
    fn collect_garbage(&self, actions: &mut Vec<Action>) {
        let mut kept: Vec<&ContainerRecord> = Vec::new();
        for (_, container) in self.containers() {
            let mut records: Vec<_> = self.records(&container.name).collect();
            records.sort_by_key(|r| std::cmp::Reverse((r.attempt, r.created_at)));
            for (index, record) in records.into_iter().enumerate() {
                if index < RETAINED_PER_NAME || record.state != ContainerPhase::Exited {
                    kept.push(record);
                } else {
                    actions.push(Action::RemoveContainer { id: record.id.clone() });
                }
            }
        }

        let Some(current) = self.sandbox else { return };
        for old in self.view.sandboxes.iter().filter(|s| s.id != current.id) {
            if !kept.iter().any(|r| r.sandbox_id == old.id) {
                if old.ready {
                    actions.push(Action::StopSandbox { id: old.id.clone() });
                }
                actions.push(Action::RemoveSandbox { id: old.id.clone() });
            }
        }
    }

    /// Until when a first probe result is worth waiting for before the status is written.
    fn hold_until(&self, decisions: &[ContainerDecision<'a>]) -> Option<Timestamp> {
        let quick = |container: &Container, kind: ProbeKind| {
            kind.of(container).is_some_and(|p| Timing::of(p).initial_delay_s == 0)
        };
        let waiting = decisions.iter().filter_map(|(_, container, decision)| {
            let record = self.latest_record(&container.name)?;
            let probes = self.view.state.probes.get(&record.id)?;
            let unanswered = (probes.startup.is_some_and(|s| s.verdict.is_none())
                && quick(container, ProbeKind::Startup))
                || (probes.started()
                    && probes.readiness.is_some_and(|s| s.verdict.is_none())
                    && quick(container, ProbeKind::Readiness));
            (unanswered && *decision == ContainerAction::Keep)
                .then(|| add_millis(record.started_at.unwrap_or(record.created_at), STATUS_HOLD_MS))
        });
        waiting.max().filter(|at| self.view.now < *at)
    }

    fn plan_termination(&self, cause: TerminationCause) -> Plan {
        let mut plan = Plan { status: self.final_status(cause), ..Plan::default() };
        if let (TerminationCause::Deadline, Some(until)) = (cause, self.active_deadline()) {
            let event = PlannedEvent {
                container: String::new(),
                reason: reason::DEADLINE_EXCEEDED,
                is_warning: false,
                message: status::DEADLINE_MESSAGE.to_owned(),
                until,
            };
            self.announce(event, &mut plan);
        }

        // Cleanup is left to a later plan, whose status has the containers' exit codes.
        let stops = self.termination_stops(cause);
        if !stops.is_empty() {
            plan.actions.push(Action::StopContainers(stops));
            return plan;
        }

        for sandbox in self.view.sandboxes.iter().filter(|s| s.ready) {
            plan.actions.push(Action::StopSandbox { id: sandbox.id.clone() });
        }

        match cause {
            TerminationCause::Deadline
            | TerminationCause::Finished
            | TerminationCause::Evicted
            | TerminationCause::Gone => {}
            TerminationCause::Deleted => match &self.view.state.delete {
                ApiDelete::Sent => {}
                ApiDelete::Failed(failure) if failure.is_backing_off(self.view.now) => {
                    keep_earliest(&mut plan.requeue_at, failure.retry_at);
                    return plan;
                }
                _ => plan.actions.push(Action::DeletePod),
            },
        }

        if self.view.state.volumes != Volumes::Unmounted {
            plan.actions.push(Action::UnmountVolumes);
        }
        let is_over = matches!(cause, TerminationCause::Gone | TerminationCause::Deleted);
        if is_over || (cause == TerminationCause::Finished && self.view.state.prune) {
            for sandbox in self.view.sandboxes {
                plan.actions.push(Action::RemoveSandbox { id: sandbox.id.clone() });
            }
        }

        // A deleted pod is finished only once its object has also disappeared from the API.
        plan.finished = cause == TerminationCause::Gone && plan.actions.is_empty();
        plan
    }

    /// Stops all running containers. Sidecars wait for the regular containers and for later sidecars, within
    /// the pod's single grace period.
    fn termination_stops(&self, cause: TerminationCause) -> Vec<Stop> {
        let grace_s = match cause {
            TerminationCause::Gone | TerminationCause::Deleted => {
                self.view.pod.metadata.deletion_grace_period_seconds.unwrap_or(self.grace_s())
            }
            TerminationCause::Deadline | TerminationCause::Finished => self.grace_s(),
            TerminationCause::Evicted => {
                self.view.state.eviction.as_ref().map_or(0, |eviction| eviction.grace_s)
            }
        };

        // A container's position in the start order; `None` if no sidecar waits for it.
        let rank = |name: &str| {
            let found = containers(self.spec).enumerate().find(|(_, (_, container))| container.name == name);
            found.filter(|(_, (kind, _))| *kind != ContainerKind::Init).map(|(at, (kind, _))| (at, kind))
        };
        let running = || self.view.containers.iter().filter(|c| c.state == ContainerPhase::Running);
        let later_than = |name: &str| {
            let own = rank(name).filter(|(_, kind)| *kind == ContainerKind::Sidecar);
            let is_later = |other: &&ContainerRecord| {
                own.is_some_and(|(own, _)| rank(&other.name).is_some_and(|(at, _)| at > own))
            };
            running().filter(is_later).map(|c| c.id.clone()).collect()
        };

        running()
            .map(|c| Stop {
                id: c.id.clone(),
                container: c.name.clone(),
                grace_s: grace_s.max(0),
                after: later_than(&c.name),
                message: format!("Stopping container {}", c.name),
            })
            .collect()
    }

    fn final_status(&self, cause: TerminationCause) -> Option<PodStatus> {
        let remains = !self.view.sandboxes.is_empty() || !self.view.containers.is_empty();
        match cause {
            TerminationCause::Gone => None,
            // The stored terminal status is authoritative; the runtime may know less by now.
            TerminationCause::Deleted if self.view.state.delete == ApiDelete::Sent => None,
            TerminationCause::Finished if !remains && is_terminal(self.view.status) => None,
            TerminationCause::Deleted if !remains && is_terminal(self.view.status) => None,
            _ => Some(status::terminating(self, cause)),
        }
    }

    fn grace_s(&self) -> i64 {
        self.spec.termination_grace_period_seconds.unwrap_or(GRACE_DEFAULT_S)
    }
}

fn is_terminal(status: &PodStatus) -> bool {
    matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
}

fn back_off(container: &Container, until: Timestamp, message: String) -> PlannedEvent {
    let container = container.name.clone();
    PlannedEvent { container, reason: reason::BACK_OFF, is_warning: true, message, until }
}

fn start_actions(container: &Container, attempt: u32, remove: Option<&str>, out: &mut Vec<Action>) {
    if let Some(id) = remove {
        out.push(Action::RemoveContainer { id: id.to_owned() });
    }
    let container = container.name.clone();
    out.push(Action::EnsureImage { container: container.clone() });
    out.push(Action::CreateContainer { container: container.clone(), attempt });
    out.push(Action::StartContainer { container });
}

fn keep_earliest(slot: &mut Option<Timestamp>, at: Timestamp) {
    *slot = Some(slot.map_or(at, |known| known.min(at)));
}

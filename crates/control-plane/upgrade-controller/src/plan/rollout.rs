//! Advances an Upgrade: servers one by one, then a canary node, then several nodes at a time. A rollback does the nodes
//! first, needs no canary, and continues after failures on nodes.
//!
//! A machine needs permission to download, and again to restart. Only the second depends on the maintenance window.

use coracle_objects::action::Plan;
use coracle_objects::object;
use coracle_upgrade_types::{
    Action, MachineId, MachinePhase, Order, Phase, Reason, Step, Upgrade, UpgradeSpec, UpgradeStatus,
};
use jiff::Timestamp;

use super::progress::{self, Progress};
use super::{Machine, Snapshot, add_note, start, write_all, write_status};

/// If this many canaries reject a release, the other nodes would download it in vain.
const CANARY_REJECTIONS_MAX: usize = 3;

/// A machine that holds an order of the Upgrade.
struct Member<'a> {
    machine: Machine<'a>,
    order: &'a Order,
    progress: Progress<'a>,
}

/// Why an Upgrade waits or has stopped.
type Cause = (Reason, String);

pub(super) fn plan(
    plan: &mut Plan,
    upgrade: &Upgrade,
    machines: &[Machine<'_>],
    snapshot: &Snapshot,
    now: Timestamp,
) {
    let spec = &upgrade.spec;
    let mut members = Vec::new();
    for machine in machines {
        if let Some(order) = machine.order().filter(|order| order.id == object::uid(&upgrade.metadata)) {
            let progress = progress::of(machine, order, spec, snapshot.started_at, now);
            members.push(Member { machine: *machine, order, progress });
        }
    }

    let mut status = count(&upgrade.status, &members);
    let (phase, cause) = match outcome(spec, &members, &status) {
        Some(outcome) => outcome,
        None => match advance(plan, spec, &members, machines, snapshot, now) {
            None => (Phase::Progressing, None),
            cause => (Phase::Waiting, cause),
        },
    };
    status.phase = phase;
    if let Some((reason, message)) = cause {
        status.reason = Some(reason);
        status.message = message;
    }
    write_status(plan, upgrade, status);
}

fn count(previous: &UpgradeStatus, members: &[Member<'_>]) -> UpgradeStatus {
    let mut status = UpgradeStatus {
        machines: members.len(),
        skipped: previous.skipped,
        skipped_machines: previous.skipped_machines.clone(),
        ..UpgradeStatus::default()
    };
    for Member { machine, progress, .. } in members {
        match progress {
            Progress::Queued | Progress::Busy(_) | Progress::Downloaded => {}
            Progress::Done => status.done += 1,
            Progress::Deferred(message) => {
                add_note(&mut status.deferred, &mut status.deferred_machines, machine, message);
            }
            Progress::Rejected(message) | Progress::Failed(message) | Progress::Lost(message) => {
                add_note(&mut status.failed, &mut status.failed_machines, machine, message);
            }
        }
    }
    status
}

/// Returns the final phase, if the Upgrade has finished or must not reach more machines.
fn outcome(
    spec: &UpgradeSpec,
    members: &[Member<'_>],
    status: &UpgradeStatus,
) -> Option<(Phase, Option<Cause>)> {
    let failed = |reason, message: &str| Some((Phase::Failed, Some((reason, message.to_owned()))));
    if members.is_empty() {
        let message = "its machines were deleted, or taken over by a later upgrade".to_owned();
        return Some((Phase::Superseded, Some((Reason::Replaced, message))));
    }
    if members.iter().any(|member| member.machine.is_server() && member.has_failed()) {
        return failed(
            Reason::ServerFailed,
            "failed to switch a server; the remaining machines were not changed",
        );
    }
    if spec.action == Action::Install && is_release_bad(spec, members) {
        return failed(Reason::TooManyFailures, "upgrade failed; the remaining nodes were not upgraded");
    }
    if status.done + status.failed < members.len() {
        return None;
    }
    match (status.failed, spec.action) {
        (0, _) => Some((Phase::Complete, None)),
        (_, Action::Install) => failed(Reason::NodesFailed, "failed to upgrade some nodes"),
        (_, Action::RollBack) => failed(Reason::NodesFailed, "failed to roll back some nodes"),
    }
}

fn is_release_bad(spec: &UpgradeSpec, members: &[Member<'_>]) -> bool {
    let count = |is_counted: fn(&Progress<'_>) -> bool| {
        members.iter().filter(|one| is_counted(&one.progress)).count()
    };
    let rejected = count(|progress| matches!(progress, Progress::Rejected(_)));
    let failed = count(|progress| matches!(progress, Progress::Failed(_)));
    let lost = count(|progress| matches!(progress, Progress::Lost(_)));
    failed + lost > spec.max_failures as usize
        || (!has_canary_passed(members) && (failed > 0 || rejected >= CANARY_REJECTIONS_MAX))
}

fn has_canary_passed(members: &[Member<'_>]) -> bool {
    members.iter().any(|member| !member.machine.is_server() && member.progress == Progress::Done)
}

/// Lets the next machines proceed. Returns a cause if none can.
fn advance(
    plan: &mut Plan,
    spec: &UpgradeSpec,
    members: &[Member<'_>],
    machines: &[Machine<'_>],
    snapshot: &Snapshot,
    now: Timestamp,
) -> Option<Cause> {
    let closed_window = check_window(plan, spec, now);
    let opening = spec.window.as_ref().and_then(|window| window.opening(now).ok());
    let opens_at = opening.map(|opening| opening.start).filter(|start| *start > now);
    let mut writes = Vec::new();
    for Member { machine, order, progress } in members {
        if let Progress::Busy(deadline) = progress {
            plan.requeue(*deadline);
        }
        let is_unused =
            order.step == Step::Restart && matches!(progress, Progress::Busy(_) | Progress::Deferred(_));
        if let Some(write) = machine.record_trial(now) {
            writes.push(write);
        } else if is_unused && (closed_window.is_some() || machine.is_offline()) {
            writes.push(machine.set_step(Step::Download, order.since));
        } else if machine.is_server()
            && *progress == Progress::Downloaded
            && let Some(start) = opens_at.filter(|start| *start != order.since)
        {
            // A server that reboots verifies its download again, so its timeout must not run while it waits.
            writes.push(machine.set_step(Step::Download, start));
        }
    }

    let (turn, width) = whose_turn(spec, members, snapshot);
    let behind = check_servers(spec, &turn, machines);
    let with = |progress: Progress<'static>| turn.iter().filter(move |member| member.progress == progress);
    let busy = turn.iter().filter(|member| matches!(member.progress, Progress::Busy(_))).count();
    let mut places = if behind.is_some() { 0 } else { width.saturating_sub(busy) };
    let mut is_active = busy > 0;

    for member in with(Progress::Downloaded).take(places) {
        if closed_window.is_none() {
            is_active = true;
            places -= 1;
            // The other server may never report again. This one checks the quorum itself.
            let waiting_since = member.order.since.max(snapshot.started_at);
            let deadline = object::after(waiting_since, progress::trial_seconds(spec).into());
            if member.machine.is_server()
                && now < deadline
                && is_other_server_restarting(member, machines, plan)
            {
                plan.requeue(deadline);
            } else {
                writes.push(member.machine.set_step(Step::Restart, now));
            }
        } else if !member.machine.is_server() && needs_canary(spec, members) {
            // The other nodes do not spend their data on a release that may be bad.
            places = 0;
        }
    }
    for member in with(Progress::Queued).take(places) {
        is_active = true;
        writes.push(member.machine.set_step(Step::Download, now));
    }
    write_all(plan, writes);

    if is_active {
        return None;
    }
    let waits_for_window = with(Progress::Downloaded).next().is_some();
    let deferred = (Reason::NodesDeferred, "the remaining nodes will be updated later".to_owned());
    behind.or(if waits_for_window { closed_window } else { None }).or(Some(deferred))
}

/// Returns a cause if the maintenance window is closed.
fn check_window(plan: &mut Plan, spec: &UpgradeSpec, now: Timestamp) -> Option<Cause> {
    match spec.window.as_ref()?.opening(now) {
        Ok(opening) if opening.start <= now => {
            plan.requeue(opening.end);
            None
        }
        Ok(opening) => {
            plan.requeue(opening.start);
            let message = format!("waiting for the maintenance window, which opens at {}", opening.start);
            Some((Reason::OutsideWindow, message))
        }
        Err(message) => Some((Reason::InvalidSpec, message)),
    }
}

/// Returns the servers or the nodes, in the order in which they proceed, and how many may do so at a time.
fn whose_turn<'m, 'a>(
    spec: &UpgradeSpec,
    members: &'m [Member<'a>],
    snapshot: &Snapshot,
) -> (Vec<&'m Member<'a>>, usize) {
    let (servers, mut nodes): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| member.machine.is_server());
    let is_servers_turn = match spec.action {
        Action::Install => servers.iter().any(|server| server.is_pending()),
        Action::RollBack => !nodes.iter().any(|node| node.is_pending()),
    };
    if is_servers_turn && servers.iter().any(|server| server.is_pending()) {
        return (servers, 1);
    }
    if !needs_canary(spec, members) {
        return (nodes, spec.wave_size as usize);
    }

    // A node without ready pods says little about a release.
    nodes.sort_by_key(|member| {
        let has_pods =
            matches!(member.machine.id, MachineId::Node(name) if snapshot.nodes_with_ready_pods.contains(name));
        (member.order.has_failed_before, !has_pods)
    });
    (nodes, 1)
}

fn needs_canary(spec: &UpgradeSpec, members: &[Member<'_>]) -> bool {
    spec.action == Action::Install && !has_canary_passed(members)
}

/// Returns a cause if it is the nodes' turn but a server is behind, as it can be after another Upgrade has taken it over.
fn check_servers(spec: &UpgradeSpec, turn: &[&Member<'_>], machines: &[Machine<'_>]) -> Option<Cause> {
    if spec.action == Action::RollBack || turn.first()?.machine.is_server() {
        return None;
    }
    machines.iter().take_while(|machine| machine.is_server()).find_map(|server| {
        let message = start::check_unselected(server, &spec.version).err()?;
        Some((Reason::ServersBehind, format!("{}: {message}", server.id)))
    })
}

/// Whether another server has or is getting permission to restart, or is on trial, for any Upgrade.
fn is_other_server_restarting(member: &Member<'_>, machines: &[Machine<'_>], plan: &Plan) -> bool {
    let servers = machines.iter().take_while(|machine| machine.is_server());
    servers.filter(|server| server.id != member.machine.id).any(|server| {
        let has_permission = server.order().is_some_and(|order| order.step == Step::Restart)
            && matches!(server.object.progress(), Some(MachinePhase::Downloading | MachinePhase::Downloaded));
        let is_changing = plan.writes().any(|write| write.name() == object::name(&server.object.metadata));
        has_permission || is_changing || server.object.status.phase == MachinePhase::Trying
    })
}

impl Member<'_> {
    /// Whether it has work to do, and is able to do it.
    fn is_pending(&self) -> bool {
        matches!(self.progress, Progress::Queued | Progress::Busy(_) | Progress::Downloaded)
    }

    fn has_failed(&self) -> bool {
        matches!(self.progress, Progress::Rejected(_) | Progress::Failed(_) | Progress::Lost(_))
    }
}

//! Starts an Upgrade: selects its machines, enforces the version skew policy, and hands out the orders.

use coracle_api::selector::LabelSelector;
use coracle_hint::Message;
use coracle_objects::action::{Plan, Write};
use coracle_objects::{autonomy, device, object};
use coracle_upgrade_types::version::{Version, check_upgrade_path};
use coracle_upgrade_types::{
    Action, MachineId, MachinePhase, Machines, Order, Phase, Reason, Step, Upgrade, UpgradeSpec,
    UpgradeStatus,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;

use super::{Machine, add_note, write_all, write_status};

/// Why an Upgrade does not start.
type Rejection = (Reason, Message);

/// The status is written last, so that an interrupted start is repeated.
pub(super) fn plan(
    plan: &mut Plan,
    upgrade: &Upgrade,
    active: &[&Upgrade],
    machines: &[Machine<'_>],
    now: Timestamp,
) {
    let mut status = UpgradeStatus::default();
    let selected = select(&upgrade.spec, machines).and_then(|selected| match upgrade.spec.action {
        Action::Install => check_skew(&upgrade.spec.version, machines, selected, &mut status),
        Action::RollBack => withdraw_release(plan, upgrade, active, selected),
    });
    match selected {
        Ok(selected) => {
            write_all(plan, selected.iter().filter_map(|machine| assign(upgrade, machine, now)).collect());
            status.machines = selected.len();
            status.phase = if selected.is_empty() { Phase::Complete } else { Phase::Progressing };
        }
        Err((reason, message)) => {
            status.phase = Phase::Failed;
            status.reason = Some(reason);
            status.message = message.to_string();
        }
    }
    write_status(plan, upgrade, status);
}

fn select<'a>(spec: &UpgradeSpec, machines: &[Machine<'a>]) -> Result<Vec<Machine<'a>>, Rejection> {
    let selector = LabelSelector::parse(&spec.node_selector).map_err(|error| invalid(error.to_string()))?;
    let exists =
        |name: &str| machines.binary_search_by(|machine| machine.id.cmp(&MachineId::Node(name))).is_ok();
    if let Some(name) = spec.node_names.iter().find(|name| !exists(name)) {
        return Err(invalid(format!("node {name} does not exist or is not run by `coracle agent`")));
    }

    let is_selected = |machine: &Machine<'_>| {
        let Some(node) = machine.node else { return spec.machines != Machines::Nodes };
        let name = object::name(&node.metadata);
        spec.machines != Machines::Servers
            && (spec.node_names.is_empty() || spec.node_names.iter().any(|listed| listed == name))
            && selector.matches_with(|key| object::label(&node.metadata, key))
    };
    Ok(machines.iter().copied().filter(is_selected).collect())
}

/// Rejects an upgrade after which a node would be ahead of a server, or more than one minor version behind. Returns
/// the machines that are not skipped.
fn check_skew<'a>(
    version: &str,
    machines: &[Machine<'a>],
    selected: Vec<Machine<'a>>,
    status: &mut UpgradeStatus,
) -> Result<Vec<Machine<'a>>, Rejection> {
    let selects_servers = selected.iter().any(Machine::is_server);
    let selects_nodes = !selected.iter().all(Machine::is_server);
    let mut compatible = Vec::new();
    for machine in machines {
        let is_selected = selected.binary_search_by_key(&machine.id, |one| one.id).is_ok();
        let checked = if is_selected {
            check_upgrade_path(machine.version(), version).map_err(|error| Message::new(error.to_string()))
        } else if (machine.is_server() && selects_nodes) || (!machine.is_server() && selects_servers) {
            check_unselected(machine, version)
        } else {
            Ok(())
        };
        match checked {
            Ok(()) => compatible.extend(is_selected.then_some(*machine)),
            Err(message) if machine.node.is_some_and(is_skippable) => {
                add_note(&mut status.skipped, &mut status.skipped_machines, machine, &message.text);
            }
            Err(message) => {
                let text = format!("{}: {}", machine.id, message.text);
                return Err((Reason::VersionSkew, Message { text, ..message }));
            }
        }
    }
    if compatible.is_empty() {
        return Err(invalid("no matching servers or nodes to upgrade"));
    }
    Ok(compatible)
}

/// Whether a node's version must not block the others. A stolen device can report any version.
fn is_skippable(node: &Node) -> bool {
    autonomy::is_offline(node) || autonomy::is_autonomous(node) || device::is_device(node)
}

/// Checks a server while nodes move to `version`, or a node while servers do.
pub(super) fn check_unselected(machine: &Machine<'_>, version: &str) -> Result<(), Message> {
    let parse = |text: &str| text.parse::<Version>().map_err(|error| Message::new(error.to_string()));
    let target = parse(version)?;
    let current = machine.version();
    if machine.is_server() && target.is_later_minor_than(&parse(current)?) {
        return Err(Message::new(format!("nodes must not be newer than this server's version {current}"))
            .hint("upgrade the servers first"));
    }
    if !machine.is_server() && target.skips_minor_from(&parse(current)?) {
        return Err(Message::new(format!(
            "version {current} is more than one minor version behind {version}"
        ))
        .hint("upgrade or delete that node"));
    }
    Ok(())
}

/// Stops all Upgrades to the version that is rolled back. Returns the selected machines that already run it.
fn withdraw_release<'a>(
    plan: &mut Plan,
    rollback: &Upgrade,
    active: &[&Upgrade],
    selected: Vec<Machine<'a>>,
) -> Result<Vec<Machine<'a>>, Rejection> {
    let version = &rollback.spec.version;
    let (running, mut waiting): (Vec<_>, Vec<_>) =
        selected.into_iter().partition(|machine| machine.version() == version);
    waiting.retain(|machine| machine.order().is_some_and(|order| order.installs(version)));
    if running.is_empty() && waiting.is_empty() {
        return Err(invalid("no matching servers or nodes to roll back"));
    }

    for upgrade in active {
        let installs = upgrade.spec.action == Action::Install && upgrade.spec.version == *version;
        if installs && upgrade.status.phase != Phase::Pending {
            let status = UpgradeStatus {
                phase: Phase::Superseded,
                reason: Some(Reason::Replaced),
                message: format!("the release was withdrawn by {}", object::name(&rollback.metadata)),
                ..upgrade.status.clone()
            };
            write_status(plan, upgrade, status);
        }
    }
    write_all(plan, waiting.iter().map(|machine| machine.set_order(None)).collect());
    Ok(running)
}

/// Gives a machine its order, unless it already has it.
fn assign(upgrade: &Upgrade, machine: &Machine<'_>, now: Timestamp) -> Option<Write> {
    let id = object::uid(&upgrade.metadata);
    let spec = &upgrade.spec;
    if machine.order().is_some_and(|order| order.id == id) {
        return None;
    }
    let has_failed_before = machine.order().is_some_and(|order| {
        let has_failed =
            matches!(machine.object.progress(), Some(MachinePhase::Failed | MachinePhase::Rejected));
        order.release == spec.release && has_failed
    });
    Some(machine.replace_order(&Order {
        upgrade: object::name(&upgrade.metadata).to_owned(),
        id: id.to_owned(),
        action: spec.action,
        version: spec.version.clone(),
        release: spec.release.clone(),
        criteria: spec.criteria(),
        step: Step::Wait,
        since: now,
        has_failed_before,
    }))
}

fn invalid(message: impl Into<String>) -> Rejection {
    (Reason::InvalidSpec, Message::new(message))
}

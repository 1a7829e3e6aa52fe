//! The decisions of the upgrade controller.
//!
//! A machine belongs to the Upgrade whose order it holds. [`start`] hands out those orders, which takes machines over
//! from earlier Upgrades. [`rollout`] then lets them proceed step by step. Each step has a resourceVersion, so that it
//! is rejected if the machine has reported something else meanwhile.

mod progress;
mod rollout;
mod start;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coracle_objects::action::{Action, Patch, Plan, TargetObject, Write, WrittenPart};
use coracle_objects::{autonomy, object};
use coracle_upgrade_types::{
    MachineId, MachineNote, MachinePhase, MachineUpgrade, MachineUpgradeSpec, NOTES_MAX, Order, Phase, Step,
    Upgrade, UpgradeStatus,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

/// How many finished Upgrades are retained. Older ones are deleted.
const HISTORY_MAX: usize = 10;

/// All inputs of a plan.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) upgrades: Vec<Arc<Upgrade>>,
    pub(crate) machines: Vec<Arc<MachineUpgrade>>,
    pub(crate) nodes: HashMap<String, Arc<Node>>,
    pub(crate) nodes_with_ready_pods: HashSet<String>,
    /// When this controller started. Machines may have been unable to report before, so no timeout begins earlier.
    pub(crate) started_at: Timestamp,
}

/// A server, or an agent whose Node exists.
#[derive(Debug, Clone, Copy)]
struct Machine<'a> {
    id: MachineId<'a>,
    object: &'a MachineUpgrade,
    /// `None` for a server.
    node: Option<&'a Node>,
}

/// Starts the oldest pending Upgrade, or else advances the others.
pub(crate) fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let machines = list_machines(snapshot);
    let mut upgrades: Vec<&Upgrade> = snapshot.upgrades.iter().map(|upgrade| &**upgrade).collect();
    upgrades.sort_by_key(|upgrade| (&upgrade.metadata.creation_timestamp, &upgrade.metadata.name));
    let (finished, active): (Vec<_>, Vec<_>) = upgrades
        .into_iter()
        .filter(|upgrade| !object::is_deleting(&upgrade.metadata))
        .partition(|upgrade| upgrade.status.phase.is_final());

    if let Some(pending) = active.iter().find(|upgrade| upgrade.status.phase == Phase::Pending) {
        start::plan(&mut plan, pending, &active, &machines, now);
        return plan;
    }

    withdraw_orders(&mut plan, &active, &machines);
    for upgrade in active {
        rollout::plan(&mut plan, upgrade, &machines, snapshot, now);
    }
    for upgrade in finished.into_iter().rev().skip(HISTORY_MAX) {
        plan.write(Write::delete(upgrade));
    }
    plan
}

/// Lists the servers and then the nodes, by name.
fn list_machines(snapshot: &Snapshot) -> Vec<Machine<'_>> {
    let mut machines = Vec::new();
    for object in &snapshot.machines {
        match object.machine() {
            Some(id @ MachineId::Server(_)) => machines.push(Machine { id, object, node: None }),
            Some(id @ MachineId::Node(name)) => {
                machines.extend(snapshot.nodes.get(name).map(|node| Machine {
                    id,
                    object,
                    node: Some(node),
                }));
            }
            None => {}
        }
    }
    machines.sort_by_key(|machine| machine.id);
    machines
}

/// Withdraws the orders of stopped and deleted Upgrades. A trial that has begun continues, and outcomes stay visible.
fn withdraw_orders(plan: &mut Plan, active: &[&Upgrade], machines: &[Machine<'_>]) {
    use MachinePhase::{Done, Failed, Rejected, Trying};

    let mut writes = Vec::new();
    for machine in machines {
        let Some(order) = machine.order() else { continue };
        if active.iter().any(|upgrade| object::uid(&upgrade.metadata) == order.id) {
            continue;
        }
        match machine.object.progress() {
            Some(Trying) => writes.extend(machine.record_trial(order.since)),
            Some(Done | Rejected | Failed) => {}
            _ => writes.push(machine.set_order(None)),
        }
    }
    write_all(plan, writes);
}

fn write_all(plan: &mut Plan, writes: Vec<Write>) {
    if !writes.is_empty() {
        plan.actions.push(Action::Batch(writes));
    }
}

fn write_status(plan: &mut Plan, upgrade: &Upgrade, status: UpgradeStatus) {
    let observed_generation = upgrade.metadata.generation.unwrap_or_default();
    let status = UpgradeStatus { observed_generation, ..status };
    if status != upgrade.status {
        plan.write(Write::update_status(&Upgrade { status, ..upgrade.clone() }));
    }
}

/// Counts a machine, and lists it unless the list is full.
fn add_note(count: &mut usize, notes: &mut Vec<MachineNote>, machine: &Machine<'_>, message: &str) {
    *count += 1;
    if notes.len() < NOTES_MAX {
        notes.push(MachineNote { machine: machine.id.to_string(), message: message.to_owned() });
    }
}

impl<'a> Machine<'a> {
    fn is_server(&self) -> bool {
        self.node.is_none()
    }

    fn is_offline(&self) -> bool {
        self.node.is_some_and(autonomy::is_offline)
    }

    fn version(&self) -> &'a str {
        &self.object.status.version
    }

    fn order(&self) -> Option<&'a Order> {
        self.object.spec.order.as_ref()
    }

    fn set_order(&self, order: Option<Order>) -> Write {
        Write::update(&MachineUpgrade { spec: MachineUpgradeSpec { order }, ..self.object.clone() })
    }

    /// Conflicts only with a change of the spec, so that a device cannot prevent it by reporting continuously.
    fn replace_order(&self, order: &Order) -> Write {
        let generation = self.object.metadata.generation;
        let test =
            generation.map(|value| json!({"op": "test", "path": "/metadata/generation", "value": value}));
        let add = json!({"op": "add", "path": "/spec", "value": {"order": order}});
        let patch = Patch::Json(test.into_iter().chain([add]).collect());
        Write::Patch { target: TargetObject::of(self.object), part: WrittenPart::Main, patch }
    }

    fn set_step(&self, step: Step, since: Timestamp) -> Write {
        self.set_order(self.order().map(|order| Order { step, since, ..order.clone() }))
    }

    /// Marks the permission to restart as used. A machine that loses power before its trial then has to ask again.
    fn record_trial(&self, since: Timestamp) -> Option<Write> {
        let is_due =
            self.object.progress() == Some(MachinePhase::Trying) && self.order()?.step != Step::Trial;
        is_due.then(|| self.set_step(Step::Trial, since))
    }
}

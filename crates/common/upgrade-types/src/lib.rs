//! The types of the `upgrade.coracle.dev` API group. This crate does no I/O.
//!
//! An [`Upgrade`] requests a release for servers and nodes. Its controller gives each of them an [`Order`] in a
//! [`MachineUpgrade`], which is all that the machine reads and writes.
//!
//! Different versions exchange these objects, so fields may only be added.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod machine;
mod upgrade;
pub mod version;
mod window;

use coracle_json::definitions::{Column, definition};
use serde_json::{Value, json};

pub use machine::{
    MESSAGE_CHARS_MAX, MachineId, MachinePhase, MachineUpgrade, MachineUpgradeSpec, Order, Report, Step,
    TrialCriteria,
};
pub use upgrade::{
    Action, MachineNote, Machines, NOTES_MAX, Phase, Reason, SignedRelease, Upgrade, UpgradeSpec,
    UpgradeStatus,
};
pub use window::{Day, Opening, Window};

/// The API group.
pub const GROUP: &str = "upgrade.coracle.dev";
/// The resource name of Upgrades.
pub const UPGRADES: &str = "upgrades";
/// The resource name of MachineUpgrades.
pub const MACHINE_UPGRADES: &str = "machineupgrades";

const UPGRADE_COLUMNS: &[Column] = &[
    ("Action", "string", ".spec.action", 0),
    ("Version", "string", ".spec.version", 0),
    ("Phase", "string", ".status.phase", 0),
    ("Machines", "integer", ".status.machines", 0),
    ("Done", "integer", ".status.done", 0),
    ("Failed", "integer", ".status.failed", 0),
    ("Reason", "string", ".status.reason", 0),
    ("Age", "date", ".metadata.creationTimestamp", 0),
    ("Message", "string", ".status.message", 1),
];
const MACHINE_COLUMNS: &[Column] = &[
    ("Version", "string", ".status.version", 0),
    ("Phase", "string", ".status.phase", 0),
    ("Upgrade", "string", ".spec.order.upgrade", 0),
    ("Message", "string", ".status.message", 1),
];

/// The definitions of both types, in the form of CustomResourceDefinitions without metadata.
#[must_use]
pub fn definitions() -> [Value; 2] {
    [
        definition::<Upgrade>(UPGRADE_COLUMNS, json!({"status": {}})),
        definition::<MachineUpgrade>(MACHINE_COLUMNS, json!({"status": {}})),
    ]
}

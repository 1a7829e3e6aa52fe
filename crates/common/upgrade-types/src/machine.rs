//! The MachineUpgrade: one machine's part of an upgrade. Its size does not depend on the number of machines.

use std::fmt;

use coracle_json::impl_resource;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::upgrade::{Action, SignedRelease};

/// Maximum length of a reported message, in characters. The API server rejects longer ones, so machines truncate them.
pub const MESSAGE_CHARS_MAX: usize = 2000;

/// The version of a server or agent, and its part of an Upgrade. The machine creates it, as server-NAME or node-NAME.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MachineUpgrade {
    /// The standard object metadata.
    #[schemars(skip)]
    pub metadata: ObjectMeta,
    /// What the upgrade controller requests.
    pub spec: MachineUpgradeSpec,
    /// What the machine reports.
    pub status: Report,
}

impl_resource!(MachineUpgrade, "upgrade.coracle.dev", "v1alpha1", "machineupgrades", ClusterResourceScope);

/// What the upgrade controller requests of a machine.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MachineUpgradeSpec {
    /// The latest order, unless it was withdrawn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<Order>,
}

/// A one-time instruction to upgrade or roll back.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct Order {
    /// The name of the Upgrade.
    pub upgrade: String,
    /// The UID of the Upgrade.
    pub id: String,
    /// The action of the Upgrade.
    pub action: Action,
    /// The version to install, or to roll back from.
    pub version: String,
    /// The release to install.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<SignedRelease>,
    /// What the new binary must achieve.
    pub criteria: TrialCriteria,
    /// How far the machine may proceed: Wait, Download, Restart or Trial.
    pub step: Step,
    /// When the step began.
    pub since: Timestamp,
    /// Whether this release has failed on the machine before, which makes it the last choice as a canary.
    pub has_failed_before: bool,
}

/// How far a machine may proceed with its order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Step {
    /// It is not the machine's turn yet.
    #[default]
    Wait,
    /// The machine may download and verify the release.
    Download,
    /// The machine may restart.
    Restart,
    /// The machine has used its permission to restart.
    Trial,
}

/// What a new binary must achieve, or it is rolled back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct TrialCriteria {
    /// How long the binary must run after it has become ready.
    pub min_ready_seconds: u64,
    /// Timeout for the whole trial, from the binary's start.
    pub timeout_seconds: u64,
}

/// A machine's running version and the progress of its order.
// Empty fields are serialized too, so that a merge patch replaces all of them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Report {
    /// The running version.
    #[schemars(length(max = 128))]
    pub version: String,
    /// The ID of the order that the phase is about.
    #[schemars(length(max = 128))]
    pub order: String,
    /// Idle, Downloading, WaitingForDisk, Downloaded, Trying, Done, Rejected or Failed.
    pub phase: MachinePhase,
    /// Why the order has failed or cannot proceed.
    #[schemars(length(max = MESSAGE_CHARS_MAX))]
    pub message: String,
    /// Corruption that the machine has found in its upgrade state since its last upgrade.
    #[schemars(length(max = MESSAGE_CHARS_MAX))]
    pub warning: String,
}

/// The progress of an order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MachinePhase {
    /// There is nothing to do.
    #[default]
    Idle,
    /// The release is being downloaded.
    Downloading,
    /// The disk is too full or read-only. The machine continues when that changes.
    WaitingForDisk,
    /// The machine waits for permission to restart.
    Downloaded,
    /// The new binary is about to start, or is running on trial.
    Trying,
    /// The order succeeded.
    Done,
    /// The order failed before the trial, so that the machine was not disrupted.
    Rejected,
    /// The trial failed, and the previous binary is running.
    Failed,
}

/// Identifies a server or a node. It is displayed as `server/NAME` or `node/NAME`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MachineId<'a> {
    /// The server of this name.
    Server(&'a str),
    /// The agent that runs this Node.
    Node(&'a str),
}

impl MachineId<'_> {
    /// The name of the machine's MachineUpgrade. Different server names can have the same one.
    #[must_use]
    pub fn object_name(self) -> String {
        match self {
            Self::Node(name) => format!("node-{name}"),
            Self::Server(name) => {
                let plain =
                    name.to_ascii_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
                format!("server-{}", plain.trim_end_matches('-'))
            }
        }
    }
}

impl fmt::Display for MachineId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(name) => write!(f, "server/{name}"),
            Self::Node(name) => write!(f, "node/{name}"),
        }
    }
}

impl MachineUpgrade {
    /// The machine that it describes. `None` if its name denotes none, or the machine has not reported yet.
    #[must_use]
    pub fn machine(&self) -> Option<MachineId<'_>> {
        if self.status.version.is_empty() {
            return None;
        }
        match self.metadata.name.as_deref()?.split_once('-')? {
            ("server", name) => Some(MachineId::Server(name)),
            ("node", name) => Some(MachineId::Node(name)),
            _ => None,
        }
    }

    /// The progress of its current order, if the machine has begun to execute that. A report does not count before the
    /// machine's turn, or any device could pass or fail as the canary.
    #[must_use]
    pub fn progress(&self) -> Option<MachinePhase> {
        let order = self.spec.order.as_ref()?;
        (self.status.order == order.id && order.step != Step::Wait).then_some(self.status.phase)
    }
}

impl Order {
    /// Whether it installs this version.
    #[must_use]
    pub fn installs(&self, version: &str) -> bool {
        self.action == Action::Install && self.version == version
    }
}

//! The Upgrade: a request to move servers and nodes to a release, or back from it.

use std::fmt::Display;

use coracle_api::field::FieldError;
use coracle_api::selector::LabelSelector;
use coracle_json::definitions::is_default;
use coracle_json::impl_resource;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::machine::TrialCriteria;
use crate::version::Version;
use crate::window::Window;

/// How many machines each list of a status names. The others are only counted.
pub const NOTES_MAX: usize = 20;

/// A rolling upgrade or rollback of servers and nodes. Deleting it stops it.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Upgrade {
    /// The standard object metadata.
    #[schemars(skip)]
    pub metadata: ObjectMeta,
    /// What to do. Only window, waveSize, maxFailures and waitSeconds can be changed.
    pub spec: UpgradeSpec,
    /// The progress and the outcome.
    pub status: UpgradeStatus,
}

impl_resource!(Upgrade, "upgrade.coracle.dev", "v1alpha1", "upgrades", ClusterResourceScope);

/// What an upgrade does, and at what pace.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct UpgradeSpec {
    /// Install (the default) or RollBack.
    pub action: Action,
    /// The version to install, or to roll back from.
    pub version: String,
    /// The release to install, which must be in the cluster's registry.
    #[serde(skip_serializing_if = "is_default")]
    pub release: Option<SignedRelease>,
    /// All (the default), Servers or Nodes. Machines that join after the upgrade has started are not included.
    pub machines: Machines,
    /// Limits the nodes to those with these names.
    #[serde(skip_serializing_if = "is_default")]
    pub node_names: Vec<String>,
    /// Limits the nodes to those that match this label selector, such as fleet=sensors.
    #[serde(skip_serializing_if = "is_default")]
    pub node_selector: String,
    /// Limits restarts to a maintenance window.
    #[serde(skip_serializing_if = "is_default")]
    pub window: Option<Window>,
    /// How many nodes are upgraded at a time, after a single canary. The default is 10.
    pub wave_size: u32,
    /// How many nodes may fail with the new version, after the canary, before the upgrade stops. The default is 1.
    pub max_failures: u32,
    /// How long the new version and the previously ready pods must stay ready. The default is 5.
    pub min_ready_seconds: u32,
    /// How long the new version has to pass minReadySeconds before it is rolled back. The default is 120.
    pub timeout_seconds: u32,
    /// How long a node's download can delay the other nodes. The default is 1800.
    pub wait_seconds: u32,
}

/// Which binary machines switch to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Action {
    /// That of the release.
    #[default]
    Install,
    /// Their previous one, if they run the version.
    RollBack,
}

/// Identifies a release. Each machine verifies the signature with its own keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SignedRelease {
    /// The digest of the release's SHA256SUMS, as sha256:HEX.
    #[schemars(regex(pattern = "^sha256:[0-9a-f]{64}$"))]
    pub checksums: String,
    /// The content of SHA256SUMS.sig.
    #[schemars(length(max = 4096))]
    pub signature: String,
}

/// The kinds of machines that an upgrade includes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Machines {
    /// Servers and nodes.
    #[default]
    All,
    /// Only servers.
    Servers,
    /// Only nodes.
    Nodes,
}

/// The progress of an upgrade.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct UpgradeStatus {
    /// Pending, Progressing, Waiting, Complete, Failed or Superseded.
    pub phase: Phase,
    /// Why it waits or has stopped, as a reason code.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: Option<Reason>,
    /// Why it waits or has stopped, for people.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// The generation of the spec that the status describes.
    pub observed_generation: i64,
    /// The number of machines that it includes. A later upgrade takes over those that it selects.
    pub machines: usize,
    /// The number of machines that have succeeded.
    pub done: usize,
    /// The number of machines that have failed, or have rejected the release.
    pub failed: usize,
    /// The number of nodes that continue later, because they are offline, slow or out of disk space.
    pub deferred: usize,
    /// The number of devices that are not included because of the version skew policy.
    pub skipped: usize,
    /// Up to 20 of the failed machines.
    #[serde(skip_serializing_if = "is_default")]
    pub failed_machines: Vec<MachineNote>,
    /// Up to 20 of the deferred nodes.
    #[serde(skip_serializing_if = "is_default")]
    pub deferred_machines: Vec<MachineNote>,
    /// Up to 20 of the skipped devices.
    #[serde(skip_serializing_if = "is_default")]
    pub skipped_machines: Vec<MachineNote>,
}

/// The stage that an upgrade has reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Phase {
    /// Its machines are being selected.
    #[default]
    Pending,
    /// Machines are downloading or restarting.
    Progressing,
    /// No machine can proceed now. It continues automatically.
    Waiting,
    /// All of its machines have succeeded.
    Complete,
    /// It has stopped, or has finished with failed machines.
    Failed,
    /// A later upgrade or rollback has replaced it.
    Superseded,
}

/// Why an upgrade waits or has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Reason {
    /// The maintenance window is closed.
    OutsideWindow,
    /// The remaining nodes are deferred.
    NodesDeferred,
    /// Nodes would be newer than a server.
    ServersBehind,
    /// The spec cannot be applied to this cluster.
    InvalidSpec,
    /// The upgrade would violate the version skew policy.
    VersionSkew,
    /// A server has failed.
    ServerFailed,
    /// The canary has failed, or more than maxFailures nodes have.
    TooManyFailures,
    /// The other machines have succeeded.
    NodesFailed,
    /// A later upgrade or rollback has replaced it.
    Replaced,
}

/// What has happened to a machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MachineNote {
    /// The machine, as server/NAME or node/NAME.
    pub machine: String,
    /// The cause, for people.
    pub message: String,
}

impl Default for UpgradeSpec {
    fn default() -> Self {
        Self {
            action: Action::Install,
            version: String::new(),
            release: None,
            machines: Machines::All,
            node_names: Vec::new(),
            node_selector: String::new(),
            window: None,
            wave_size: 10,
            max_failures: 1,
            min_ready_seconds: 5,
            timeout_seconds: 120,
            wait_seconds: 1800,
        }
    }
}

impl UpgradeSpec {
    /// What the new binary must achieve on each machine.
    #[must_use]
    pub fn criteria(&self) -> TrialCriteria {
        TrialCriteria {
            min_ready_seconds: self.min_ready_seconds.into(),
            timeout_seconds: self.timeout_seconds.into(),
        }
    }

    /// Returns the errors that the schema does not cover. `old` is the spec before an update.
    #[must_use]
    pub fn validate(&self, old: Option<&Self>) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let mut reject = |field: &str, detail: &dyn Display| {
            errors.push(FieldError::invalid_without_value(field, detail.to_string()));
        };

        if let Err(error) = self.version.parse::<Version>() {
            reject("spec.version", &error);
        }
        if let Err(error) = LabelSelector::parse(&self.node_selector) {
            reject("spec.nodeSelector", &error);
        }
        if let Some(Err(error)) = self.window.as_ref().map(|window| window.opening(Timestamp::UNIX_EPOCH)) {
            reject("spec.window", &error);
        }
        match (self.action, &self.release) {
            (Action::RollBack, None) => {}
            (Action::RollBack, Some(_)) => reject("spec.release", &"must not be set for a rollback"),
            (Action::Install, Some(release))
                if !release.checksums.is_empty() && !release.signature.is_empty() => {}
            (Action::Install, _) => reject("spec.release", &"must have checksums and a signature"),
        }
        if self.machines == Machines::Servers
            && !(self.node_names.is_empty() && self.node_selector.is_empty())
        {
            reject("spec.machines", &"must include nodes if nodeNames or nodeSelector is set");
        }
        if self.wave_size == 0 {
            reject("spec.waveSize", &"must be at least 1");
        }
        if self.timeout_seconds <= self.min_ready_seconds {
            reject("spec.timeoutSeconds", &"must be greater than minReadySeconds");
        }
        if old.is_some_and(|old| old.immutable_fields() != self.immutable_fields()) {
            reject("spec", &"only window, waveSize, maxFailures and waitSeconds can be changed");
        }
        errors
    }

    fn immutable_fields(&self) -> Self {
        Self { window: None, wave_size: 0, max_failures: 0, wait_seconds: 0, ..self.clone() }
    }
}

impl Phase {
    /// Whether the controller is done with the upgrade.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Complete | Self::Failed | Self::Superseded)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rejects_invalid_specs_and_changes() {
        let valid = json!({"action": "RollBack", "version": "0.2.0"});
        let old = UpgradeSpec::deserialize(&valid).unwrap();
        for (field, value, expected) in [
            ("waveSize", json!(3), ""),
            ("window", json!({"start": "22:00", "end": "02:00"}), ""),
            ("window", json!({"start": "22:00"}), "expected HH:MM"),
            ("window", json!({"start": "22:00", "end": "02:00", "timeZone": "Mars"}), "invalid time zone"),
            ("waveSize", json!(0), "at least 1"),
            ("version", json!("new"), "invalid version"),
            ("version", json!("0.3.0"), "can be changed"),
            ("action", json!("Install"), "must have checksums"),
            ("timeoutSeconds", json!(5), "greater than minReadySeconds"),
        ] {
            let mut spec = valid.clone();
            spec[field] = value;
            let errors = UpgradeSpec::deserialize(&spec).unwrap().validate(Some(&old));
            let first = errors.first().map(FieldError::message_without_path).unwrap_or_default();
            assert!(first.contains(expected) && first.is_empty() == expected.is_empty(), "{spec}: {first}");
        }
    }
}

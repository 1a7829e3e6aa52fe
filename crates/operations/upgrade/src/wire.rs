//! Upgrade orders and status reports: JSON annotations on a Node, or on a ConfigMap for a server. Different
//! versions exchange them, so fields may only be added.

use coracle_objects::object::annotation;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

/// The annotation that `coracle upgrade` writes.
pub(crate) const ORDER: &str = "upgrade.coracle.dev/order";
/// The annotation that a server or agent writes.
pub(crate) const REPORT: &str = "upgrade.coracle.dev/report";
/// The namespace, name prefix and label of the servers' ConfigMaps.
pub(crate) const SERVERS_NAMESPACE: &str = "kube-system";
pub(crate) const SERVER_PREFIX: &str = "coracle-server-";
pub(crate) const SERVER_LABEL: &str = "upgrade.coracle.dev/server";

/// The namespace and name of the ConfigMap that holds the upgrade status of the server `name`.
#[must_use]
pub fn server_config_map(name: &str) -> (&'static str, String) {
    let plain = name.to_ascii_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    (SERVERS_NAMESPACE, format!("{SERVER_PREFIX}{}", plain.trim_end_matches('-')))
}

/// The parsed annotations of a machine's object; malformed ones are `None`.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Annotations {
    pub(crate) order: Option<Order>,
    pub(crate) report: Option<Report>,
}

impl Annotations {
    pub(crate) fn parse(meta: &ObjectMeta) -> Self {
        Self {
            order: annotation(meta, ORDER).and_then(|text| serde_json::from_str(text).ok()),
            report: annotation(meta, REPORT).and_then(|text| serde_json::from_str(text).ok()),
        }
    }
}

/// A one-time instruction to a machine to upgrade or roll back.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Order {
    /// A unique ID.
    pub(crate) id: String,
    pub(crate) action: Action,
    pub(crate) terms: TrialCriteria,
}

impl Order {
    pub(crate) fn installs(&self, version: &str) -> bool {
        matches!(&self.action, Action::Install { version: ordered, .. } if ordered == version)
    }

    /// Whether this order rolls back the release that `other` installs.
    pub(crate) fn withdraws(&self, other: &Self) -> bool {
        matches!(&self.action, Action::RollBack { from } if other.installs(from))
    }
}

/// Which binary to switch to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Action {
    /// Install a release from the cluster's registry, given the digest and signature of its `SHA256SUMS`.
    Install {
        checksums: coracle_images::Digest,
        signature: String,
        /// Lets a rollback find this order. Machines use the signed version instead.
        version: String,
    },
    /// Return to the previous binary if version `from` is running.
    RollBack { from: String },
}

/// What a new binary must achieve, or it is rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialCriteria {
    /// How long the binary must run after it has become ready.
    pub min_ready_seconds: u64,
    /// Timeout for the whole trial, from the binary's start.
    pub timeout_seconds: u64,
}

/// A machine's running version and the status of its order.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The running version.
    pub version: String,
    /// The id of the order that `phase` is about; empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) order: String,
    /// The progress of the order.
    pub phase: Phase,
    /// The error message, if the order failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Whether the order failed before the trial, so that the machine was not disrupted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_rejected: bool,
}

/// The progress of an order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// There is no order.
    #[default]
    Idle,
    /// The release is being downloaded.
    Fetching,
    /// The new binary is about to start, or is running on trial.
    Trying,
    /// The order succeeded.
    Done,
    /// The order failed, and the previous binary is running.
    Failed,
}

/// Generates a unique order ID.
pub(crate) fn new_order_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_apply_to_one_version() {
        let terms = TrialCriteria { min_ready_seconds: 0, timeout_seconds: 0 };
        let order = |action| Order { id: String::new(), action, terms };
        let checksums = coracle_images::Digest::of(b"");
        let install = order(Action::Install { checksums, signature: String::new(), version: "1".into() });
        for (version, expected) in [("1", true), ("2", false)] {
            assert_eq!(install.installs(version), expected);
            assert_eq!(order(Action::RollBack { from: version.into() }).withdraws(&install), expected);
        }
    }

    /// The current formats, each with an extra field from a later version.
    #[test]
    fn ignores_fields_of_later_versions() {
        let digest = coracle_images::Digest::of(b"");
        let terms = r#""terms":{"minReadySeconds":5,"timeoutSeconds":120},"later":1"#;
        let install = format!(
            r#"{{"id":"a","action":{{"install":{{"checksums":"{digest}","signature":"s","version":"1"}}}},{terms}}}"#
        );
        let order: Order = serde_json::from_str(&install).unwrap();
        assert_eq!(
            order.action,
            Action::Install { checksums: digest, signature: "s".into(), version: "1".into() }
        );
        let back = format!(r#"{{"id":"a","action":{{"rollBack":{{"from":"0.2.0"}}}},{terms}}}"#);
        assert_eq!(serde_json::from_str::<Order>(&back).unwrap().terms.timeout_seconds, 120);
        let report: Report = serde_json::from_str(r#"{"version":"0.1.0","phase":"Idle","later":1}"#).unwrap();
        assert_eq!(report.phase, Phase::Idle);
    }
}

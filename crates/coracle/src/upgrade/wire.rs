//! Orders and reports: JSON in annotations of a Node, or of a ConfigMap for a master. Programs of different versions
//! exchange them, so fields are only ever added.

use serde::{Deserialize, Serialize};

/// The annotation that `coracle upgrade` writes.
pub(crate) const ORDER: &str = "upgrade.coracle.dev/order";
/// The annotation that a master or agent writes.
pub(crate) const REPORT: &str = "upgrade.coracle.dev/report";
/// Where masters' ConfigMaps are, how their names begin, and their label.
pub(crate) const MASTERS_NAMESPACE: &str = "kube-system";
pub(crate) const MASTER_PREFIX: &str = "coracle-master-";
pub(crate) const MASTER_LABEL: &str = "upgrade.coracle.dev/master";

/// What one machine is to do, once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Order {
    /// Tells it from other orders.
    pub(crate) id: String,
    pub(crate) action: Action,
    pub(crate) terms: TrialCriteria,
}

/// Which program is wanted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Action {
    /// That of a release in the cluster's registry: the digest of its `SHA256SUMS`, and the signature of that.
    Install { checksums: coracle_images::Digest, signature: String },
    /// The one before, if this version runs.
    RollBack { from: String },
}

/// What a new program must achieve, or it is rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TrialCriteria {
    /// How long the program must run after it has become ready.
    pub(crate) min_ready_seconds: u64,
    /// How long it has for all of it, from its start.
    pub(crate) timeout_seconds: u64,
}

/// What runs on a machine, and what came of its order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) version: String,
    /// The id of the order that `phase` is about; empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) order: String,
    pub(crate) phase: Phase,
    /// Why it has failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) message: String,
}

/// How far an order is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Idle,
    Fetching,
    Trying,
    Done,
    Failed,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These texts are what version 0.1 writes, each with a field of a later one.
    #[test]
    fn the_forms_of_the_first_release_are_read() {
        let digest = coracle_images::Digest::of(b"");
        let terms = r#""terms":{"minReadySeconds":5,"timeoutSeconds":120},"later":1"#;
        let install = format!(
            r#"{{"id":"a","action":{{"install":{{"checksums":"{digest}","signature":"s"}}}},{terms}}}"#
        );
        let order: Order = serde_json::from_str(&install).unwrap();
        assert_eq!(order.action, Action::Install { checksums: digest, signature: "s".into() });
        let back = format!(r#"{{"id":"a","action":{{"rollBack":{{"from":"0.2.0"}}}},{terms}}}"#);
        assert_eq!(serde_json::from_str::<Order>(&back).unwrap().terms.timeout_seconds, 120);
        let report: Report = serde_json::from_str(r#"{"version":"0.1.0","phase":"Idle","later":1}"#).unwrap();
        assert_eq!(report.phase, Phase::Idle);
    }
}

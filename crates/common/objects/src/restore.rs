//! The restores of a cluster, and which pods a device keeps after one (decision 79).
//!
//! A restore loses whatever happened since its backup. A device can tell that from a deletion only by these records.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Serialize};

use crate::object;

/// The path at which nodes get the list of [`Restore`]s.
pub const PATH: &str = "/coracle/v1/restores";
/// Node annotation: a time in RFC 3339 format. The device gives up the pods that earlier restores have lost.
pub const ACCEPTED: &str = "coracle.dev/accept-restore";
/// Annotation of a CertificateSigningRequest that a server has created for a node that a restore has lost. It is never
/// approved automatically, and makes the node a device.
pub const READMISSION: &str = "coracle.dev/readmission";

/// How much older than a backup's time its contents can be.
const BACKUP_TIME_MARGIN: SignedDuration = SignedDuration::from_secs(60);

/// One restore. Both times are by a server's clock.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restore {
    /// When the backup was created; the Unix epoch if that is unknown.
    pub backup_time: Time,
    /// When a server first started from the backup.
    pub restore_time: Time,
}

impl Restore {
    /// Whether the restore can have lost something that was created at `time`.
    #[must_use]
    pub fn may_have_lost(&self, time: Timestamp) -> bool {
        time.duration_since(self.backup_time.0) >= -BACKUP_TIME_MARGIN && time <= self.restore_time.0
    }

    /// Whether an administrator has [accepted](ACCEPTED) the restore for a node.
    #[must_use]
    pub fn is_accepted_for(&self, node: &Node) -> bool {
        let accepted_at = object::annotation(&node.metadata, ACCEPTED).and_then(|text| text.parse().ok());
        accepted_at.is_some_and(|at: Timestamp| at >= self.restore_time.0)
    }

    /// Whether the restore can have lost a pod.
    #[must_use]
    pub fn may_have_lost_pod(&self, pod: &Pod) -> bool {
        pod.metadata.creation_timestamp.as_ref().is_some_and(|created| self.may_have_lost(created.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    #[test]
    fn covers_the_time_between_backup_and_restore() {
        let restore = Restore { backup_time: Time(at(1000)), restore_time: Time(at(2000)) };
        for (seconds, expected) in [(900, false), (990, true), (2000, true), (2001, false)] {
            assert_eq!(restore.may_have_lost(at(seconds)), expected, "{seconds}");
        }

        // The backup can contain the acceptance of an earlier restore.
        for (value, expected) in
            [(at(1999).to_string(), false), (at(2000).to_string(), true), ("x".into(), false)]
        {
            let mut node = Node::default();
            node.metadata.annotations = Some([(ACCEPTED.to_owned(), value)].into());
            assert_eq!(restore.is_accepted_for(&node), expected);
        }
    }
}

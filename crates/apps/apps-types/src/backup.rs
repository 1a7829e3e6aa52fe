//! A backup of an application's volume, as the REST API and the backup service describe it.

use coracle_api::status::Status;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A backup of a volume: the kubelet's `.tar.gz` archive, which may be encrypted with age.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// Identifies the backup among those of its claim, and is suitable as a file name.
    pub name: String,
    /// When the backup began.
    pub created_at: Timestamp,
    /// The stored size.
    pub bytes: u64,
    /// Whether reading it requires an age identity, which servers do not have.
    pub encrypted: bool,
}

impl Backup {
    /// Checks that the newest listed backup is not older than the last one that its claim records, to the second.
    ///
    /// # Errors
    /// 409 if a newer backup is unavailable.
    pub fn check_latest(&self, last_backup: Option<Timestamp>) -> Result<(), Status> {
        match last_backup.filter(|last| last.as_second() > self.created_at.as_second()) {
            Some(last) => Err(Status::failure(
                409,
                "Conflict",
                format!(
                    "the latest backup, from {last}, is unavailable, and its server may be down: \
                     specify the older backup {} to restore it instead",
                    self.name
                ),
            )),
            None => Ok(()),
        }
    }
}

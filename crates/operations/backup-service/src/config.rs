//! The settings of a server's backups.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use coracle_backup::Destination;
use coracle_metrics::Registry;

/// What the backup services need to know about their server.
#[derive(Clone)]
pub struct Config {
    /// The server's name, which is part of the names of its backups.
    pub server_name: String,
    /// The server's data directory.
    pub data_dir: PathBuf,
    /// `None` stores the backups that users request in the data directory.
    pub schedule: Option<BackupSchedule>,
    /// Whether Secrets are encrypted with `pki/encryption.yaml`.
    pub uses_generated_keys: bool,
    /// Whether to delete the backups of deleted claims, which must not happen in safe mode.
    pub expires_volume_backups: bool,
    /// Where metrics are registered.
    pub metrics: Registry,
}

/// When and where a server stores backups.
#[derive(Debug, Clone)]
pub struct BackupSchedule {
    /// The time between scheduled backups; zero disables them.
    pub interval: Duration,
    /// The number of this server's scheduled backups to retain.
    pub retention: NonZeroUsize,
    /// The directory or bucket.
    pub destination: Destination,
}

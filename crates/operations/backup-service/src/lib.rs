//! Backups of a server: on request (`api`), on a schedule (`scheduler`), and from a stopped server's data directory.
//! `volumes` backs up the volumes of claims. The archive format and storage are in `coracle-backup`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod config;
mod scheduler;
mod source;
mod status;
mod volumes;

pub use api::{BackupApi, PATH, QUORUM_HEADER, SIZE_HEADER};
pub use config::{BackupSchedule, Config};
pub use scheduler::BackupScheduler;
pub use source::BackupSource;
pub use status::{BackupLog, BackupStatus};
pub use volumes::{VolumeBackupApi, VolumeBackupService, VolumeScheduler};

use coracle_metrics::{Definition, MetricSet as _};

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] =
    &[status::BackupMetrics::DEFINITIONS, volumes::VolumeBackupMetrics::DEFINITIONS];

//! Backups of volumes. Every server backs up independently, as it does for the cluster.
//!
//! - `service` copies a volume from its node to this server's destination.
//! - `claims` finds a claim's volume, and records the time of its last backup.
//! - `scheduler` backs up the claims that opt in, and expires the backups of deleted ones.
//! - `api` gives the applications API access to the backups of all servers.

mod api;
mod claims;
mod scheduler;
mod service;

pub use api::VolumeBackupApi;
pub(crate) use scheduler::VolumeBackupMetrics;
pub use scheduler::VolumeScheduler;
pub use service::VolumeBackupService;

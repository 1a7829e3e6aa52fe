//! Backups of volumes. Every server has its own schedule and copies, but only one reads a volume from its node.
//!
//! - `service` copies a volume from its node or another server to this server's destination.
//! - `peers` finds the backups that other servers have or are creating.
//! - `claims` finds a claim's volume, and records the time of its last backup.
//! - `scheduler` backs up the claims that opt in, and expires the backups of deleted ones.
//! - `api` gives the applications API access to the backups of all servers.

mod api;
mod claims;
mod peers;
mod scheduler;
mod service;

pub use api::VolumeBackupApi;
pub(crate) use scheduler::VolumeBackupMetrics;
pub use scheduler::VolumeScheduler;
pub use service::VolumeBackupService;

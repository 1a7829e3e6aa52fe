//! Backups of a server: on request (`api`), on a schedule (`scheduler`), and from a stopped server's data directory.
//! `volumes` backs up the volumes of claims. The archive format and storage are in `coracle-backup`.

mod api;
mod scheduler;
mod source;
mod status;
mod volumes;

pub use api::{PATH, QUORUM_HEADER, SIZE_HEADER};
pub use source::{server_name, stopped_server_contents};

pub(crate) use api::BackupApi;
pub(crate) use scheduler::BackupScheduler;
pub(crate) use source::{BackupSource, prepare_data_dir};
pub(crate) use status::{BackupLog, BackupMetrics};
pub(crate) use volumes::{VolumeBackupApi, VolumeBackupMetrics, VolumeBackupService, VolumeScheduler};

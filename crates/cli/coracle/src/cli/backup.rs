//! `coracle backup`, and the scheduled backup flags of `coracle server` and `coracle up`.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::DataDirArg;
use super::nodes::parse_duration;

/// `coracle backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// The subcommand.
    #[command(subcommand)]
    pub command: BackupCommand,
}

/// Subcommands of `coracle backup`.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Back up the running or stopped server in the data directory, and print the archive's location.
    Create {
        /// Write the archive to this file.
        #[arg(short, long, value_name = "FILE", conflicts_with = "destination")]
        output: Option<PathBuf>,
        /// Replace the output file if it exists.
        #[arg(long, requires = "output")]
        overwrite: bool,
        /// Directory or `s3://BUCKET/PATH` for the archive [default: `backups` in the data directory].
        #[arg(long, value_name = "LOCATION")]
        destination: Option<String>,
        /// Encrypt the archive to this age public key; repeatable, and required for S3.
        #[arg(short, long, value_name = "KEY")]
        recipient: Vec<String>,
    },
    /// List the archives in a directory or S3 bucket, oldest first.
    List {
        /// Directory or `s3://BUCKET/PATH` to list [default: `backups` in the data directory].
        #[arg(long, value_name = "LOCATION")]
        destination: Option<String>,
        /// List the backups of volumes instead of the cluster.
        #[arg(long)]
        volumes: bool,
    },
    /// Check that an archive is complete and intact, and describe its contents.
    Verify(ReadArchiveArgs),
    /// Restore an archive into the data directory, as a single-server cluster.
    ///
    /// Stop all servers first. Nothing changes unless the whole archive is intact.
    Restore(RestoreArgs),
    /// Back up a local-path volume to a file, or restore it.
    #[command(subcommand)]
    Volume(super::VolumeCommand),
}

/// Selects an archive to read.
#[derive(Debug, Args)]
pub struct ReadArchiveArgs {
    /// Path or `s3://` URL of a backup archive, or of a snapshot from `etcdctl snapshot save`.
    pub archive: String,
    /// File with the age private key that decrypts the archive.
    #[arg(short, long, value_name = "FILE")]
    pub identity: Option<PathBuf>,
}

/// `coracle backup restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The archive.
    #[command(flatten)]
    pub archive: ReadArchiveArgs,
    /// Move existing server data to `before-restore` in the data directory, instead of failing.
    #[arg(long)]
    pub force: bool,
}

/// Flags for scheduled backups.
#[derive(Debug, Args)]
pub struct BackupScheduleArgs {
    /// Time between scheduled backups; `0s` disables them.
    #[arg(long, default_value = "12h", value_name = "DURATION", value_parser = parse_interval)]
    #[arg(help_heading = "Backups")]
    pub backup_interval: Duration,
    /// Number of scheduled backups that this server retains of the cluster, and of each volume.
    #[arg(long, default_value = "5", value_name = "N", help_heading = "Backups")]
    pub backup_retention: NonZeroUsize,
    /// Directory or `s3://BUCKET/PATH` for scheduled backups [default: `backups` in the data directory].
    ///
    /// For S3, set `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, and `AWS_REGION` or `AWS_ENDPOINT_URL`.
    #[arg(long, value_name = "LOCATION", help_heading = "Backups")]
    pub backup_destination: Option<String>,
    /// Encrypt scheduled backups to this age public key; repeatable, and required for S3.
    #[arg(long, value_name = "KEY", help_heading = "Backups")]
    pub backup_recipient: Vec<String>,
}

/// Archive names have a resolution of one second.
fn parse_interval(text: &str) -> Result<Duration, String> {
    match if text == "0" { Duration::ZERO } else { parse_duration(text)? } {
        interval if interval.is_zero() || interval.as_secs() >= 1 => Ok(interval),
        _ => Err("expected at least 1s, or 0s to disable scheduled backups".to_owned()),
    }
}

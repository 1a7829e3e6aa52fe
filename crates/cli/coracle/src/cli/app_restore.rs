//! `coracle app restore`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::nodes::parse_duration;

/// The flags of `coracle app restore`.
#[derive(Debug, Args)]
pub struct AppRestoreArgs {
    /// Node to restore the volume on [default: its current node if available, or else another ready node].
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Name of the backup to restore [default: the latest].
    #[arg(long, value_name = "NAME")]
    pub backup: Option<String>,
    /// Restore a local .tar.gz archive, such as one from `coracle backup volume create`.
    #[arg(long, value_name = "FILE", conflicts_with = "backup")]
    pub file: Option<PathBuf>,
    /// File with the age private key that decrypts the backup. The key is not sent to the cluster.
    #[arg(long, short, value_name = "FILE")]
    pub identity: Option<PathBuf>,
    /// How long to wait for the application to serve after its data is restored.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Duration,
}

//! `coracle admin store` and `coracle server store`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{DataDirArg, EtcdListen, KubeconfigFlag, MetricsArgs};

/// `coracle admin store`.
#[derive(Debug, Args)]
pub struct StoreArgs {
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// The subcommand.
    #[command(subcommand)]
    pub command: StoreCommand,
}

/// Flags for the standalone datastore.
#[derive(Debug, Args)]
pub struct StoreRun {
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// Address to serve the etcd v3 API on.
    ///
    /// Non-loopback and `https://` addresses require TLS client certificates.
    #[arg(long, default_value = "127.0.0.1:2379", value_name = "ADDRESS")]
    pub etcd_listen: EtcdListen,
    /// Reject writes once the datastore exceeds this size; 0 means unlimited.
    #[arg(long, default_value_t = 0, value_name = "BYTES")]
    pub quota_backend_bytes: u64,
    /// How to interpret `--auto-compaction-retention`.
    #[arg(long, value_enum, default_value = "periodic", value_name = "MODE")]
    pub auto_compaction_mode: AutoCompactionMode,
    /// History to retain during automatic compaction [default: no compaction].
    ///
    /// A number of revisions, or a duration such as `5m`. A duration without a unit is in hours.
    #[arg(long, value_name = "RETENTION")]
    pub auto_compaction_retention: Option<String>,
    /// The metrics endpoint.
    #[command(flatten)]
    pub metrics: MetricsArgs,
}

/// The unit of `--auto-compaction-retention`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum AutoCompactionMode {
    /// Retain history for a duration.
    Periodic,
    /// Retain a number of revisions.
    Revision,
}

/// Subcommands of `coracle admin store`.
#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// List or remove datastore members; requires a running server.
    Member {
        /// The target cluster.
        #[command(flatten)]
        kubeconfig: KubeconfigFlag,
        /// The subcommand.
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Generate a client certificate for the etcd API.
    Credential {
        /// Output directory for `ca.crt`, `client.crt` and `client.key`.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Replace the files if they exist.
        #[arg(long)]
        overwrite: bool,
    },
}

/// Subcommands of `coracle admin store member`.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the servers that are datastore members, with their health and replication lag.
    List,
    /// Permanently remove a server from the cluster.
    Remove {
        /// Member ID from `coracle admin store member list`.
        id: String,
    },
}

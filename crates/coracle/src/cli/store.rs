//! `coracle store`: the standalone store, its snapshots and its members.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{DataDirArg, EtcdListen};

/// `coracle store`.
#[derive(Debug, Args)]
pub struct StoreArgs {
    /// Where state lives.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// How it runs alone.
    #[command(flatten)]
    pub run: StoreRun,
    /// What else to do.
    #[command(subcommand)]
    pub command: Option<StoreCommand>,
}

/// How the store runs alone.
#[derive(Debug, Args)]
pub struct StoreRun {
    /// Where the etcd v3 API is served: plain on loopback, with client certificates elsewhere
    /// and for https://.
    #[arg(long, default_value = "127.0.0.1:2379", value_name = "ADDRESS")]
    pub etcd_listen: EtcdListen,
    /// Most bytes of disk before writes are refused; 0 is without bound.
    #[arg(long, default_value_t = 0, value_name = "BYTES")]
    pub quota_backend_bytes: u64,
    /// What automatic compaction keeps.
    #[arg(long, value_enum, default_value = "periodic")]
    pub auto_compaction_mode: AutoCompactionMode,
    /// How much it keeps: revisions, or a time such as 5m (hours without a unit). Without,
    /// nothing is compacted automatically.
    #[arg(long, value_name = "RETENTION")]
    pub auto_compaction_retention: Option<String>,
}

/// What automatic compaction keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum AutoCompactionMode {
    /// The revisions of a time.
    Periodic,
    /// A number of revisions.
    Revision,
}

/// What can be done with a store besides running it.
#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Save, inspect and restore snapshots.
    Snapshot {
        /// What to do.
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// List and remove servers, through one that runs.
    Member {
        /// What to do.
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Make a client certificate for the etcd API.
    Credential {
        /// Directory for ca.crt, client.crt and client.key.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
}

/// What can be done with snapshots.
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save a snapshot of a store that does not run.
    Save {
        /// The new file.
        file: PathBuf,
    },
    /// Check a snapshot and say what it holds.
    Status {
        /// The file.
        file: PathBuf,
    },
    /// Make the store of a new cluster of one server from a snapshot.
    Restore {
        /// The file.
        file: PathBuf,
        /// Added to the revision, so that none is given twice that was given after the
        /// snapshot was taken.
        #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..), value_name = "N")]
        bump_revision: i64,
    },
}

/// What can be done with members.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the servers.
    Ls,
    /// Remove a server that is gone for good.
    Rm {
        /// Its id, as listed.
        id: String,
    },
}

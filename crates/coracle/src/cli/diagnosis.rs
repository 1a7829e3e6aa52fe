//! `coracle doctor` and `coracle debug`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{DataDirArg, KubeconfigFlag};

/// `coracle doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// The cluster that is looked at, if one runs.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Address that a cluster would listen on.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub bind_address: IpAddr,
    /// Port that its API server would have.
    #[arg(long, default_value_t = 6443)]
    pub port: u16,
}

/// `coracle debug`.
#[derive(Debug, Subcommand)]
pub enum DebugCommand {
    /// Write a cluster's objects, events, logs and metrics into a folder. Secrets are left out.
    Dump {
        /// Which cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The folder; it must be new or empty.
        #[arg(short, long, value_name = "DIR", default_value = "coracle-dump")]
        output: PathBuf,
    },
}

/// Names a running cluster.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// The cluster; default: that of the data directory.
    #[command(flatten)]
    pub kubeconfig: KubeconfigFlag,
    /// Where the cluster's state lives.
    #[command(flatten)]
    pub dir: DataDirArg,
}

impl ClusterArgs {
    /// Returns the kubeconfig path. The file need not exist.
    #[must_use]
    pub fn kubeconfig_path(&self) -> PathBuf {
        self.kubeconfig.path(&self.dir.data_dir)
    }
}

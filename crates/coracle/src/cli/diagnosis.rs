//! `coracle doctor` and `coracle debug`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use clap::{ArgMatches, Args, Subcommand};

use super::{DataDirArg, KubeconfigFlag};

/// `coracle doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// The target cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// IP address on which to check for available ports.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), value_name = "ADDRESS")]
    pub bind_address: IpAddr,
    /// API server port to check.
    #[arg(long, default_value_t = 6443)]
    pub port: u16,
}

/// `coracle debug`.
#[derive(Debug, Subcommand)]
pub enum DebugCommand {
    /// Write a cluster's objects (except Secrets), events, logs and metrics to a directory.
    Dump {
        /// The target cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output directory, which must be new or empty.
        #[arg(short, long, value_name = "DIR", default_value = "coracle-dump")]
        output: PathBuf,
    },
}

/// Selects a running cluster.
#[derive(Debug, Clone, Args)]
pub struct ClusterArgs {
    /// The kubeconfig; defaults to the one in the data directory.
    #[command(flatten)]
    pub kubeconfig: KubeconfigFlag,
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
}

impl ClusterArgs {
    /// Unless the user set the data directory, selects the one that contains the kubeconfig, if any. This is
    /// how commands find the temporary directory of an ephemeral cluster.
    pub(crate) fn infer_data_dir(&mut self, matches: &ArgMatches) {
        if !super::is_explicit(matches, "data_dir")
            && let Some(dir) = self.kubeconfig_data_dir()
        {
            self.dir.data_dir = dir;
        }
    }

    /// Returns the canonical path of the data directory that contains the kubeconfig, if any.
    pub(crate) fn kubeconfig_data_dir(&self) -> Option<PathBuf> {
        let kubeconfig = self.kubeconfig_path().canonicalize().ok()?;
        kubeconfig.parent().filter(|dir| dir.join("LOCK").is_file()).map(PathBuf::from)
    }

    /// Returns the kubeconfig path. The file need not exist.
    #[must_use]
    pub fn kubeconfig_path(&self) -> PathBuf {
        self.kubeconfig.path(&self.dir.data_dir)
    }
}

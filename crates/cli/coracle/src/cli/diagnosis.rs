//! `coracle doctor` and `coracle debug`.

use std::net::{IpAddr, Ipv4Addr};

use clap::Args;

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
#[derive(Debug, clap::Subcommand)]
#[cfg(feature = "server")]
pub enum DebugCommand {
    /// Write a cluster's objects (except Secrets), events, logs and metrics to a directory.
    Dump {
        /// The target cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output directory, which must be new or empty.
        #[arg(short, long, value_name = "DIR", default_value = "coracle-dump")]
        output: std::path::PathBuf,
    },
    /// Record a CPU profile of a running container.
    ///
    /// Samples the container's call stacks without restarting it. Requires the same permission as `kubectl exec`.
    Profile(super::ProfileArgs),
}

/// Selects a running cluster.
#[derive(Debug, Clone, Args)]
pub struct ClusterArgs {
    /// The kubeconfig and its context.
    #[command(flatten)]
    pub kubeconfig: KubeconfigFlag,
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
}

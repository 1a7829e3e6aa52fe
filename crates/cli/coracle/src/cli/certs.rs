//! `coracle certs`.

use clap::{Args, Subcommand};

use super::DataDirArg;

/// `coracle certs`.
#[derive(Debug, Args)]
pub struct CertsArgs {
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// The subcommand; defaults to `ls`.
    #[command(subcommand)]
    pub command: Option<CertsCommand>,
}

/// Subcommands of `coracle certs`.
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// List certificates and their expiry dates (default).
    Ls,
    /// Rotate the node certificates in the data directory.
    ///
    /// Restart the agent to use the new certificates. Servers renew their certificates automatically.
    Rotate,
    /// Replace the cluster's certificate authorities (CAs), with an overlap period.
    #[cfg(feature = "server")]
    RotateCa {
        /// The target cluster.
        #[command(flatten)]
        kubeconfig: super::KubeconfigFlag,
        /// The subcommand.
        #[command(subcommand)]
        command: RotateCaCommand,
    },
}

/// Subcommands of `coracle certs rotate-ca`.
#[derive(Debug, Clone, Copy, Subcommand)]
#[cfg(feature = "server")]
pub enum RotateCaCommand {
    /// Generate new CAs, which servers start using when they restart.
    Start {
        /// With an external etcd, do not wait for servers that have missed the previous rotation.
        #[arg(long)]
        force: bool,
    },
    /// Show the servers and nodes that have yet to switch.
    Status,
    /// Retire the old CAs, which servers stop trusting when they restart.
    Finish {
        /// Do not wait for offline nodes; they renew their certificates when they return.
        #[arg(long)]
        force: bool,
    },
}

//! `coracle admin pki`.

use clap::{Args, Subcommand};

use super::DataDirArg;

/// `coracle admin pki`.
#[derive(Debug, Args)]
pub struct PkiArgs {
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// The subcommand; defaults to `list`.
    #[command(subcommand)]
    pub command: Option<PkiCommand>,
}

/// Subcommands of `coracle admin pki`.
#[derive(Debug, Subcommand)]
pub enum PkiCommand {
    /// List certificates and their expiry dates (default).
    List,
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

/// Subcommands of `coracle admin pki rotate-ca`.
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

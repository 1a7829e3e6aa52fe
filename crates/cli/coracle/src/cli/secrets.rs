//! `coracle secrets`.

use clap::{Args, Subcommand};

use super::ClusterArgs;

/// `coracle secrets`.
#[derive(Debug, Args)]
pub struct SecretsArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub command: SecretsCommand,
}

/// Subcommands of `coracle secrets`.
#[derive(Debug, Subcommand)]
pub enum SecretsCommand {
    /// Replace the key that encrypts Secrets, on all servers and without downtime.
    ///
    /// Distributes a new key, switches to it, re-encrypts all Secrets, and retires the old key. Requires a running
    /// server. If the command is interrupted, run it again on any server to resume.
    RotateKeys {
        /// The target cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

//! `coracle admin encryption`.

use clap::Subcommand;

use super::ClusterArgs;

/// Subcommands of `coracle admin encryption`.
#[derive(Debug, Subcommand)]
pub enum EncryptionCommand {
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

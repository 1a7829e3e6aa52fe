//! `coracle admin`: administrative tasks that are needed rarely.

use clap::Subcommand;

use super::PkiArgs;
#[cfg(feature = "server")]
use super::{EncryptionCommand, KubeconfigArgs, RolloutCommand, StoreArgs, TokenArgs};

/// Subcommands of `coracle admin`.
#[derive(Debug, Subcommand)]
pub enum AdminCommand {
    /// Create, list and revoke access tokens for people and CI jobs.
    #[cfg(feature = "server")]
    Token(TokenArgs),
    /// Print the admin kubeconfig or generate a node kubeconfig.
    #[cfg(feature = "server")]
    Kubeconfig(KubeconfigArgs),
    /// Check or rotate the certificates with which servers and nodes authenticate each other.
    Pki(PkiArgs),
    /// Manage the encryption of Secrets at rest.
    #[command(subcommand)]
    #[cfg(feature = "server")]
    Encryption(EncryptionCommand),
    /// Manage the members and clients of the etcd-compatible datastore.
    #[cfg(feature = "server")]
    Store(StoreArgs),
    /// Follow the rollout of a DaemonSet across devices.
    #[command(subcommand)]
    #[cfg(feature = "server")]
    Rollout(RolloutCommand),
    /// Generate a shell completion script.
    #[cfg(feature = "server")]
    Completion {
        /// Shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Generate man pages.
    #[cfg(feature = "server")]
    Man {
        /// Output directory.
        dir: std::path::PathBuf,
    },
}

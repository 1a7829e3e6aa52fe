//! `coracle secrets`.

use clap::{Args, Subcommand};

use super::DataDirArg;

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
    /// Generate a new encryption key.
    ///
    /// The server re-encrypts all Secrets with the new key when it restarts.
    RotateKeys {
        /// The data directory.
        #[command(flatten)]
        dir: DataDirArg,
    },
}

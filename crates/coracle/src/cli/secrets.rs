//! `coracle secrets`.

use clap::{Args, Subcommand};

use super::DataDirArg;

/// `coracle secrets`.
#[derive(Debug, Args)]
pub struct SecretsArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: SecretsCommand,
}

/// What can be done with the encryption of Secrets.
#[derive(Debug, Subcommand)]
pub enum SecretsCommand {
    /// Make a new key; a server that starts writes all Secrets anew with it.
    RotateKeys {
        /// Where the state of the server lives.
        #[command(flatten)]
        dir: DataDirArg,
    },
}

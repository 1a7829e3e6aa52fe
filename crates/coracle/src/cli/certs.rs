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
}

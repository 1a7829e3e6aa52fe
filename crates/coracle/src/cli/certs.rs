//! `coracle certs`.

use clap::{Args, Subcommand};

use super::DataDirArg;

/// `coracle certs`.
#[derive(Debug, Args)]
pub struct CertsArgs {
    /// Where the state of the server or agent lives.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// What to do; without, they are listed.
    #[command(subcommand)]
    pub command: Option<CertsCommand>,
}

/// What can be done with certificates.
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// List them.
    Ls,
    /// Get new ones for the nodes of this directory, which they show from their next start on.
    Rotate,
}

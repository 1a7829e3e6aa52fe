//! `coracle token`.

use clap::{Args, Subcommand};

use super::ClusterArgs;

/// `coracle token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// The target cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// The subcommand; defaults to `create`.
    #[command(subcommand)]
    pub command: Option<TokenCommand>,
}

/// Subcommands of `coracle token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a join token for servers, or for agents with `--agent`.
    ///
    /// A server token grants full control of the cluster. Never copy one to an agent.
    Create {
        /// Token lifetime in hours.
        #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=8760), value_name = "HOURS")]
        ttl: u32,
        /// Create an agent token instead of a server token.
        #[arg(long)]
        agent: bool,
    },
    /// List tokens, without their secrets.
    Ls,
    /// Revoke a token.
    Rm {
        /// Token ID from `coracle token ls`.
        id: String,
    },
}

//! `coracle join-token`.

use clap::{Args, Subcommand};

use super::ClusterArgs;

/// `coracle join-token`.
#[derive(Debug, Args)]
pub struct JoinTokenArgs {
    /// The target cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// The subcommand; defaults to `create`.
    #[command(subcommand)]
    pub command: Option<JoinTokenCommand>,
}

/// Subcommands of `coracle join-token`.
#[derive(Debug, Subcommand)]
pub enum JoinTokenCommand {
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
        /// Token ID from `coracle join-token ls`.
        id: String,
    },
}

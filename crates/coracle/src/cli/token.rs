//! `coracle token`.

use clap::{Args, Subcommand};

use super::DataDirArg;

/// `coracle token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Where the state of a running server lives.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// What to do; without, a token is made.
    #[command(subcommand)]
    pub command: Option<TokenCommand>,
}

/// What can be done with tokens.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Make a token with which servers or agents may join, and print it.
    Create {
        /// How long it is good for, in hours.
        #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=8760), value_name = "HOURS")]
        ttl: u32,
        /// Let agents join with it, not servers.
        #[arg(long)]
        agent: bool,
    },
    /// List tokens, without their secrets.
    Ls,
    /// Revoke a token.
    Rm {
        /// Its id, as listed.
        id: String,
    },
}

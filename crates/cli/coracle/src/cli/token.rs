//! `coracle admin token`.

use clap::{Args, Subcommand, ValueEnum};

use super::{AppOutput, ClusterArgs};

/// `coracle admin token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Namespace of the tokens [default: from the kubeconfig].
    #[arg(long, short, global = true)]
    pub namespace: Option<String>,
    /// Output format.
    #[arg(long, short, global = true, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: AppOutput,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// The subcommand.
    #[command(subcommand)]
    pub command: TokenCommand,
}

/// The subcommands of `coracle admin token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create an access token, and print it.
    ///
    /// The token is not stored, so it cannot be shown again.
    Create {
        /// Name of the token, e.g. the person or the system that uses it.
        name: String,
        /// What the token may do.
        #[arg(long, value_enum)]
        role: TokenRole,
        /// Limit the token to one application and its previews [default: the whole namespace].
        #[arg(long, short, value_name = "NAME")]
        app: Option<String>,
        /// How long the token is valid, from `10m` to `365d` [default: 30d].
        #[arg(long, value_name = "DURATION")]
        expires_in: Option<String>,
    },
    /// List access tokens.
    List,
    /// Revoke an access token.
    Revoke {
        /// Name of the token.
        name: String,
    },
}

/// The role of an access token.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum TokenRole {
    /// Read status, settings, logs and runs.
    View,
    /// Also run jobs.
    Run,
    /// Also deploy, change and access the data of applications, and run commands and modules.
    Deploy,
    /// Also delete applications. For a namespace, also read Secrets, write pods and create tokens.
    Admin,
}

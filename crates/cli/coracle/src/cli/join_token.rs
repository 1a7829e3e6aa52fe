//! `coracle join-token`.

use clap::{Args, Subcommand};
use coracle_objects::node_registration::{parse_granted_label, parse_namespace};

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
    /// Create a join token for servers, agents (`--agent`) or devices (`--device`).
    ///
    /// A server token grants full control of the cluster. Never copy one to an agent.
    Create {
        /// Token lifetime in hours.
        #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=8760), value_name = "HOURS")]
        ttl: u32,
        /// The flags of agent and device tokens.
        #[command(flatten)]
        node: NodeTokenArgs,
    },
    /// List tokens, without their secrets.
    List,
    /// Revoke a token.
    Revoke {
        /// Token ID from `coracle join-token list`.
        id: String,
    },
}

/// What the nodes that join with a token become.
#[derive(Debug, Default, Args)]
pub struct NodeTokenArgs {
    /// Create an agent token instead of a server token.
    #[arg(long, group = "node")]
    pub agent: bool,
    /// Create a token for devices: agents that could be stolen.
    ///
    /// A device runs only pods that tolerate the taint `coracle.dev/device`, and cannot change its labels.
    #[arg(long, group = "node")]
    pub device: bool,
    /// Label for each node that joins with the token (repeatable).
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', requires = "node")]
    #[arg(value_parser = parse_granted_label)]
    pub node_label: Vec<(String, String)>,
    /// Namespaces whose pods the devices may run [default: all].
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        requires = "device",
        conflicts_with = "agent"
    )]
    #[arg(value_parser = parse_namespace)]
    pub namespaces: Vec<String>,
    /// Maximum number of devices that can join with the token [default: 50].
    ///
    /// Deleted Nodes do not count.
    #[arg(long, value_name = "N", requires = "device", conflicts_with = "agent")]
    pub max_nodes: Option<std::num::NonZeroUsize>,
}

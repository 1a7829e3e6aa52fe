//! `coracle admin rollout`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::nodes::parse_duration;
use super::{AppOutput, ClusterArgs};

/// Subcommands of `coracle admin rollout`.
#[derive(Debug, Subcommand)]
pub enum RolloutCommand {
    /// Show which nodes of a DaemonSet are updated, pending, offline or failed.
    ///
    /// Exits with an error if the update failed on any node.
    Status(RolloutStatusArgs),
}

/// `coracle admin rollout status`.
#[derive(Debug, Args)]
pub struct RolloutStatusArgs {
    /// The DaemonSet, as `NAME` or `daemonset/NAME`.
    #[arg(value_parser = parse_name)]
    pub name: String,
    /// Namespace of the DaemonSet [default: from the kubeconfig].
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// Wait until no node is pending, or a node has failed. Does not wait for offline nodes.
    #[arg(long)]
    pub wait: bool,
    /// Maximum time to wait [default: no limit].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "wait")]
    pub timeout: Option<Duration>,
    /// Output format.
    #[arg(long, short, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: AppOutput,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    match text.split_once('/') {
        None => Ok(text.to_owned()),
        Some(("daemonset" | "daemonsets" | "daemonset.apps" | "ds", name)) => Ok(name.to_owned()),
        Some(_) => Err("expected NAME or daemonset/NAME; for other workloads, use `kubectl rollout status`"),
    }
}

//! `coracle upgrade`.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};

use super::ClusterArgs;
use super::nodes::parse_duration;

/// `coracle upgrade`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").args(["from", "rollback"])))]
pub struct UpgradeArgs {
    /// Upgrade to the signed release in this directory.
    ///
    /// The directory must contain `SHA256SUMS`, `SHA256SUMS.sig` and a tarball for each platform in use.
    #[arg(long, value_name = "DIR")]
    pub from: Option<PathBuf>,
    /// Roll back machines that run the given version to their previous version.
    #[arg(long, value_name = "VERSION")]
    pub rollback: Option<String>,
    /// Upgrade or roll back only the server or agent in the data directory, without contacting the cluster.
    #[arg(long, conflicts_with_all = ["nodes", "selector", "servers_only", "nodes_only", "wave_size"])]
    pub local: bool,
    /// Restore the pre-upgrade data if the upgrade changed the data format.
    ///
    /// All changes since the upgrade are lost. Requires `--local` and `--rollback`.
    #[arg(long, requires_all = ["local", "rollback"])]
    pub restore_data: bool,
    /// Select agents by node name.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub nodes: Vec<String>,
    /// Select agents by node label.
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub selector: Option<String>,
    /// Upgrade or roll back only servers.
    #[arg(long, conflicts_with_all = ["nodes", "selector", "nodes_only"])]
    pub servers_only: bool,
    /// Upgrade or roll back only agents.
    #[arg(long)]
    pub nodes_only: bool,
    /// Number of agents to upgrade at a time, after a single canary.
    ///
    /// Servers are always upgraded one at a time.
    #[arg(long, value_name = "N", default_value = "10")]
    pub wave_size: NonZeroUsize,
    /// Number of agents that may fail with the new version before the upgrade stops.
    ///
    /// A failure of the canary or of a server always stops it.
    #[arg(long, value_name = "N", default_value = "1", conflicts_with_all = ["local", "rollback"])]
    pub max_failures: usize,
    /// How long the new version and the previously ready pods must stay ready to count as successful.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    pub min_ready: Duration,
    /// Time allowed for the new version to become ready and pass `--min-ready` before it is rolled back.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_duration)]
    pub timeout: Duration,
    /// Maximum time to wait for each machine, including its download.
    ///
    /// An agent that is still downloading after this time upgrades later, and the rollout continues.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse_duration)]
    pub wait: Duration,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

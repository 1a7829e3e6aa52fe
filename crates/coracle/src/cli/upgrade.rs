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
    /// The folder of a release: SHA256SUMS, SHA256SUMS.sig, and the tarballs of the targets that are needed. Without
    /// this or --rollback, the versions that run are shown.
    #[arg(long, value_name = "DIR")]
    pub from: Option<PathBuf>,
    /// Where this version runs, go back to the program before it.
    #[arg(long, value_name = "VERSION")]
    pub rollback: Option<String>,
    /// Only the server or agent of this data directory; it needs no cluster.
    #[arg(long, conflicts_with_all = ["nodes", "selector", "servers_only", "nodes_only", "wave_size"])]
    pub local: bool,
    /// With --local and --rollback: where the upgrade has converted the data, go back to the data from before it. What
    /// was written since is lost.
    #[arg(long, requires_all = ["local", "rollback"])]
    pub restore_data: bool,
    /// Of the nodes, only these.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub nodes: Vec<String>,
    /// Of the nodes, only those with these labels.
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub selector: Option<String>,
    /// No nodes.
    #[arg(long, conflicts_with_all = ["nodes", "selector", "nodes_only"])]
    pub servers_only: bool,
    /// No servers.
    #[arg(long)]
    pub nodes_only: bool,
    /// Nodes at a time, after a first one alone. Servers always go one by one.
    #[arg(long, value_name = "NUMBER", default_value = "10")]
    pub wave_size: NonZeroUsize,
    /// How long the new program must run after it has reported in, before it is kept.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    pub min_ready: Duration,
    /// How long it has for that from its start; then the machine returns to the old one by itself.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_duration)]
    pub timeout: Duration,
    /// How long to wait for one wave, downloads included.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse_duration)]
    pub wait: Duration,
    /// Which cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

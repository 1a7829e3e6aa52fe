//! `coracle upgrade`.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};
use coracle_upgrade_types::{Day, Window};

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
    #[arg(long, conflicts_with_all = ["nodes", "selector", "servers_only", "nodes_only", "wave_size", "window"])]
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
    pub wave_size: NonZeroU32,
    /// Number of agents that may fail with the new version before the upgrade stops.
    ///
    /// A failure of the canary or of a server always stops it.
    #[arg(long, value_name = "N", default_value = "1", conflicts_with_all = ["local", "rollback"])]
    pub max_failures: u32,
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
    /// Restart machines only in this daily maintenance window, e.g. `22:00-04:00`.
    ///
    /// Machines download the release at any time. The command returns when the window is closed, and the upgrade continues
    /// when it opens.
    #[arg(long, value_name = "HH:MM-HH:MM", value_parser = parse_window, requires = "action")]
    pub window: Option<Window>,
    /// Days on which the maintenance window opens, e.g. `Sat,Sun` [default: every day].
    #[arg(long, value_name = "DAY,...", value_delimiter = ',', value_parser = parse_day, requires = "window")]
    pub window_days: Vec<Day>,
    /// IANA time zone of the maintenance window, e.g. `Europe/Berlin` [default: UTC].
    #[arg(long, value_name = "ZONE", requires = "window")]
    pub window_time_zone: Option<String>,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

fn parse_window(text: &str) -> Result<Window, String> {
    let (start, end) = text.split_once('-').ok_or("expected HH:MM-HH:MM")?;
    let window = Window { start: start.to_owned(), end: end.to_owned(), ..Window::default() };
    window.opening(jiff::Timestamp::UNIX_EPOCH)?;
    Ok(window)
}

fn parse_day(text: &str) -> Result<Day, &'static str> {
    let days = [Day::Mon, Day::Tue, Day::Wed, Day::Thu, Day::Fri, Day::Sat, Day::Sun];
    let day = days.into_iter().find(|day| format!("{day:?}").eq_ignore_ascii_case(text));
    day.ok_or("expected Mon, Tue, Wed, Thu, Fri, Sat or Sun")
}

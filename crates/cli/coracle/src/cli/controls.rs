//! `coracle cluster fault`, `clock`, `reset` and `snapshot`: test controls for an ephemeral cluster.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::ClusterArgs;

/// Commands that control an ephemeral cluster.
#[derive(Debug, Subcommand)]
pub enum ControlCommand {
    /// Inject faults into an ephemeral cluster.
    Fault {
        /// The target cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The subcommand.
        #[command(subcommand)]
        command: FaultCommand,
    },
    /// Print or advance the clock of an ephemeral cluster.
    Clock {
        /// The target cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Advance the clock by this duration, e.g. `90s` or `24h`.
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        advance: Option<Duration>,
    },
    /// Delete all objects in a namespace of an ephemeral cluster.
    ///
    /// Objects are deleted immediately, without waiting for finalizers or pod termination.
    Reset {
        /// The target cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Namespace to reset.
        namespace: String,
    },
    /// Save an ephemeral cluster for `coracle up --from`.
    ///
    /// The snapshot contains the cluster's objects, images and compiled code.
    Snapshot {
        /// The target cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output directory, which must not exist yet.
        directory: PathBuf,
    },
}

/// `coracle cluster fault`.
#[derive(Debug, Subcommand)]
pub enum FaultCommand {
    /// Simulate a power failure on a node.
    NodeDown {
        /// Node name.
        name: String,
    },
    /// Restart a node that was stopped with `node-down`.
    NodeUp {
        /// Node name.
        name: String,
    },
    /// Delay or fail API requests.
    ///
    /// Failed requests do not change any objects.
    #[command(group = clap::ArgGroup::new("effect").required(true).multiple(true))]
    Api {
        /// The requests to affect.
        #[command(flatten)]
        matching: MatchArgs,
        /// Match only these verbs, e.g. `create,patch`.
        #[arg(long = "verb", value_delimiter = ',')]
        verbs: Vec<String>,
        /// Delay matching requests by this duration, e.g. `500ms`.
        #[arg(long, group = "effect", value_name = "DURATION", value_parser = duration)]
        delay: Option<Duration>,
        /// Fail matching requests with this HTTP status, e.g. 409, 429 or 503.
        #[arg(long, group = "effect")]
        status: Option<u16>,
        /// Remove the fault after this many requests.
        #[arg(long)]
        times: Option<u32>,
    },
    /// Close open watches with 410 Gone.
    ExpireWatches(MatchArgs),
    /// Make calls to an admission webhook time out.
    Webhook {
        /// Webhook name, as listed in its webhook configuration.
        name: String,
    },
    /// List the active faults as JSON.
    List,
    /// Remove all faults and restart stopped nodes.
    Clear,
}

/// Selects requests.
#[derive(Debug, Args)]
pub struct MatchArgs {
    /// Match only these resources, e.g. `pods,deployments/status`.
    #[arg(long = "resource", value_delimiter = ',')]
    pub resources: Vec<String>,
    /// Match only requests in this namespace.
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Match only requests from this user [default: all users except cluster components].
    #[arg(long)]
    pub user: Option<String>,
}

fn duration(text: &str) -> Result<Duration, String> {
    if text.starts_with('-') {
        return Err("duration must not be negative".to_owned());
    }
    coracle_api::time::parse_duration(text)
        .map_err(|error| format!("{error}; valid units are ns, us, ms, s, m and h"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn invalid_duration_error_lists_units() {
        let error = super::duration("1d").unwrap_err();
        assert!(error.ends_with("valid units are ns, us, ms, s, m and h"), "{error}");
    }
}

//! `coracle fault`, `clock`, `reset` and `snapshot`: test controls for an ephemeral cluster.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::KubeconfigFlag;

/// The commands for ephemeral clusters.
#[derive(Debug, Subcommand)]
pub enum ControlCommand {
    /// Make something go wrong in an ephemeral cluster.
    Fault {
        /// Which cluster.
        #[command(flatten)]
        cluster: KubeconfigFlag,
        /// What.
        #[command(subcommand)]
        command: FaultCommand,
    },
    /// Print the time of an ephemeral cluster, or move it forward.
    Clock {
        /// Which cluster.
        #[command(flatten)]
        cluster: KubeconfigFlag,
        /// Skip so much time first, such as 90s or 24h.
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        advance: Option<Duration>,
    },
    /// Empty a namespace of an ephemeral cluster at once, without waiting for finalizers or pods.
    Reset {
        /// Which cluster.
        #[command(flatten)]
        cluster: KubeconfigFlag,
        /// The namespace.
        namespace: String,
    },
    /// Save the objects, images and compiled code of an ephemeral cluster, for `coracle up --from`.
    Snapshot {
        /// Which cluster.
        #[command(flatten)]
        cluster: KubeconfigFlag,
        /// A directory that does not exist yet.
        directory: PathBuf,
    },
}

/// `coracle fault`.
#[derive(Debug, Subcommand)]
pub enum FaultCommand {
    /// A node loses power.
    NodeDown {
        /// Its name.
        name: String,
    },
    /// It starts again.
    NodeUp {
        /// Its name.
        name: String,
    },
    /// Requests to the API are slow, or fail without any effect.
    #[command(group = clap::ArgGroup::new("effect").required(true).multiple(true))]
    Api {
        /// Which requests.
        #[command(flatten)]
        matching: MatchArgs,
        /// Only these verbs, such as create,patch.
        #[arg(long = "verb", value_delimiter = ',')]
        verbs: Vec<String>,
        /// They wait so long, such as 500ms.
        #[arg(long, group = "effect", value_name = "DURATION", value_parser = duration)]
        delay: Option<Duration>,
        /// They fail with this HTTP status, such as 409, 429 or 503.
        #[arg(long, group = "effect")]
        status: Option<u16>,
        /// Only so many requests.
        #[arg(long)]
        times: Option<u32>,
    },
    /// Open watches end with 410 Gone.
    ExpireWatches(MatchArgs),
    /// Calls of an admission webhook hang until they time out.
    Webhook {
        /// Its name within its configuration.
        name: String,
    },
    /// Print the faults that are in force, as JSON.
    Ls,
    /// End all faults, and start the nodes that are down.
    Clear,
}

/// Selects requests.
#[derive(Debug, Args)]
pub struct MatchArgs {
    /// Only these resources, such as pods,deployments/status.
    #[arg(long = "resource", value_delimiter = ',')]
    pub resources: Vec<String>,
    /// Only requests that name this namespace.
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Only this user's. Without it: everybody's but those of the cluster's own components.
    #[arg(long)]
    pub user: Option<String>,
}

fn duration(text: &str) -> Result<Duration, String> {
    if text.starts_with('-') {
        return Err("it must not be negative".to_owned());
    }
    coracle_api::time::parse_duration(text)
        .map_err(|error| format!("{error}; valid units are ns, us, ms, s, m and h"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_invalid_duration_lists_the_units() {
        let error = super::duration("1d").unwrap_err();
        assert!(error.ends_with("valid units are ns, us, ms, s, m and h"), "{error}");
    }
}

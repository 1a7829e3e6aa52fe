//! kind's command line. As in kind, an empty value is the same as none.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::kube_apiserver::parse_bool;

/// The release of kind whose command line this is.
pub(super) const VERSION: &str = "0.32.0";
/// The flags without a value.
const SWITCHES: [&str; 9] =
    ["-A", "-q", "--all", "--all-clusters", "--help", "--internal", "--quiet", "--retain", "--version"];

/// Builds the command line for clap. kind also accepts flags before their subcommand, and `=BOOL` after any switch.
pub(super) fn normalize(arguments: &[OsString]) -> Vec<OsString> {
    let mut words = vec![OsString::from("kind")];
    let mut flags = Vec::<OsString>::new();
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let text = argument.to_string_lossy();
        let switch = text.split_once('=').filter(|(name, _)| SWITCHES.contains(name));
        if let Some((name, Some(is_set))) = switch.map(|(name, value)| (name, parse_bool(value))) {
            flags.retain(|flag| flag.to_str() != Some(name));
            flags.extend(is_set.then(|| OsString::from(name)));
        } else if let Some(name) = text.strip_prefix('-').filter(|name| !name.is_empty()) {
            let values = match name.trim_start_matches(['A', 'q']) {
                "-" => usize::MAX,
                "n" | "v" => 1,
                _ => usize::from(name.starts_with('-') && !name.contains('=') && !SWITCHES.contains(&&*text)),
            };
            flags.push(argument.clone());
            flags.extend(arguments.by_ref().take(values).cloned());
        } else {
            words.push(argument.clone());
        }
    }
    [words, flags].concat()
}

/// Coracle's drop-in replacement for kind.
///
/// Set `CORACLE_IMAGE_RULES` to an image rules file, and `CORACLE_UP_FLAGS` to further options of `coracle up`.
#[derive(Debug, Parser)]
#[command(name = "kind", version = VERSION, args_override_self = true)]
pub(super) struct Kind {
    /// Log verbosity of a new cluster: 1 for info, 2 for debug.
    #[arg(short, long, global = true, default_value_t = 0, value_name = "LEVEL")]
    pub verbosity: u32,
    /// Print only results, warnings and errors.
    #[arg(short, long, global = true)]
    pub quiet: bool,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Build an image.
    #[command(subcommand)]
    Build(Build),
    /// Create a cluster.
    #[command(subcommand)]
    Create(Create),
    /// Delete clusters.
    #[command(subcommand)]
    Delete(Delete),
    /// Print clusters, nodes or a kubeconfig.
    #[command(subcommand)]
    Get(Get),
    /// Export a kubeconfig or logs.
    #[command(subcommand)]
    Export(Export),
    /// Load images into a cluster.
    #[command(subcommand)]
    Load(Load),
    /// Print the version.
    Version,
}

#[derive(Debug, Subcommand)]
pub(super) enum Build {
    /// Name a node image that selects an emulated Kubernetes release.
    NodeImage {
        /// Kubernetes release, e.g. `v1.34.0`.
        source: Option<String>,
        /// Name of the resulting image.
        #[arg(long, default_value = "kindest/node:latest")]
        image: String,
        /// Type of the source.
        #[arg(long = "type", value_name = "TYPE", value_parser = ["release"])]
        _kind: Option<String>,
        /// Ignored: nodes have no base image.
        #[arg(long = "base-image", value_name = "IMAGE")]
        _base_image: Option<String>,
        /// Ignored: nodes have the architecture of this machine.
        #[arg(long = "arch", value_name = "ARCH")]
        _arch: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum Create {
    /// Start an ephemeral cluster in the background.
    Cluster(CreateFlags),
}

#[derive(Debug, Args)]
pub(super) struct CreateFlags {
    #[command(flatten)]
    pub name: NameFlag,
    /// Path to a kind config file; `-` reads from stdin.
    #[arg(long, value_name = "FILE")]
    pub config: Option<String>,
    /// Node image, whose tag selects the emulated Kubernetes version, e.g. `kindest/node:v1.34.0`.
    #[arg(long)]
    pub image: Option<String>,
    /// If the cluster fails to start, keep its log for `kind export logs`.
    #[arg(long)]
    pub retain: bool,
    /// Time to wait for the control plane. The command always waits until all nodes are Ready.
    #[arg(long = "wait", value_name = "DURATION", value_parser = coracle_api::time::parse_duration)]
    _wait: Option<Duration>,
    #[command(flatten)]
    pub kubeconfig: KubeconfigFlag,
}

#[derive(Debug, Subcommand)]
pub(super) enum Delete {
    /// Delete a cluster, if it exists.
    Cluster {
        #[command(flatten)]
        name: NameFlag,
        #[command(flatten)]
        kubeconfig: KubeconfigFlag,
    },
    /// Delete several clusters.
    Clusters {
        /// Cluster names.
        #[arg(required_unless_present = "all")]
        names: Vec<String>,
        /// Delete all clusters, except for persistent ones.
        #[arg(short = 'A', long)]
        all: bool,
        #[command(flatten)]
        kubeconfig: KubeconfigFlag,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum Get {
    /// List the running clusters.
    Clusters,
    /// List the nodes of a cluster.
    Nodes {
        #[command(flatten)]
        name: NameFlag,
        /// List the nodes of all clusters.
        #[arg(short = 'A', long)]
        all_clusters: bool,
    },
    /// Print the kubeconfig of a cluster.
    Kubeconfig {
        #[command(flatten)]
        name: NameFlag,
        /// Use the address for the pods of other clusters.
        #[arg(long)]
        internal: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum Export {
    /// Add a cluster to the kubeconfig and switch to its context.
    Kubeconfig {
        #[command(flatten)]
        name: NameFlag,
        #[command(flatten)]
        kubeconfig: KubeconfigFlag,
        /// Use the address for the pods of other clusters.
        #[arg(long)]
        internal: bool,
    },
    /// Save the log, objects, events and container logs of a cluster.
    Logs {
        #[command(flatten)]
        name: NameFlag,
        /// Output directory [default: a new temporary directory].
        output: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum Load {
    /// Load WebAssembly images from `coracle build` or Docker. Other images are skipped if an image rule matches them.
    DockerImage {
        #[command(flatten)]
        target: LoadTarget,
        /// Image names.
        #[arg(required = true)]
        images: Vec<String>,
    },
    /// Load WebAssembly images from archives.
    ImageArchive {
        #[command(flatten)]
        target: LoadTarget,
        /// Paths to tar archives.
        #[arg(required = true)]
        archives: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub(super) struct LoadTarget {
    #[command(flatten)]
    pub name: NameFlag,
    /// Nodes to load the images into. All nodes get them regardless, since they share an image store.
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    pub nodes: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct NameFlag {
    /// Cluster name [default: kind].
    #[arg(short, long, env = "KIND_CLUSTER_NAME")]
    name: Option<String>,
}

impl NameFlag {
    pub(super) fn given(&self) -> Option<&str> {
        self.name.as_deref().filter(|name| !name.is_empty())
    }
}

#[derive(Debug, Args)]
pub(super) struct KubeconfigFlag {
    /// Kubeconfig file to update [default: `KUBECONFIG`, or `~/.kube/config`].
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<String>,
}

impl KubeconfigFlag {
    pub(super) fn path(&self) -> Option<&Path> {
        self.kubeconfig.as_deref().filter(|path| !path.is_empty()).map(Path::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_the_command_lines_of_kind_users() {
        for line in [
            "kind create cluster --name=chart-testing --wait=60s --image=kindest/node:v1.34.0 --verbosity=3",
            "kind -v 1 create cluster -n a --name b --retain --wait 0 --config= --kubeconfig= -q",
            "kind delete clusters -A",
            "kind get nodes --all-clusters",
            "kind export logs --name a dir",
            "kind load docker-image a:v1 b:v1 --name a --nodes a-worker,a-worker2",
            "kind --name create --wait 1m create --config - --retain=true cluster --quiet=false",
            "kind -qn a load --nodes=b docker-image a:v1 -v3 -- b:v1",
            "kind delete --all=true --kubeconfig a clusters",
            "kind -na get kubeconfig --internal=false",
        ] {
            let arguments: Vec<_> = line.split(' ').skip(1).map(OsString::from).collect();
            Kind::try_parse_from(normalize(&arguments)).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }
}

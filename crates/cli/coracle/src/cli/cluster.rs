//! `coracle cluster`: clusters for development and tests.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use coracle_api::Version;

/// The name of a cluster for which none is given.
const DEFAULT_NAME: &str = "default";

/// Subcommands of `coracle cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Start a named cluster in the background and switch to its kubeconfig context, `coracle-NAME`.
    ///
    /// Prints the cluster's environment variables as `NAME=VALUE` lines.
    Create {
        /// Cluster name.
        #[arg(default_value = DEFAULT_NAME)]
        name: String,
        /// Store the cluster's state on disk. If the cluster stops, run the same command to start it again.
        #[arg(long)]
        persistent: bool,
        /// Kubeconfig file to update [default: `KUBECONFIG`, or `~/.kube/config`].
        #[arg(long, value_name = "FILE")]
        kubeconfig: Option<PathBuf>,
        /// The cluster's settings.
        #[command(flatten)]
        start: StartArgs,
    },
    /// List the named clusters.
    List,
    /// Stop a persistent named cluster. To start it again, repeat `coracle cluster create`.
    Stop {
        /// Cluster name.
        #[arg(default_value = DEFAULT_NAME)]
        name: String,
    },
    /// Stop named clusters, and delete their state and their kubeconfig contexts.
    Delete {
        /// Cluster names.
        #[arg(default_value = DEFAULT_NAME, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Print the environment variables of a named cluster as `NAME=VALUE` lines.
    Env {
        /// Cluster name.
        #[arg(default_value = DEFAULT_NAME)]
        name: String,
        /// Include `HTTP_PROXY` and related variables. The cluster must have been started with a proxy.
        #[arg(long)]
        proxy: bool,
    },
    /// Save the log, objects (except Secrets), events and container logs of a named cluster.
    Dump {
        /// Cluster name.
        #[arg(default_value = DEFAULT_NAME)]
        name: String,
        /// Output directory. If it is not empty, a subdirectory is used.
        #[arg(short, long, value_name = "DIR", default_value = "coracle-dump")]
        output: PathBuf,
    },
    /// Run a command with a temporary cluster, and exit with the command's status.
    ///
    /// Sets `KUBECONFIG`, `CORACLE_NODE_IP` and `CORACLE_DATA_DIR`. Ends by listing the containers that were simulated.
    Run {
        /// The cluster's settings.
        #[command(flatten)]
        start: StartArgs,
        /// Directory for diagnostics if the command fails. If it is not empty, a subdirectory is used.
        #[arg(long, value_name = "DIR", default_value = "coracle-dump")]
        dump: PathBuf,
        /// The command and its arguments.
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Control an ephemeral cluster.
    #[command(flatten)]
    Control(super::ControlCommand),
    /// Replace etcd and kube-apiserver in controller-runtime's envtest.
    Envtest(super::EnvtestArgs),
}

/// The settings of a cluster that `coracle cluster` starts.
#[derive(Debug, Args)]
pub struct StartArgs {
    /// Number of agents (worker nodes) [default: 1].
    #[arg(long, value_name = "N")]
    pub agents: Option<u16>,
    /// Report an older Kubernetes version, such as 1.34, and serve only its APIs and fields.
    #[arg(long, value_name = "VERSION")]
    pub emulated_version: Option<Version>,
    /// YAML file with rules that substitute, simulate or run host commands for Linux images.
    #[arg(long, value_name = "FILE")]
    pub image_rules: Option<PathBuf>,
    /// Run the test controller for self-signed cert-manager Certificates.
    #[arg(long)]
    pub cert_manager: bool,
    /// Start the proxy to Services and pods, and set `HTTP_PROXY` and related variables.
    #[arg(long)]
    pub proxy: bool,
    /// Additional argument for `coracle up`, e.g. `--up-flag=--fake-nodes=3` (repeatable).
    #[arg(long = "up-flag", value_name = "ARGUMENT", allow_hyphen_values = true)]
    pub up_flags: Vec<OsString>,
    /// Load a .wasm file as the image NAME, or load an image archive (repeatable).
    #[arg(long = "image", value_name = "FILE[=NAME]")]
    pub images: Vec<String>,
    /// Apply a file, directory or URL with kubectl, and wait for all workloads to roll out (repeatable).
    #[arg(long = "manifest", value_name = "PATH")]
    pub manifests: Vec<OsString>,
    /// Time to wait for each workload after applying the manifests.
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    pub timeout: u32,
}

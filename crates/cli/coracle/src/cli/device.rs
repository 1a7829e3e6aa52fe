//! `coracle device`.

use clap::{Args, Subcommand};

use super::{AppOutput, DataDirArg};

/// `coracle device`.
#[derive(Debug, Args)]
pub struct DeviceArgs {
    /// The agent's data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// Namespace of the pods or stores [default: all namespaces].
    #[arg(short, long, global = true)]
    pub namespace: Option<String>,
    /// The subcommand.
    #[command(subcommand)]
    pub command: DeviceCommand,
}

/// The subcommands of `coracle device`.
#[derive(Debug, Subcommand)]
pub enum DeviceCommand {
    /// List the pods on this machine and the state of their containers.
    Pods {
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
        output: AppOutput,
    },
    /// Print the log of a container.
    Logs {
        /// The container.
        #[command(flatten)]
        target: DeviceContainer,
        /// Stream new lines until the container exits.
        #[arg(short, long)]
        follow: bool,
        /// Print the log from before the last restart.
        #[arg(short, long)]
        previous: bool,
        /// Number of recent lines to print [default: all].
        #[arg(long, value_name = "LINES")]
        tail: Option<u64>,
        /// Prefix each line with its time.
        #[arg(long)]
        timestamps: bool,
    },
    /// Restart a container, and wait until it has started.
    ///
    /// Honors the preStop hook and the grace period, and skips a crash loop backoff.
    Restart(DeviceContainer),
    /// List the applications that have node-local key-value stores on this machine.
    Stores {
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
        output: AppOutput,
    },
    /// Permanently delete the node-local key-value stores of an application that has no pods on this machine.
    DeleteStores {
        /// Name of the application.
        application: String,
    },
}

/// Selects a container on this machine.
#[derive(Debug, Args)]
pub struct DeviceContainer {
    /// Name of the pod.
    pub pod: String,
    /// Name of the container; required if the pod has several.
    #[arg(short, long, value_name = "NAME")]
    pub container: Option<String>,
}

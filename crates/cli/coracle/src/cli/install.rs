//! `coracle agent install` and `coracle up install`, which accept the flags of the command that they install.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Agent;

/// `coracle agent`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct AgentCommand {
    /// The subcommand. Without one, the agent runs in the foreground.
    #[command(subcommand)]
    pub action: Option<AgentAction>,
    /// Agent flags.
    #[command(flatten)]
    pub agent: Agent,
}

/// Subcommands of `coracle agent`.
#[derive(Debug, Subcommand)]
pub enum AgentAction {
    /// Install and start the agent as a systemd service.
    ///
    /// Agent flags and `--config` settings are copied into the unit. To change them, install again.
    Install(Box<AgentInstallArgs>),
    /// Run the kubelet, service proxy and gateway, against a separate CRI runtime.
    #[command(mut_args(hide_runtime_flag))]
    #[cfg(feature = "server")]
    Kubelet(Box<super::StandaloneKubelet>),
    /// Run only the WebAssembly container runtime (CRI).
    #[cfg(feature = "server")]
    Runtime(Box<super::StandaloneRuntime>),
    /// Run only the service proxy, against `coracle agent runtime`.
    #[cfg(feature = "server")]
    Proxy(Box<super::StandaloneProxy>),
    /// Run only the gateway, against `coracle agent runtime`.
    #[cfg(feature = "server")]
    Gateway(Box<super::StandaloneGateway>),
}

/// Hides the flag that `coracle agent kubelet` parses only to refer the user to `coracle agent runtime`.
#[cfg(feature = "server")]
fn hide_runtime_flag(arg: clap::Arg) -> clap::Arg {
    if arg.get_long() == Some("expose-host-ports") { arg.hide(true) } else { arg }
}

/// `coracle agent install`.
#[derive(Debug, Args)]
pub struct AgentInstallArgs {
    /// Service flags.
    #[command(flatten)]
    pub service: ServiceArgs,
    /// Agent flags.
    #[command(flatten)]
    pub agent: Agent,
}

/// `coracle up install`.
#[derive(Debug, Args)]
#[cfg(feature = "server")]
pub struct UpInstallArgs {
    /// Service flags.
    #[command(flatten)]
    pub service: ServiceArgs,
    /// Cluster flags.
    #[command(flatten)]
    pub up: super::Up,
}

/// How a systemd service is installed.
#[derive(Debug, Args)]
pub struct ServiceArgs {
    /// Install a user service (default for non-root users).
    #[arg(long)]
    pub user: bool,
    /// Install a system service that runs as the `coracle` user (default for root).
    #[arg(long, conflicts_with = "user")]
    pub system: bool,
    /// Write the files under this root directory, e.g. an OS image, without starting the service.
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// Binary that the service runs [default: this binary].
    ///
    /// For a system service, this binary is copied to `/usr/local/bin` unless it is in `/usr` or `/opt`.
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
    /// Directory that the service can write to, such as for hostPath volumes or logs (repeatable).
    ///
    /// Other host directories are read-only for a system service.
    #[arg(long, value_name = "DIR")]
    pub writable: Vec<PathBuf>,
}

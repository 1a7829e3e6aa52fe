//! `coracle agent`, and `coracle agent install`, which takes the same flags.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Agent;

/// `coracle agent`: it runs, unless it is to be installed.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct AgentCommand {
    /// What to do in place of running.
    #[command(subcommand)]
    pub action: Option<AgentAction>,
    /// How it runs.
    #[command(flatten)]
    pub agent: Agent,
}

/// What can be done with an agent.
#[derive(Debug, Subcommand)]
pub enum AgentAction {
    /// Make an agent with these flags a systemd service that starts with the machine.
    Install(Box<InstallArgs>),
}

/// `coracle agent install`.
#[derive(Debug, Args)]
pub struct InstallArgs {
    /// A service of this user; the default for all but root.
    #[arg(long)]
    pub user: bool,
    /// A service of the system, which runs as the user `coracle`; the default for root.
    #[arg(long, conflicts_with = "user")]
    pub system: bool,
    /// Write the files below this folder, as into an image of a system, and start nothing.
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// The program that the service runs; default: this one, which for the system is copied to /usr/local/bin unless it
    /// lies below /usr or /opt.
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
    /// A directory that hostPath volumes may write to; to a service of the system all else is read-only.
    #[arg(long, value_name = "DIR", requires = "allow_host_path")]
    pub writable: Vec<PathBuf>,
    /// How the agent runs.
    #[command(flatten, next_help_heading = "Agent")]
    pub agent: Agent,
}

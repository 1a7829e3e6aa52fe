//! `coracle deploy`, and the `--timeout` flag that `coracle app` shares with it.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::nodes::parse_duration;
use super::settings::SettingArgs;

/// `coracle deploy`.
#[derive(Debug, Clone, Args)]
pub struct DeployArgs {
    /// Project directory, directory of static files, .wasm file, spin.toml, or image name.
    #[arg(value_name = "DIR|FILE|IMAGE", default_value = ".")]
    pub source: String,
    /// Application name [default: from coracle.toml, or the project, file or image name].
    #[arg(long)]
    pub name: Option<String>,
    /// Namespace to deploy to [default: from coracle.toml or the kubeconfig].
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// Package a file or directory of the project, even if it is hidden or ignored by Git (repeatable).
    ///
    /// The path is relative to the project directory. For a .wasm file without a coracle.toml, it is relative to the
    /// working directory.
    #[arg(long = "file", value_name = "PATH")]
    pub files: Vec<String>,
    /// Do not package files that match a .gitignore pattern (repeatable).
    #[arg(long, value_name = "PATTERN")]
    pub exclude: Vec<String>,
    /// Deploy to a preview: a temporary copy of the application, named NAME--SUFFIX, with empty data.
    #[arg(long, value_name = "SUFFIX", conflicts_with_all = ["replace", "dry_run"])]
    pub preview: Option<String>,
    /// Delete the preview and its data after this long, up to `30d` [default: 3d].
    #[arg(long, value_name = "DURATION", requires = "preview")]
    pub expires_in: Option<String>,
    /// Give the preview the application's secrets and ServiceAccount.
    #[arg(long, requires = "preview")]
    pub copy_secrets: bool,
    /// Ignore coracle.toml.
    #[arg(long)]
    pub no_project: bool,
    /// Print the App object instead of deploying it.
    #[arg(long, value_enum, default_value = "none", num_args = 0..=1, require_equals = true, default_missing_value = "client")]
    #[arg(value_name = "MODE")]
    pub dry_run: DryRun,
    /// Output format for `--dry-run`.
    #[arg(long, short, value_enum, default_value = "yaml", requires = "dry_run", value_name = "FORMAT")]
    pub output: Output,
    /// Rebuild and redeploy whenever the source or coracle.toml changes.
    #[arg(long)]
    pub watch: bool,
    /// How long to wait.
    #[command(flatten)]
    pub wait: WaitArgs,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: super::ClusterArgs,
    /// The application's settings.
    #[command(flatten, next_help_heading = "Settings")]
    pub settings: SettingArgs,
}

/// The `--timeout` flag of commands that change an application.
#[derive(Debug, Clone, Copy, Args)]
pub struct WaitArgs {
    /// How long to wait for the change to take effect. The rollout continues after a timeout.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    pub timeout: Duration,
}

/// The `--dry-run` mode, as in kubectl.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DryRun {
    /// Deploy the application.
    None,
    /// Print the App without contacting a cluster.
    Client,
}

/// The output format of a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// YAML.
    Yaml,
    /// JSON.
    Json,
}

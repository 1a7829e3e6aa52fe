//! `coracle run`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::nodes::parse_duration;

/// `coracle run`.
#[derive(Debug, Clone, Args)]
pub struct RunArgs {
    /// Project directory to build, .wasm file or spin.toml to push to the cluster registry, or image name.
    #[arg(value_name = "DIR|FILE|IMAGE")]
    pub source: String,
    /// Application name [default: the directory, file or image name].
    #[arg(long)]
    pub name: Option<String>,
    /// Namespace to deploy to [default: from the kubeconfig].
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// Host name to serve (repeatable) [default: NAME.localhost].
    #[arg(long = "host", value_name = "HOST", value_parser = host)]
    pub hosts: Vec<String>,
    /// Port that the application listens on.
    #[arg(long, default_value_t = 8080, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Set an environment variable in the container (repeatable).
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = variable)]
    pub env: Vec<(String, String)>,
    /// Set environment variables from the keys of a Secret (repeatable).
    #[arg(long = "secret", value_name = "NAME")]
    pub secrets: Vec<String>,
    /// Set environment variables from the keys of a ConfigMap (repeatable).
    #[arg(long = "config-map", value_name = "NAME")]
    pub config_maps: Vec<String>,
    /// CPU limit of each pod, e.g. `500m`.
    #[arg(long, value_name = "QUANTITY")]
    pub cpu: Option<String>,
    /// Memory limit of each pod, e.g. `128Mi`.
    #[arg(long, value_name = "QUANTITY")]
    pub memory: Option<String>,
    /// Number of pods [default: 1, or the current number when updating].
    #[arg(long, conflicts_with = "scale_to_zero", value_parser = clap::value_parser!(u16).range(1..))]
    pub replicas: Option<u16>,
    /// Autoscale on requests, down to zero after this idle time, e.g. `5m`.
    #[arg(long, value_name = "DURATION", value_parser = idle_time)]
    pub scale_to_zero: Option<Duration>,
    /// Issuer of the TLS certificate [default: self-signed].
    #[arg(long, value_enum)]
    pub issuer: Option<Issuer>,
    /// Print the objects instead of applying them.
    #[arg(long, value_enum, default_value = "none", num_args = 0..=1, require_equals = true, default_missing_value = "client")]
    #[arg(value_name = "MODE")]
    pub dry_run: DryRun,
    /// Output format for `--dry-run`.
    #[arg(long, short, value_enum, default_value = "yaml", requires = "dry_run", value_name = "FORMAT")]
    pub output: Output,
    /// Redeploy whenever the file changes, or rebuild and redeploy whenever the project does.
    #[arg(long)]
    pub watch: bool,
    /// How long to wait for the application to respond.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    pub timeout: Duration,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: super::ClusterArgs,
    /// Arguments to pass to the application.
    #[arg(last = true)]
    pub arguments: Vec<String>,
}

/// The issuer of an application's TLS certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Issuer {
    /// The cluster's CA, for `.localhost` and `.test` host names.
    Cluster,
    /// The ACME server configured with `--acme-directory`.
    Acme,
}

/// The `--dry-run` mode, as in kubectl.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DryRun {
    /// Apply the objects.
    None,
    /// Print the objects without contacting a cluster.
    Client,
}

/// The output format of a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// One YAML document per object.
    Yaml,
    /// A JSON `List` object.
    Json,
}

/// Rejects URLs; the API server validates the rest.
fn host(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains([':', '/']) {
        return Err("expected a name such as app.localhost, without scheme, port or path");
    }
    Ok(text.to_owned())
}

fn variable(text: &str) -> Result<(String, String), String> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn idle_time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text)?;
    let in_range = coracle_apps::Options::idle_time(time).map(|_| time);
    in_range.ok_or_else(|| "idle time must be at least 1s and at most a year".to_owned())
}

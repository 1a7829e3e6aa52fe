//! `coracle run`, and the flags that `coracle app` shares with it. No setting has a default here, because it would
//! overwrite the application's.

use std::time::Duration;

use clap::{Args, ValueEnum};
use coracle_apps_api::Options;

use super::nodes::parse_duration;

/// The names of each setting: its API parameter, its flag, and its key in `coracle.toml`.
pub const SETTINGS: &[(&str, &str, &str)] = &[
    ("host", "host", "hosts"),
    ("port", "port", "port"),
    ("env", "env", "env"),
    ("secret", "secret", "secrets"),
    ("configMap", "config-map", "config-maps"),
    ("arg", "arg", "args"),
    ("cpu", "cpu", "cpu"),
    ("memory", "memory", "memory"),
    ("replicas", "replicas", "replicas"),
    ("scaleToZero", "scale-to-zero", "scale-to-zero"),
    ("requestsPerInstance", "requests-per-instance", "requests-per-instance"),
    ("issuer", "issuer", "issuer"),
    ("healthPath", "health-path", "health-path"),
    ("healthTimeout", "health-timeout", "health-timeout"),
    ("volume", "volume", "volume"),
    ("sqlite", "sqlite", "sqlite"),
    ("migrations", "migrations", "migrations"),
    ("keyValueStore", "key-value-store", "key-value-store"),
    ("spa", "spa", "spa"),
    ("schedule", "schedule", "schedules"),
];

/// `coracle run`.
#[derive(Debug, Clone, Args)]
pub struct RunArgs {
    /// Project directory, directory of static files, .wasm file, spin.toml, or image name.
    #[arg(value_name = "DIR|FILE|IMAGE", default_value = ".")]
    pub source: String,
    /// Application name [default: from coracle.toml, or the directory, file or image name].
    #[arg(long, alias = "app", short_alias = 'a')]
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
    /// Ignore coracle.toml.
    #[arg(long)]
    pub no_project: bool,
    /// Print the objects instead of applying them.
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

/// The settings of `coracle run`.
#[derive(Debug, Clone, Args)]
pub struct SettingArgs {
    /// Add a host name to serve (repeatable) [default: chosen by the server, e.g. NAME.localhost].
    #[arg(long = "host", value_name = "HOST", value_parser = host)]
    pub hosts: Vec<String>,
    /// Port that the application listens on, which it receives in `PORT` [default: 8080].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Set an environment variable in the container (repeatable).
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = variable)]
    pub env: Vec<String>,
    /// Set environment variables from a copy of an existing Secret (repeatable).
    #[arg(long = "secret", value_name = "NAME")]
    pub secrets: Vec<String>,
    /// Set environment variables from a copy of an existing ConfigMap (repeatable).
    #[arg(long = "config-map", value_name = "NAME")]
    pub config_maps: Vec<String>,
    /// The number and size of pods.
    #[command(flatten)]
    pub scale: ScaleArgs,
    /// Requests that an instance of an HTTP component handles; 1 turns reuse off [default: depends on the component].
    #[arg(long, value_name = "COUNT")]
    pub requests_per_instance: Option<u32>,
    /// Issuer of the TLS certificate [default: self-signed].
    #[arg(long, value_enum)]
    pub issuer: Option<Issuer>,
    /// Path that must respond successfully before a release receives traffic, e.g. `/healthz`.
    #[arg(long, value_name = "PATH")]
    pub health_path: Option<String>,
    /// How long a release may take to pass its health check [default: 15s, or 60s with migrations].
    #[arg(long, value_name = "DURATION")]
    pub health_timeout: Option<String>,
    /// Mount a persistent volume of this size at `/data`, e.g. `1Gi`.
    #[arg(long, value_name = "SIZE")]
    pub volume: Option<String>,
    /// Add a SQLite database with this label, usually `default`, and a volume for it.
    #[arg(long, value_name = "LABEL", num_args = 0..=1, default_missing_value = "default")]
    pub sqlite: Option<String>,
    /// Directory in the project whose SQL files run once, before a release receives traffic. Implies `--sqlite`.
    #[arg(long, value_name = "DIR")]
    pub migrations: Option<String>,
    /// Location of the key-value stores: `cluster`, or `node` to use them offline [default: cluster].
    #[arg(long, value_name = "LOCATION")]
    pub key_value_store: Option<String>,
    /// Serve `/index.html` for paths that match no file of a static site.
    #[arg(long)]
    pub spa: bool,
    /// Request a path on a cron schedule in UTC, e.g. `"0 3 * * * /cleanup"` (repeatable).
    #[arg(long = "schedule", value_name = "CRON PATH")]
    pub schedules: Vec<String>,
    /// Remove a setting or one item of it, e.g. `memory`, `env:DEBUG` or `host:old.example.com` (repeatable).
    #[arg(long, value_name = "SETTING[:ITEM]", value_parser = unset)]
    pub unset: Vec<String>,
    /// Remove all settings that the flags and coracle.toml do not specify, except for the number of pods.
    #[arg(long)]
    pub replace: bool,
    /// Arguments to pass to the application.
    #[arg(last = true, help_heading = None)]
    pub arguments: Vec<String>,
}

impl SettingArgs {
    pub(crate) fn options(&self) -> Options {
        Options {
            hosts: self.hosts.clone(),
            port: self.port,
            env: self.env.clone(),
            secrets: self.secrets.clone(),
            config_maps: self.config_maps.clone(),
            arguments: self.arguments.clone(),
            requests_per_instance: self.requests_per_instance,
            issuer: self.issuer.map(|issuer| match issuer {
                Issuer::Cluster => coracle_apps_api::Issuer::Cluster,
                Issuer::Acme => coracle_apps_api::Issuer::Acme,
            }),
            health_path: self.health_path.clone(),
            health_timeout: self.health_timeout.clone(),
            volume: self.volume.clone(),
            sqlite: self.sqlite.clone(),
            migrations: self.migrations.clone(),
            key_value_store: self.key_value_store.clone(),
            spa: self.spa.then_some(true),
            schedules: self.schedules.clone(),
            ..self.scale.options()
        }
    }
}

/// The number and size of an application's pods.
#[derive(Debug, Clone, Args)]
pub struct ScaleArgs {
    /// Run a fixed number of pods.
    #[arg(long, conflicts_with = "scale_to_zero", value_parser = clap::value_parser!(u16).range(1..))]
    pub replicas: Option<u16>,
    /// Autoscale on requests, down to zero after this idle time, e.g. `5m`.
    #[arg(long, value_name = "DURATION", value_parser = idle_time)]
    pub scale_to_zero: Option<String>,
    /// CPU limit of each pod, e.g. `500m`.
    #[arg(long, value_name = "QUANTITY")]
    pub cpu: Option<String>,
    /// Memory limit of each pod, e.g. `128Mi`.
    #[arg(long, value_name = "QUANTITY")]
    pub memory: Option<String>,
}

impl ScaleArgs {
    pub(crate) fn options(&self) -> Options {
        let Self { replicas, scale_to_zero, cpu, memory } = self.clone();
        Options { replicas, scale_to_zero, cpu, memory, ..Options::default() }
    }
}

/// The `--timeout` flag of commands that create a release.
#[derive(Debug, Clone, Copy, Args)]
pub struct WaitArgs {
    /// How long to wait for the release to serve. The rollout continues after a timeout.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    pub timeout: Duration,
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
pub(super) fn host(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains([':', '/']) {
        return Err("expected a name such as app.localhost, without scheme, port or path");
    }
    Ok(text.to_owned())
}

pub(super) fn variable(text: &str) -> Result<String, &'static str> {
    text.find('=').filter(|at| *at > 0).map(|_| text.to_owned()).ok_or("expected NAME=VALUE")
}

fn idle_time(text: &str) -> Result<String, String> {
    Options::idle_time(parse_duration(text)?)
        .ok_or_else(|| "idle time must be at least 1s and at most a year".to_owned())
}

/// Replaces the name of a flag or key with the API's parameter.
fn unset(text: &str) -> Result<String, String> {
    let (name, item) = text.split_at(text.find(':').unwrap_or(text.len()));
    let setting = SETTINGS.iter().find(|(_, flag, key)| [*flag, *key].contains(&name));
    setting.map(|(parameter, ..)| format!("{parameter}{item}")).ok_or_else(|| {
        format!(
            "expected one of {}",
            SETTINGS.iter().map(|(_, flag, _)| *flag).collect::<Vec<_>>().join(", ")
        )
    })
}

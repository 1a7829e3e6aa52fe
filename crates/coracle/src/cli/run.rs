//! `coracle run`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::nodes::parse_duration;

/// `coracle run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// A .wasm file, which is pushed to the cluster's registry, or the name of an image.
    #[arg(value_name = "FILE|IMAGE")]
    pub source: String,
    /// Name of the Deployment, the Service and the Ingress; default: that of the file or the image.
    #[arg(long)]
    pub name: Option<String>,
    /// Their namespace; default: that of the kubeconfig.
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// Host name at which it answers; may be given several times. Default: NAME.localhost.
    #[arg(long = "host", value_name = "HOST", value_parser = host)]
    pub hosts: Vec<String>,
    /// The port at which the program listens.
    #[arg(long, default_value_t = 8080, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// A variable of its environment; may be given several times.
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = variable)]
    pub env: Vec<(String, String)>,
    /// Number of pods; default: one, or as many as there are.
    #[arg(long, conflicts_with = "scale_to_zero", value_parser = clap::value_parser!(u16).range(1..))]
    pub replicas: Option<u16>,
    /// Run as many pods as requests need, and none after this long without any, such as 5m.
    #[arg(long, value_name = "DURATION", value_parser = idle_time)]
    pub scale_to_zero: Option<Duration>,
    /// Who signs a certificate for the hosts. Without one, HTTPS has a self-signed one.
    #[arg(long, value_enum)]
    pub issuer: Option<Issuer>,
    /// With `client`, print the objects and change nothing.
    #[arg(long, value_enum, default_value = "none", num_args = 0..=1, require_equals = true, default_missing_value = "client")]
    pub dry_run: DryRun,
    /// How --dry-run prints them.
    #[arg(long, short, value_enum, default_value = "yaml", requires = "dry_run")]
    pub output: Output,
    /// Stay, and put the file in place whenever it changes.
    #[arg(long)]
    pub watch: bool,
    /// How long to wait for the application to answer.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    pub timeout: Duration,
    /// Which cluster.
    #[command(flatten)]
    pub cluster: super::ClusterArgs,
    /// Arguments of the program.
    #[arg(last = true)]
    pub arguments: Vec<String>,
}

/// Who signs certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Issuer {
    /// The cluster's authority, for names below .localhost and .test.
    Cluster,
    /// The authority of --acme-directory on the servers.
    Acme,
}

/// `--dry-run`, as kubectl has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DryRun {
    /// The objects are applied.
    None,
    /// The objects are printed; no cluster is needed.
    Client,
}

/// Forms of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// One document for each.
    Yaml,
    /// A List.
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
    parse_duration(text)
        .and_then(|time| if time.as_secs() > 0 { Ok(time) } else { Err("it must be 1s or more".to_owned()) })
}

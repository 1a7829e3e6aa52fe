//! `coracle debug profile`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::ClusterArgs;
use super::nodes::parse_duration;

/// `coracle debug profile`.
#[derive(Debug, Args)]
pub struct ProfileArgs {
    /// The pod, as `NAME` or `pod/NAME`.
    #[arg(value_parser = parse_pod_name)]
    pub pod: String,
    /// Namespace of the pod [default: from the kubeconfig].
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// Container to profile; required if the pod has several.
    #[arg(long, short)]
    pub container: Option<String>,
    /// How long to sample, up to `5m`.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = parse_duration)]
    pub duration: Duration,
    /// File to write the profile to, or `-` for stdout [default: POD.pb.gz or POD.folded].
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Format of the profile.
    #[arg(long, value_enum, default_value = "pprof")]
    pub format: ProfileFormat,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

fn parse_pod_name(text: &str) -> Result<String, &'static str> {
    match text.split_once('/') {
        None => Ok(text.to_owned()),
        Some(("pod" | "pods" | "po", name)) => Ok(name.to_owned()),
        Some(_) => Err("expected NAME or pod/NAME"),
    }
}

/// The file format of a profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ProfileFormat {
    /// Gzipped protobuf, for `go tool pprof` and compatible tools.
    Pprof,
    /// One line for each stack, with its CPU time in microseconds.
    Folded,
}

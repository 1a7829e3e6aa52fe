//! `coracle cluster envtest`: replaces the binaries that controller-runtime's envtest starts.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `coracle cluster envtest`.
#[derive(Debug, Args)]
pub struct EnvtestArgs {
    /// kubectl binary to include in the assets [default: the one on PATH].
    #[arg(long, global = true, value_name = "FILE")]
    pub kubectl: Option<PathBuf>,
    /// The subcommand.
    #[command(subcommand)]
    pub command: EnvtestCommand,
}

/// Subcommands of `coracle cluster envtest`.
#[derive(Debug, Subcommand)]
pub enum EnvtestCommand {
    /// Create a directory for `KUBEBUILDER_ASSETS` and print its path.
    Assets {
        /// Assets directory; created if it does not exist.
        dir: PathBuf,
    },
    /// Serve the assets on loopback for `setup-envtest --index` and print the index URL.
    Serve {
        /// Port to listen on; 0 picks a free port.
        #[arg(long, default_value_t = 0)]
        port: u16,
        /// Also list the assets under this Kubernetes version, e.g. `1.33.0` (repeatable).
        #[arg(long = "as-version", value_name = "VERSION", value_parser = version)]
        versions: Vec<String>,
    },
}

/// Normalizes a version to `vMAJOR.MINOR.PATCH`.
fn version(text: &str) -> Result<String, &'static str> {
    let numbers: Result<Vec<u16>, _> = text.trim_start_matches('v').split('.').map(str::parse).collect();
    match numbers.as_deref() {
        Ok([major, minor]) => Ok(format!("v{major}.{minor}.0")),
        Ok([major, minor, patch]) => Ok(format!("v{major}.{minor}.{patch}")),
        _ => Err("expected a version such as 1.33.0"),
    }
}

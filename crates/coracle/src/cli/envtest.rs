//! `coracle envtest`: stands in for the servers that controller-runtime's envtest starts.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `coracle envtest`.
#[derive(Debug, Args)]
pub struct EnvtestArgs {
    /// The kubectl to put beside the servers; default: that on PATH.
    #[arg(long, global = true, value_name = "FILE")]
    pub kubectl: Option<PathBuf>,
    /// What to do.
    #[command(subcommand)]
    pub command: EnvtestCommand,
}

/// The ways by which envtest finds its servers.
#[derive(Debug, Subcommand)]
pub enum EnvtestCommand {
    /// Make a directory for KUBEBUILDER_ASSETS, and print its path.
    Assets {
        /// The directory; made where it is not there.
        dir: PathBuf,
    },
    /// Offer the same on loopback for `setup-envtest --index URL`, and print that URL.
    Serve {
        /// Port of the index; 0 chooses one.
        #[arg(long, default_value_t = 0)]
        port: u16,
        /// Offer them under this version of Kubernetes too, such as 1.33.0, for a project that asks for it.
        #[arg(long = "as-version", value_name = "VERSION", value_parser = version)]
        versions: Vec<String>,
    },
}

/// Normalises a version to `vMAJOR.MINOR.PATCH`.
fn version(text: &str) -> Result<String, &'static str> {
    let numbers: Result<Vec<u16>, _> = text.trim_start_matches('v').split('.').map(str::parse).collect();
    match numbers.as_deref() {
        Ok([major, minor]) => Ok(format!("v{major}.{minor}.0")),
        Ok([major, minor, patch]) => Ok(format!("v{major}.{minor}.{patch}")),
        _ => Err("it is no version such as 1.33.0"),
    }
}

//! `coracle run` and `coracle app runs`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `coracle run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// .wasm file, project directory or image to run outside any application [default: the job in coracle.toml].
    #[arg(value_name = "FILE|DIR|IMAGE")]
    pub source: Option<String>,
    /// Run this job application.
    #[arg(long, short, value_name = "NAME", conflicts_with = "source")]
    pub app: Option<String>,
    /// Namespace to run in [default: from coracle.toml or the kubeconfig].
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// Give the module network access.
    #[arg(long, requires = "source")]
    pub network: bool,
    /// The variables and limits.
    #[command(flatten)]
    pub limits: RunLimits,
    /// Send a file, or the regular files in a directory, to the run's working directory (repeatable).
    ///
    /// NAME is the path that the run sees. It defaults to PATH, or to its last component if PATH is absolute or contains
    /// `..`. `--file .=DIR` sends the contents of DIR to the working directory itself.
    #[arg(long = "file", value_name = "[NAME=]PATH")]
    pub files: Vec<String>,
    /// Download the files that the run leaves in /output to this directory.
    #[arg(long, value_name = "DIR", conflicts_with = "detach")]
    pub output_dir: Option<PathBuf>,
    /// Replace files that exist in the output directory.
    #[arg(long, requires = "output_dir", conflicts_with = "detach")]
    pub overwrite: bool,
    /// Print the name of the run instead of waiting for it. `coracle app runs show` prints its output.
    #[arg(long, short)]
    pub detach: bool,
    /// File of up to 1 MiB to use as the standard input of a detached run; `-` means stdin.
    #[arg(long, value_name = "FILE", requires = "detach")]
    pub input: Option<PathBuf>,
    /// Repeat a detached run up to this many times after a failure.
    #[arg(long, value_name = "COUNT", requires = "detach")]
    pub retries: Option<u8>,
    /// How long a detached run and its output are retained after it has finished [default: 1h].
    #[arg(long, value_name = "DURATION", requires = "detach")]
    pub retention: Option<String>,
    /// Start no new run if you have already started one with this key.
    #[arg(long, value_name = "KEY", requires = "detach")]
    pub idempotency_key: Option<String>,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: super::ClusterArgs,
    /// Arguments to pass to the module.
    #[arg(last = true)]
    pub arguments: Vec<String>,
}

/// The flags that `coracle run` and `coracle app exec` share.
#[derive(Debug, Args)]
pub struct RunLimits {
    /// Set an environment variable (repeatable).
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// Memory limit, e.g. `128Mi` [default: the application's, or 256Mi for a module].
    #[arg(long, value_name = "QUANTITY")]
    pub memory: Option<String>,
    /// CPU limit, e.g. `500m`.
    #[arg(long, value_name = "QUANTITY")]
    pub cpu: Option<String>,
    /// Stop the run after this long [default: the application's time limit or 24h, or 10m for a module].
    #[arg(long, value_name = "DURATION")]
    pub time_limit: Option<String>,
}

/// `coracle app runs`.
#[derive(Debug, Subcommand)]
pub enum RunsCommand {
    /// List runs that have not expired, newest first.
    List,
    /// Wait for a run to finish, print its output, and exit with its exit code.
    ///
    /// With `-o json`, describes the run, and waits for it only with `--output-dir`.
    Show {
        /// Name of the run.
        run: String,
        /// Download the files that the run has left in /output to this directory.
        #[arg(long, value_name = "DIR")]
        output_dir: Option<PathBuf>,
        /// Replace files that exist in the output directory.
        #[arg(long, requires = "output_dir")]
        overwrite: bool,
    },
    /// Stop a run.
    Cancel {
        /// Name of the run.
        run: String,
    },
}

//! Drop-in replacements selected by the program name: `etcd` and `kube-apiserver` for envtest; `k3s` and
//! `ctr` for Testcontainers; and `kind`, with the `docker` commands for its nodes. Each accepts the original's command line. [`envtest`] implements
//! `coracle cluster envtest`, which provides the binary under the first two names.
//!
//! The `coracle` binary calls [`run`], and provides the commands that it shares with the drop-ins as a [`Cli`].

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod docker;
mod emulated_version;
pub mod envtest;
mod etcd;
mod flags;
mod k3s;
mod kind;
mod kube_apiserver;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use coracle_cli_support::lifecycle::shutdown_signal;
use coracle_named_clusters::named::Named;
use coracle_store::EmbeddedConfig;
use futures::future::LocalBoxFuture;

pub use kind::config::Config as KindConfig;

/// How often an envtest server checks that its parent test process is still alive.
const PARENT_POLL: Duration = Duration::from_millis(200);

/// The operations of the `coracle` command that drop-ins delegate to.
pub trait Cli {
    /// Runs `task` on the control plane's runtime.
    fn block_on(&self, task: LocalBoxFuture<'_, Result<()>>) -> Result<()>;

    /// Runs a standalone store without certificates until `shutdown` completes.
    fn run_store(
        &self,
        shutdown: LocalBoxFuture<'_, Result<()>>,
        config: EmbeddedConfig,
        api: coracle_store::etcd::Config,
        metrics_address: Option<SocketAddr>,
    ) -> Result<()>;

    /// Runs `coracle image` on the image store in `data_dir`, and prints its results.
    fn run_image_command(&self, data_dir: PathBuf, command: ImageCommand) -> Result<()>;

    /// Imports an archive into the cluster that uses `data_dir`. Returns the names of the images.
    fn load_images(&self, data_dir: &Path, archive: &Path) -> Result<Vec<String>>;

    /// Returns an archive of the image that `coracle build` stored under this name, if there is one.
    fn export_built_image(&self, name: &str) -> Result<Option<tempfile::NamedTempFile>>;

    /// Compiles a loaded image into the cluster's code cache.
    fn compile_image(&self, cluster: &Named, name: &str) -> Result<()>;

    /// Stops or starts a node of the cluster that uses `data_dir`.
    fn set_node_running(&self, data_dir: &Path, node: &str, is_running: bool) -> Result<()>;

    /// Saves the diagnostics of a cluster, and returns their directory.
    fn dump(&self, cluster: &Named, output: &Path) -> Result<PathBuf>;
}

/// The subcommands of `coracle image` that `ctr` maps to.
#[derive(Debug)]
pub enum ImageCommand {
    /// Imports this archive.
    Load(PathBuf),
    /// Lists the images.
    List,
}

/// Dispatches on the program name in `arguments[0]`. Returns `None` if invoked as Coracle itself.
#[must_use]
pub fn run(arguments: &[OsString], cli: &dyn Cli) -> Option<Result<()>> {
    let (program, rest) = arguments.split_first()?;
    match Path::new(program).file_name()?.to_str()? {
        "etcd" => Some(etcd::run(rest, cli)),
        "kube-apiserver" => Some(kube_apiserver::run(rest, cli)),
        "docker" => docker::run(rest, cli),
        "kubectl" => Some(envtest::missing_kubectl()),
        "k3s" => Some(k3s::run(rest, cli)),
        "ctr" => Some(k3s::ctr::run(rest, cli)),
        name if kind::matches_name(name) => Some(kind::run(rest, cli)),
        // The entry point of an image is `coracle`, whatever arguments it gets.
        _ if k3s::matches_arguments(rest) => Some(k3s::run(rest, cli)),
        _ => None,
    }
}

/// Waits for a shutdown signal or for the current parent process to exit. envtest puts its servers in their
/// own process groups, so they get no signal when a test is killed.
fn shutdown_signal_or_orphaned() -> impl Future<Output = Result<()>> {
    let parent = rustix::process::getppid();
    async move {
        let orphaned = async {
            while rustix::process::getppid() == parent {
                tokio::time::sleep(PARENT_POLL).await;
            }
        };
        tokio::select! {
            signaled = shutdown_signal() => signaled,
            () = orphaned => Ok(()),
        }
    }
}

//! Connects the drop-ins to the commands that they delegate to.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use coracle_bootstrap::renewal::CertRenewer;
use coracle_drop_ins::Cli;
use coracle_named_clusters::named::Named;
use coracle_store::{EmbeddedConfig, etcd};
use futures::future::LocalBoxFuture;

use super::{block_on, cluster, image, store};
use crate::cli::{
    ClusterArgs, ControlCommand, DataDirArg, FaultCommand, ImageArgs, ImageCommand, KubeconfigFlag,
};

/// Runs the drop-in that the program name in `arguments[0]` selects. Returns `None` if invoked as Coracle itself.
#[must_use]
pub fn run(arguments: &[OsString]) -> Option<Result<()>> {
    coracle_drop_ins::run(arguments, &Commands)
}

/// This binary's commands.
pub(super) struct Commands;

impl Cli for Commands {
    fn block_on(&self, task: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
        block_on(task)
    }

    fn run_store(
        &self,
        shutdown: LocalBoxFuture<'_, Result<()>>,
        config: EmbeddedConfig,
        api: etcd::Config,
        metrics_address: Option<SocketAddr>,
    ) -> Result<()> {
        block_on(store::run_until(shutdown, config, api, CertRenewer::default(), metrics_address))
    }

    fn run_image_command(&self, data_dir: PathBuf, command: coracle_drop_ins::ImageCommand) -> Result<()> {
        let command = match command {
            coracle_drop_ins::ImageCommand::Load(file) => ImageCommand::Load { file, reference: None },
            coracle_drop_ins::ImageCommand::List => ImageCommand::Ls,
        };
        block_on(image::run(ImageArgs { cluster: cluster_in(data_dir), command }))
    }

    fn load_images(&self, data_dir: &Path, archive: &Path) -> Result<Vec<String>> {
        cluster::block_on(image::load_into(data_dir, archive, None))
    }

    fn export_built_image(&self, name: &str) -> Result<Option<tempfile::NamedTempFile>> {
        image::built::export(name)
    }

    fn compile_image(&self, cluster: &Named, name: &str) -> Result<()> {
        cluster::block_on(image::compile_for(&cluster.running()?.ready, name))
    }

    fn set_node_running(&self, data_dir: &Path, node: &str, is_running: bool) -> Result<()> {
        let name = node.to_owned();
        let command =
            if is_running { FaultCommand::NodeUp { name } } else { FaultCommand::NodeDown { name } };
        block_on(super::controls::run(ControlCommand::Fault {
            cluster: cluster_in(data_dir.to_owned()),
            command,
        }))
    }

    fn dump(&self, cluster: &Named, output: &Path) -> Result<PathBuf> {
        cluster::dump_named(cluster, output)
    }
}

/// Selects the cluster that uses `data_dir`, whatever the current context is.
fn cluster_in(data_dir: PathBuf) -> ClusterArgs {
    let kubeconfig = KubeconfigFlag { prefers_data_dir: true, ..KubeconfigFlag::default() };
    ClusterArgs { dir: DataDirArg { data_dir }, kubeconfig }
}

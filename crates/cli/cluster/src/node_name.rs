//! The node name of a process that has joined another server, whose node is already called `node-1`.
//!
//! The name is saved, because volumes belong to it, and later starts need neither `--join` nor the same host name.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_client::Api;
use coracle_hint::WithHint as _;
use coracle_objects::node_registration::is_node_name;
use coracle_server::Server;
use coracle_server::membership::Peering;
use coracle_util::durable;
use k8s_openapi::api::core::v1::Node;

use crate::config::ClusterConfig;

const FILE: &str = "node-name";
/// The state directory of the first node, whatever its name is.
const FIRST_NODE_DIR: &str = "node-1";

/// Returns the saved name, or saves the server's name if it has just joined. `None` if the nodes have the default names.
pub(crate) async fn load_or_save(
    config: &ClusterConfig,
    dir: &Path,
    server: &Server,
) -> Result<Option<String>> {
    let path = dir.join(FILE);
    match std::fs::read_to_string(&path) {
        Ok(text) => {
            let name = text.trim();
            let hint = "restore the node's name in that file, from the output of `kubectl get nodes`";
            ensure!(is_node_name(name), anyhow!("{} is corrupt", path.display()).hint(hint));
            return Ok(Some(name.to_owned()));
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error).with_context(|| format!("failed to read {}", path.display())),
    }

    // The first server also uses `--join`, to repair its store.
    if !matches!(config.peering, Peering::Join(..)) || dir.join(FIRST_NODE_DIR).try_exists()? {
        return Ok(None);
    }

    let name = &config.name;
    ensure!(is_node_name(name), anyhow!("invalid node name {name:?}").hint("choose another with --name"));
    let existing = Api::<Node>::all(server.admin_client()).get_metadata_opt(name).await;
    ensure!(
        existing.context("failed to check the node name")?.is_none(),
        anyhow!("the cluster already has a node named {name}")
            .hint("choose another name with --name, or delete that Node if this machine replaces it")
    );
    durable::write(&path, format!("{name}\n"))
        .with_context(|| format!("failed to write {}", path.display()))?;
    Ok(Some(name.clone()))
}

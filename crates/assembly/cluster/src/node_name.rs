//! The node name of a process that has joined another server, whose node is already called `node-1`.
//!
//! The name is saved, because volumes belong to it, and later starts need neither `--join` nor the same host name.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;
use coracle_objects::node_registration::is_node_name;
use coracle_server::membership::{JoinTarget, MemberRecord, Peering};
use coracle_util::durable;

use crate::config::ClusterConfig;

const FILE: &str = "node-name";

/// Sets the saved name. If the server is about to join a cluster, saves its name for the node instead.
pub(crate) fn configure(config: &mut ClusterConfig, dir: &Path) -> Result<()> {
    let path = dir.join(FILE);

    // `--join` is also set on later starts, and on a first server that repairs its store.
    if let Peering::Join(_, JoinTarget::Remote { has_node, .. }) = &mut config.peering
        && MemberRecord::load(dir)?.is_none()
        && !dir.join("store").try_exists()?
    {
        let name = &config.name;
        ensure!(is_node_name(name), anyhow!("invalid node name {name:?}").hint("choose another with --name"));
        durable::write(&path, format!("{name}\n"))
            .with_context(|| format!("failed to write {}", path.display()))?;
        *has_node = true;
    }

    config.first_node_name = load(&path)?;
    Ok(())
}

fn load(path: &Path) -> Result<Option<String>> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("failed to read {}", path.display())),
    };
    let name = text.trim();
    let hint = "restore the node's name in that file, from the output of `kubectl get nodes`";
    ensure!(is_node_name(name), anyhow!("{} is corrupt", path.display()).hint(hint));
    Ok(Some(name.to_owned()))
}

//! Applies `--node-taint` to a Node that exists before its kubelet registers, as it does after a join.

use coracle_client::Api;
use coracle_objects::node_registration::add_taints;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::config::Config;

/// Adds the configured taints to `node`. Once a node has registered, the API server forbids this, which is logged.
pub(super) async fn register(api: &Api<Node>, config: &Config, node: &Node) -> Result<(), kube::Error> {
    let stored = node.spec.as_ref().and_then(|spec| spec.taints.clone());
    let mut taints = stored.clone();
    add_taints(&mut taints, &config.settings.taints);
    if taints != stored {
        let version = &node.metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": version}, "spec": {"taints": taints}});
        match api.patch(&config.node_name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 403 => taints = stored,
            Err(error) => return Err(error),
        }
    }
    for taint in &config.settings.taints {
        let mut applied = taints.iter().flatten();
        if !applied.any(|existing| {
            existing.key == taint.key && existing.value == taint.value && existing.effect == taint.effect
        }) {
            let key = &taint.key;
            tracing::warn!(%key, "--node-taint does not change a registered node; use `kubectl taint node`");
        }
    }
    Ok(())
}

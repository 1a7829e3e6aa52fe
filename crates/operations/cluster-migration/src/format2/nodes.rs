//! Nodes, and the kinds that no longer exist.
//!
//! In the earlier build, any node could be autonomous. Now only a device can, so such Nodes become devices. They get no
//! taint and no list of namespaces, so that they keep running the same pods.

use anyhow::{Context as _, Result};
use coracle_client::Api;
use coracle_objects::{autonomy, device};
use coracle_store::{KeyRange, Kv, RangeRequest};
use k8s_openapi::api::core::v1::Node;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

/// Labels each autonomous Node as a device. The previous version ignores that label.
pub(crate) async fn prepare(client: &kube::Client) -> Result<()> {
    let nodes = Api::<Node>::all(client.clone());
    let selector = format!("{}=true,{}!=true", autonomy::LABEL, device::LABEL);
    let listed = nodes.list_metadata(&ListParams::default().labels(&selector)).await;

    // One Node that a webhook rejects must not keep the others offline.
    let mut result = Ok(());
    for node in listed.context("failed to list the autonomous nodes")?.items {
        let name = node.metadata.name.unwrap_or_default();
        // The UID keeps the label from a later Node of that name.
        let patch = json!({"metadata": {"uid": node.metadata.uid, "labels": {device::LABEL: "true"}}});
        match nodes.patch_metadata(&name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(_) => tracing::info!(node = name, "labeled an autonomous node as a device"),
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => {
                result = Err(
                    anyhow::Error::new(error).context(format!("failed to label node {name} as a device"))
                );
            }
        }
    }
    result
}

/// Describes each stored object that has no equivalent, with its remedy.
pub(crate) async fn blockers(kv: &dyn Kv) -> Result<Vec<String>> {
    let prefix = coracle_apiserver::key_prefix("admission.coracle.dev", "wasmadmissionpolicies");
    let request = RangeRequest { keys_only: true, ..RangeRequest::new(KeyRange::prefix(prefix.clone())) };
    let policies = kv.range(request).await.context("failed to list the WasmAdmissionPolicies")?;

    let names = policies.kvs.iter().filter_map(|entry| entry.key.strip_prefix(prefix.as_bytes()));
    Ok(names.map(|name| describe_policy(&String::from_utf8_lossy(name))).collect())
}

fn describe_policy(name: &str) -> String {
    format!(
        "WasmAdmissionPolicy {name} would no longer be enforced: with the previous version, replace it with a \
         ValidatingAdmissionPolicy, a MutatingAdmissionPolicy or a webhook, and run \
         `kubectl delete wasmadmissionpolicy {name}`"
    )
}

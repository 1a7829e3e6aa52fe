//! A node may create its own MachineUpgrade and write its status. An order in the spec could make it a canary.

use coracle_api::meta;
use coracle_api::status::Status;
use coracle_upgrade_types::MachineId;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation};

/// Returns why a node may not write a MachineUpgrade. A new one gets no content but its owner, the Node.
///
/// # Errors
/// If the Node cannot be read.
pub(super) async fn admit(
    node: &str,
    attributes: &Attributes<'_>,
    object: &mut Value,
    handles: &Handles,
) -> Result<Option<String>, Status> {
    let name = MachineId::Node(node).object_name();
    if meta::name(object) != name {
        return Ok(Some(format!("node {node:?} can only write the MachineUpgrade {name:?}")));
    }
    if attributes.subresource == "status" {
        return Ok(None);
    }
    if attributes.operation != Operation::Create {
        return Ok(Some(format!("node {node:?} can only update the status of its MachineUpgrade")));
    }

    let own = handles.lister.get_cached_or_latest("", "nodes", "", node).await?.and_then(|own| own.value());
    let Some(own) = own else { return Ok(Some(format!("node {node:?} does not exist"))) };
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": node, "uid": meta::uid(&own)});
    *object = json!({
        "apiVersion": object["apiVersion"],
        "kind": object["kind"],
        "metadata": {"name": name, "ownerReferences": [owner]},
    });
    Ok(None)
}

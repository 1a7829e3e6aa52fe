//! Devices: a pod reaches a [device] only if it is meant for it, whoever assigns it. Only a device can be autonomous.
//!
//! The Node authorizer, the registry and the key-value stores all derive a node's access from its pods.

use coracle_api::meta::{self, text};
use coracle_api::status::Status;
use coracle_json::FromJson as _;
use coracle_objects::autonomy;
use coracle_objects::device::{self, Exclusion};
use coracle_objects::well_known::MIRROR;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::Value;

use crate::admission::{Attributes, Handles, Operation, Plugin};

/// The plugin.
pub(super) struct Devices;

impl Plugin for Devices {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        match attributes.operation {
            Operation::Create if attributes.row.is("", "pods") => {
                matches!(attributes.subresource, "" | "binding")
            }
            Operation::Create | Operation::Update => attributes.row.is("", "nodes"),
            Operation::Delete | Operation::Connect => false,
        }
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let denial = if attributes.row.is("", "nodes") {
                autonomy_denial(object)
            } else {
                placement_denial(attributes, object, handles).await?
            };
            match denial {
                Some(reason) => Err(attributes.forbidden(reason)),
                None => Ok(()),
            }
        })
    }
}

/// Whether a Node has a label with the value `true`.
pub(super) fn has_label(node: &Value, key: &str) -> bool {
    meta::labels(node).and_then(|labels| labels.get(key)).is_some_and(|value| value == "true")
}

fn autonomy_denial(node: &Value) -> Option<String> {
    if !has_label(node, autonomy::LABEL) || has_label(node, device::LABEL) {
        return None;
    }
    Some(format!("only a device can be autonomous: {} requires the label {}", autonomy::LABEL, device::LABEL))
}

/// Returns why a new pod or a Binding may not name its node.
async fn placement_denial(
    attributes: &Attributes<'_>,
    object: &Value,
    handles: &Handles,
) -> Result<Option<String>, Status> {
    let is_binding = attributes.subresource == "binding";
    let name = if is_binding { text(&object["target"], "name") } else { text(&object["spec"], "nodeName") };
    if name.is_empty() {
        return Ok(None);
    }
    let node = handles.lister.get_cached_or_latest("", "nodes", "", name).await?;
    let Some(node) = node.filter(|node| node.attributes.label(device::LABEL) == Some("true")) else {
        return Ok(None);
    };
    let node = Node::from_value(&node.value().unwrap_or_default()).map_err(Status::internal)?;

    let pod = if is_binding {
        let stored = handles.lister.get_latest_served("pods", attributes.namespace, attributes.name).await?;
        Pod::from_value(&stored)
    } else {
        Pod::from_value(object)
    };
    let spec = pod.map_err(Status::internal)?.spec.unwrap_or_default();
    // A mirror pod describes what the node already runs, and cannot refer to Secrets.
    let is_mirror = !is_binding && meta::annotation(object, MIRROR).is_some();
    let is_opted_in = is_mirror || device::opts_in(spec.tolerations.as_deref());

    Ok(device::exclusion(&node, attributes.namespace, is_opted_in).map(|exclusion| match exclusion {
        Exclusion::Namespace => {
            format!("device {name:?} does not serve namespace {:?}", attributes.namespace)
        }
        Exclusion::Toleration => {
            format!("node {name:?} is a device: the pod needs a toleration with the key {}", device::TAINT)
        }
    }))
}

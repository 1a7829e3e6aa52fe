//! PodTopologyLabels: a pod carries the zone and the region of its node as labels.

use coracle_api::Version;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, get_or_insert};

const LABELS: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];
/// The first release that enables the plugin by default.
const ENABLED_SINCE: Version = Version::v1(35);

/// The plugin.
pub(super) struct PodTopologyLabels;

impl Plugin for PodTopologyLabels {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.operation == Operation::Create
            && matches!(attributes.subresource, "" | "binding")
            && attributes.row.is("", "pods")
            && attributes.row.release() >= ENABLED_SINCE
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            // A Binding's labels are copied to the pod.
            let name = match attributes.subresource {
                "" => &object["spec"]["nodeName"],
                _ if object["target"]["kind"] == "Node" => &object["target"]["name"],
                _ => return Ok(()),
            };
            let name = name.as_str().unwrap_or_default();
            if name.is_empty() {
                return Ok(());
            }
            if let Some(node) = handles.lister.get_cached_or_latest("", "nodes", "", name).await? {
                copy_topology_labels(|name| node.attributes.label(name), object);
            }
            Ok(())
        })
    }
}

/// Copies a node's topology labels to `object`, overwriting existing values.
fn copy_topology_labels<'a>(label: impl Fn(&str) -> Option<&'a str>, object: &mut Value) {
    let found = LABELS.into_iter().filter_map(|name| Some((name, label(name)?)));
    for (name, value) in found {
        let labels = get_or_insert(object, "metadata", json!({}))
            .and_then(|metadata| get_or_insert(metadata, "labels", json!({})));
        if let Some(labels) = labels.and_then(Value::as_object_mut) {
            labels.insert(name.to_owned(), value.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_only_topology_labels() {
        let node = |name: &str| (name == "topology.kubernetes.io/zone").then_some("z");
        let mut pod = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "own", "a": "b"}}});
        copy_topology_labels(node, &mut pod);
        assert_eq!(pod["metadata"]["labels"], json!({"topology.kubernetes.io/zone": "z", "a": "b"}));
        let mut bare = json!({"metadata": {}});
        copy_topology_labels(|_| None, &mut bare);
        assert_eq!(bare, json!({"metadata": {}}));
    }
}

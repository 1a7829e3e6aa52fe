//! Fake nodes whose Node was created through the API. As with KWOK, the Node's creator decides its labels,
//! taints and resources, and the kubelet only fills in what is missing.

use coracle_objects::well_known::FAKE_NODE;
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Value, json};

use crate::fake_spec::PODS_MAX;
use crate::plan::{NodeFacts, quantity};

/// The patch that adds the kubelet's `own` metadata to the `declared` Node, and to no successor of that name.
pub(super) fn metadata_patch(own: &Node, declared: &Node) -> Value {
    let is_declared = |key: &str| declared.metadata.labels.as_ref().is_some_and(|all| all.contains_key(key));
    let mut labels = own.metadata.labels.clone().unwrap_or_default();
    labels.retain(|key, _| key == FAKE_NODE || !is_declared(key));
    json!({ "metadata": {
        "uid": declared.metadata.uid,
        "labels": labels,
        "annotations": own.metadata.annotations,
    }})
}

/// Replaces the default resources in `status` with those of the stored Node. A resource that is declared only
/// as capacity or only as allocatable is both. Allocatable pods are limited to the node's pod addresses.
pub(super) fn keep_resources(status: &mut NodeStatus, stored: Option<&NodeStatus>) {
    let Some(stored) = stored else { return };
    let capacity = status.capacity.get_or_insert_default();
    capacity.extend(stored.allocatable.clone().unwrap_or_default());
    capacity.extend(stored.capacity.clone().unwrap_or_default());
    let mut allocatable = capacity.clone();
    allocatable.extend(stored.allocatable.clone().unwrap_or_default());
    if allocatable.get("pods").and_then(quantity::units) > Some(PODS_MAX.into()) {
        allocatable.insert("pods".to_owned(), Quantity(PODS_MAX.to_string()));
    }
    status.allocatable = Some(allocatable);
}

/// Makes pod admission follow the Node's allocatable resources. Missing ones are not checked.
pub(super) fn set_allocatable(facts: &mut NodeFacts, node: &Node) {
    let amount = |name: &str| node.status.as_ref()?.allocatable.as_ref()?.get(name);
    facts.allocatable_cpu_milli = amount("cpu").and_then(quantity::milli).unwrap_or(0);
    facts.allocatable_memory = amount("memory").and_then(quantity::units).unwrap_or(0);
    facts.allocatable_ephemeral = amount("ephemeral-storage").and_then(quantity::units).unwrap_or(0);
}

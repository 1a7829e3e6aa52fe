//! Whether a workload depends on autonomous nodes, which cannot activate it while they are offline.

use std::sync::Arc;

use coracle_objects::autonomy::is_autonomous;
use coracle_objects::node_selector::matches_required;
use coracle_objects::storage::matching::is_reachable;
use coracle_objects::taint::tolerates;
use coracle_objects::{device, object};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PodSpec};

/// The prefix of the taints for temporary node conditions.
const CONDITION_TAINTS: &str = "node.kubernetes.io/";

/// The fields of a pod template that select nodes; `None` if it has none.
pub(super) fn constraints(spec: &PodSpec) -> Option<Box<PodSpec>> {
    let constraints = PodSpec {
        node_name: spec.node_name.clone(),
        node_selector: spec.node_selector.clone(),
        affinity: spec.affinity.clone(),
        tolerations: spec.tolerations.clone(),
        ..PodSpec::default()
    };
    (constraints != PodSpec::default()).then(|| Box::new(constraints))
}

/// The names of the claims that a pod template mounts.
pub(super) fn claims(spec: &PodSpec) -> Vec<String> {
    let sources = spec.volumes.iter().flatten().filter_map(|volume| volume.persistent_volume_claim.as_ref());
    sources.map(|source| source.claim_name.clone()).collect()
}

/// The names of the claims that a StatefulSet creates for its first pod.
pub(super) fn first_claims(set: &StatefulSet) -> Vec<String> {
    let ordinal = set.spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0);
    let templates = set.spec.volume_claim_templates.iter().flatten();
    templates
        .map(|template| {
            format!("{}-{}-{ordinal}", object::name(&template.metadata), object::name(&set.metadata))
        })
        .collect()
}

/// Whether a pod with these constraints and volumes fits at least one node, and only autonomous ones.
#[must_use]
pub fn fits_only_autonomous_nodes(
    namespace: &str,
    constraints: Option<&PodSpec>,
    volumes: &[Arc<PersistentVolume>],
    nodes: &[Arc<Node>],
) -> bool {
    let unconstrained = PodSpec::default();
    let spec = constraints.unwrap_or(&unconstrained);
    let mut candidates = nodes
        .iter()
        .filter(|node| fits(namespace, spec, node) && volumes.iter().all(|volume| is_reachable(volume, node)))
        .peekable();
    candidates.peek().is_some() && candidates.all(|node| is_autonomous(node))
}

fn fits(namespace: &str, spec: &PodSpec, node: &Node) -> bool {
    if device::exclusion(node, namespace, device::opts_in(spec.tolerations.as_deref())).is_some() {
        return false;
    }
    if let Some(name) = spec.node_name.as_deref().filter(|name| !name.is_empty()) {
        return name == object::name(&node.metadata);
    }
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let mut lasting =
        taints.filter(|taint| taint.effect != "PreferNoSchedule" && !taint.key.starts_with(CONDITION_TAINTS));
    matches_required(spec, node)
        && lasting
            .all(|taint| spec.tolerations.iter().flatten().any(|toleration| tolerates(toleration, taint)))
}

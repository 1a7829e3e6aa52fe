//! VolumeZone: a volume with zone or region labels can be used only there. Nodes without such labels can use any.

use coracle_objects::storage::claim::{pod_claim_names, volume_of};

use crate::cluster::Cluster;
use crate::framework::{
    CycleState, EventMask, ExtensionPoints, Filter, Plugin, PreFilter, PreFiltered, Rejection,
};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::topology_labels::ZONE;

const NAME: &str = "VolumeZone";
const CONFLICT: &str = "node(s) had no available volume zone";
const REGION: &str = "topology.kubernetes.io/region";
/// Each label, and its current name.
const LABELS: [(&str, &str); 4] = [
    (ZONE, ZONE),
    (REGION, REGION),
    ("failure-domain.beta.kubernetes.io/zone", ZONE),
    ("failure-domain.beta.kubernetes.io/region", REGION),
];
/// Separates the zones of a volume that is in several.
const SEPARATOR: &str = "__";

/// The plugin.
pub(super) struct VolumeZone;

/// A label of one of the pod's volumes.
struct Requirement {
    key: &'static str,
    current_key: &'static str,
    values: String,
}

impl Plugin for VolumeZone {
    fn name(&self) -> &'static str {
        NAME
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.pre_filter.push(self);
        points.filter.push(self);
    }

    fn interest(&self) -> EventMask {
        EventMask::STORAGE | EventMask::NODE_ADDED | EventMask::NODE_LABELS
    }
}

impl PreFilter for VolumeZone {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        cluster: &Cluster,
    ) -> Result<PreFiltered, Rejection> {
        let storage = cluster.storage();
        let mut requirements = Vec::new();
        for name in pod_claim_names(&pod.pod) {
            let volume =
                storage.claim(pod.namespace(), &name).and_then(|claim| storage.volume(volume_of(claim)));
            let Some(labels) = volume.and_then(|volume| volume.metadata.labels.as_ref()) else { continue };
            for (key, current_key) in LABELS {
                requirements.extend(labels.get(key).cloned().map(|values| Requirement {
                    key,
                    current_key,
                    values,
                }));
            }
        }
        if requirements.is_empty() {
            return Ok(PreFiltered::Skip);
        }
        state.write(NAME, requirements);
        Ok(PreFiltered::Any)
    }
}

impl Filter for VolumeZone {
    fn filter(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        if LABELS.iter().all(|(key, _)| node.label(key).is_none()) {
            return Ok(());
        }
        for Requirement { key, current_key, values } in
            state.read::<Vec<Requirement>>(NAME).into_iter().flatten()
        {
            let value = node.label(key).or_else(|| node.label(current_key));
            if !values.split(SEPARATOR).any(|allowed| Some(allowed) == value) {
                return Err(Rejection::unresolvable(NAME, CONFLICT));
            }
        }
        Ok(())
    }
}

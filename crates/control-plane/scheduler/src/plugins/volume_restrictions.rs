//! VolumeRestrictions: a `ReadWriteOncePod` claim cannot be used by a second pod.

use std::collections::BTreeSet;

use coracle_objects::storage::claim::pod_claim_names;

use crate::cluster::Cluster;
use crate::framework::{
    ClusterEvent, CycleState, EventMask, ExtensionPoints, Filter, Plugin, PreFilter, PreFiltered, Rejection,
};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

const NAME: &str = "VolumeRestrictions";
const IN_USE: &str =
    "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";

/// The plugin.
pub(super) struct VolumeRestrictions;

/// Names of the pod's `ReadWriteOncePod` claims.
struct Exclusive(BTreeSet<String>);

impl Plugin for VolumeRestrictions {
    fn name(&self) -> &'static str {
        NAME
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.pre_filter.push(self);
        points.filter.push(self);
    }

    fn interest(&self) -> EventMask {
        EventMask::POD_LEFT
    }

    fn hint(&self, pod: &PodInfo, event: &ClusterEvent<'_>) -> bool {
        let ClusterEvent::PodLeft(gone) = event else { return false };
        gone.namespace() == pod.namespace()
            && pod_claim_names(&gone.pod).any(|released| pod_claim_names(&pod.pod).any(|own| own == released))
    }
}

impl PreFilter for VolumeRestrictions {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        cluster: &Cluster,
    ) -> Result<PreFiltered, Rejection> {
        let is_exclusive = |name: &String| {
            let claim = cluster.storage().claim(pod.namespace(), name);
            let spec = claim.and_then(|claim| claim.spec.as_ref());
            spec.is_some_and(|spec| spec.access_modes.iter().flatten().any(|mode| mode == "ReadWriteOncePod"))
        };
        let exclusive: BTreeSet<String> = pod_claim_names(&pod.pod).filter(is_exclusive).collect();
        if exclusive.is_empty() {
            return Ok(PreFiltered::Skip);
        }
        // The pod that uses the claim may be on any node.
        let in_use = cluster.nodes_from(0).any(|node| uses_any_claim(node, pod, &exclusive));
        if !in_use {
            return Ok(PreFiltered::Skip);
        }
        state.write(NAME, Exclusive(exclusive));
        Ok(PreFiltered::Any)
    }
}

impl Filter for VolumeRestrictions {
    fn filter(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        match state.read::<Exclusive>(NAME) {
            Some(Exclusive(claims)) if uses_any_claim(node, pod, claims) => Err(Rejection::new(NAME, IN_USE)),
            Some(_) => Err(Rejection::unresolvable(NAME, IN_USE)),
            None => Ok(()),
        }
    }
}

fn uses_any_claim(node: &NodeInfo, pod: &PodInfo, claims: &BTreeSet<String>) -> bool {
    let mut others = node.pods().filter(|other| other.namespace() == pod.namespace() && other.uid != pod.uid);
    others.any(|other| pod_claim_names(&other.pod).any(|name| claims.contains(&name)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use coracle_test_support::builders::{MakeNode, MakePod, claim};
    use serde_json::json;

    use super::*;
    use crate::testing::{MakeNodeExt as _, MakePodExt as _};

    #[test]
    fn enforces_read_write_once_pod() {
        let run = |mode: &str, used: bool| {
            let mut cluster = Cluster::default();
            let first = MakePod::new("first").namespace("ns").claim("c");
            let node = MakeNode::new("a");
            if used { node.pod(first) } else { node }.add_to(&mut cluster);
            let claim = claim("c", json!({"accessModes": [mode]}));
            cluster.storage_mut().set_claim("ns", "c", Some(Arc::new(claim)));
            let second = MakePod::new("second").namespace("ns").claim("c").info();
            let mut state = CycleState::default();
            let found = VolumeRestrictions.pre_filter(&mut state, &second, &cluster).unwrap();
            let node = cluster.node("a").unwrap();
            found == PreFiltered::Skip || VolumeRestrictions.filter(&state, &second, node).is_ok()
        };
        assert!(run("ReadWriteOnce", true));
        assert!(run("ReadWriteOncePod", false));
        assert!(!run("ReadWriteOncePod", true));
    }
}

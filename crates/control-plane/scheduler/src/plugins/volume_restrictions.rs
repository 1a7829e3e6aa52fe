//! VolumeRestrictions: a `ReadWriteOncePod` claim cannot be used by a second pod, and the pods on a node can share
//! an inline disk only to read it.

use std::collections::BTreeSet;

use coracle_objects::storage::claim::pod_claim_names;
use k8s_openapi::api::core::v1::Volume;

use crate::cluster::Cluster;
use crate::framework::{
    ClusterEvent, CycleState, EventMask, ExtensionPoints, Filter, Plugin, PreFilter, PreFiltered, Rejection,
};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

const NAME: &str = "VolumeRestrictions";
const IN_USE: &str =
    "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";
const DISK_CONFLICT: &str = "node(s) had no available disk";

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
        EventMask::POD_LEFT | EventMask::NODE_ADDED
    }

    fn hint(&self, pod: &PodInfo, event: &ClusterEvent<'_>) -> bool {
        if disks(pod).next().is_some() {
            return true;
        }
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
        // The pod that uses the claim may be on any node.
        if !exclusive.is_empty() && cluster.nodes_from(0).any(|node| uses_any_claim(node, pod, &exclusive)) {
            state.write(NAME, Exclusive(exclusive));
        } else if disks(pod).next().is_none() {
            return Ok(PreFiltered::Skip);
        }
        Ok(PreFiltered::Any)
    }
}

impl Filter for VolumeRestrictions {
    fn filter(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        if disks(pod).any(|disk| node.pods().flat_map(disks).any(|used| disk.conflicts_with(&used))) {
            return Err(Rejection::new(NAME, DISK_CONFLICT));
        }
        match state.read::<Exclusive>(NAME) {
            Some(Exclusive(claims)) if uses_any_claim(node, pod, claims) => Err(Rejection::new(NAME, IN_USE)),
            Some(_) => Err(Rejection::unresolvable(NAME, IN_USE)),
            None => Ok(()),
        }
    }
}

/// An inline volume that a node attaches.
struct Disk<'a> {
    /// The kind of volume, and what identifies it among those.
    identity: [&'a str; 3],
    /// The Ceph monitors, of which the same disk has one in common. Empty for other kinds.
    monitors: &'a [String],
    is_read_only: bool,
}

impl<'a> Disk<'a> {
    fn of(volume: &'a Volume) -> Option<Self> {
        let new =
            |identity, read_only| Self { identity, monitors: &[], is_read_only: read_only == Some(true) };
        if let Some(disk) = &volume.gce_persistent_disk {
            return Some(new(["gce", disk.pd_name.as_str(), ""], disk.read_only));
        }
        if let Some(disk) = &volume.aws_elastic_block_store {
            return Some(new(["aws", disk.volume_id.as_str(), ""], None));
        }
        if let Some(disk) = &volume.iscsi {
            return Some(new(["iscsi", disk.iqn.as_str(), ""], disk.read_only));
        }
        let disk = volume.rbd.as_ref()?;
        let identity = ["rbd", disk.pool.as_deref().unwrap_or_default(), disk.image.as_str()];
        Some(Self { monitors: &disk.monitors, ..new(identity, disk.read_only) })
    }

    fn conflicts_with(&self, other: &Disk<'_>) -> bool {
        let is_same_cluster =
            self.monitors.is_empty() || self.monitors.iter().any(|monitor| other.monitors.contains(monitor));
        self.identity == other.identity && is_same_cluster && !(self.is_read_only && other.is_read_only)
    }
}

fn disks(pod: &PodInfo) -> impl Iterator<Item = Disk<'_>> {
    pod.spec().into_iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(Disk::of)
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

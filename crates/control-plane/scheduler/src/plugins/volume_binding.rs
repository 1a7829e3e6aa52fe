//! VolumeBinding: places a pod where its volumes are reachable, and binds its `WaitForFirstConsumer` claims.
//!
//! Bound claims restrict nodes by their volumes' node affinity. An unbound claim gets a free volume that the
//! node can reach, or one provisioned there. Either is written before the pod's binding, which waits for the
//! claims to be bound.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use coracle_objects::object;
use coracle_objects::storage::claim::{
    capacity_bytes, class_of, is_bound, phase, pod_claim_names, requested_bytes, selected_node, volume_of,
    waits_for_consumer,
};
use coracle_objects::storage::local_path;
use coracle_objects::storage::matching::{is_candidate, is_prebound, is_reachable, with_claim_ref};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, TopologySelectorTerm};
use k8s_openapi::api::storage::v1::StorageClass;

use crate::cluster::Cluster;
use crate::framework::{
    Action, ClusterEvent, CycleState, EventMask, ExtensionPoints, Filter, Plugin, PreBind, PreFilter,
    PreFiltered, Rejection,
};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

const NAME: &str = "VolumeBinding";
const UNBOUND: &str = "pod has unbound immediate PersistentVolumeClaims";
const NODE_CONFLICT: &str = "node(s) didn't match PersistentVolume's node affinity";
const BIND_CONFLICT: &str = "node(s) didn't find available persistent volumes to bind";
const NOT_ENOUGH_SPACE: &str = "node(s) did not have enough free storage";
const LOST: &str = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";
/// The provisioner of classes with static volumes only.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// The plugin.
pub(super) struct VolumeBinding;

/// The plugin's cycle state: the pod's claims.
#[derive(Default)]
struct PodClaims {
    /// The volumes of its bound claims.
    bound: Vec<Arc<PersistentVolume>>,
    /// Its unbound `WaitForFirstConsumer` claims.
    unbound: Vec<UnboundClaim>,
    /// Bytes reserved by local-path volumes, by node.
    local_bytes: HashMap<String, i128>,
    /// The volume sources chosen for the unbound claims, by node.
    sources: Mutex<HashMap<Arc<str>, Vec<VolumeSource>>>,
}

/// An unbound `WaitForFirstConsumer` claim.
struct UnboundClaim {
    claim: Arc<PersistentVolumeClaim>,
    class: Arc<StorageClass>,
    /// Matching volumes: pre-bound ones first, then by size.
    candidates: Vec<Arc<PersistentVolume>>,
}

/// Where a claim's volume comes from.
#[derive(Clone)]
enum VolumeSource {
    Volume(Arc<PersistentVolumeClaim>, Arc<PersistentVolume>),
    Provisioner(Arc<PersistentVolumeClaim>),
}

impl Plugin for VolumeBinding {
    fn name(&self) -> &'static str {
        NAME
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.pre_filter.push(self);
        points.filter.push(self);
        points.pre_bind.push(self);
    }

    fn interest(&self) -> EventMask {
        EventMask::STORAGE | EventMask::NODE_ADDED | EventMask::NODE_LABELS
    }

    fn hint(&self, pod: &PodInfo, event: &ClusterEvent<'_>) -> bool {
        match event {
            ClusterEvent::StorageChanged(Some((namespace, name))) => {
                *namespace == pod.namespace() && pod_claim_names(&pod.pod).any(|claim| claim == *name)
            }
            _ => true,
        }
    }
}

impl PreFilter for VolumeBinding {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        cluster: &Cluster,
    ) -> Result<PreFiltered, Rejection> {
        let mut pod_claims = PodClaims::default();
        for name in pod_claim_names(&pod.pod) {
            classify_claim(pod, &name, cluster, &mut pod_claims)?;
        }
        if pod_claims.bound.is_empty() && pod_claims.unbound.is_empty() {
            return Ok(PreFiltered::Skip);
        }
        if !pod_claims.unbound.is_empty() {
            pod_claims.local_bytes = cluster.storage().local_path_bytes_by_node();
        }
        state.write(NAME, pod_claims);
        Ok(PreFiltered::Any)
    }
}

/// Looks up a claim and records it as bound or unbound.
fn classify_claim(
    pod: &PodInfo,
    name: &str,
    cluster: &Cluster,
    pod_claims: &mut PodClaims,
) -> Result<(), Rejection> {
    let storage = cluster.storage();
    let reject = |reason: String| Err(Rejection::unresolvable(NAME, reason));
    let Some(claim) = storage.claim(pod.namespace(), name) else {
        return reject(format!("persistentvolumeclaim \"{name}\" not found"));
    };
    if object::is_deleting(&claim.metadata) {
        return reject(format!("persistentvolumeclaim \"{name}\" is being deleted"));
    }
    if phase(claim) == "Lost" {
        let volume = volume_of(claim);
        return reject(format!(
            "persistentvolumeclaim \"{name}\" bound to non-existent persistentvolume \"{volume}\""
        ));
    }
    if is_bound(claim) {
        let Some(volume) = storage.volume(volume_of(claim)) else { return reject(LOST.to_owned()) };
        pod_claims.bound.push(Arc::clone(volume));
        return Ok(());
    }
    let class = storage.class(class_of(claim)).filter(|class| waits_for_consumer(class));
    let Some(class) = class.filter(|_| volume_of(claim).is_empty()) else {
        return reject(UNBOUND.to_owned());
    };
    let is_match =
        |volume: &&Arc<PersistentVolume>| is_prebound(volume, claim) || is_candidate(volume, claim);
    let mut candidates: Vec<_> = storage.free_volumes().filter(is_match).cloned().collect();
    candidates.sort_by_key(|volume| (!is_prebound(volume, claim), capacity_bytes(volume)));
    pod_claims.unbound.push(UnboundClaim { claim: Arc::clone(claim), class: Arc::clone(class), candidates });
    Ok(())
}

impl Filter for VolumeBinding {
    fn filter(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let (Some(pod_claims), Some(object)) = (state.read::<PodClaims>(NAME), node.node()) else {
            return Ok(());
        };
        let reject = |reason: &'static str| Rejection::unresolvable(NAME, reason);
        if !pod_claims.bound.iter().all(|volume| is_reachable(volume, object)) {
            return Err(reject(NODE_CONFLICT));
        }
        if pod_claims.unbound.is_empty() {
            return Ok(());
        }
        let found = pod_claims.find_sources(object).map_err(reject)?;
        let mut all = pod_claims.sources.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(Arc::clone(node.name()), found);
        Ok(())
    }
}

impl PodClaims {
    /// Chooses a volume source on `node` for each unbound claim.
    fn find_sources(&self, node: &Node) -> Result<Vec<VolumeSource>, &'static str> {
        let mut found: Vec<VolumeSource> = Vec::new();
        let mut local_bytes = self.local_bytes.get(object::name(&node.metadata)).copied().unwrap_or(0);
        for UnboundClaim { claim, class, candidates } in &self.unbound {
            let is_taken = |volume: &Arc<PersistentVolume>| {
                found.iter().any(
                    |source| matches!(source, VolumeSource::Volume(_, taken) if Arc::ptr_eq(taken, volume)),
                )
            };
            let is_fresh = selected_node(claim).is_none();
            let mut fitting =
                candidates.iter().filter(|volume| is_reachable(volume, node) && !is_taken(volume));
            if let Some(volume) = fitting.next().filter(|_| is_fresh) {
                found.push(VolumeSource::Volume(Arc::clone(claim), Arc::clone(volume)));
                continue;
            }
            let is_elsewhere =
                selected_node(claim).is_some_and(|selected| selected != object::name(&node.metadata));
            if is_elsewhere || class.provisioner == NO_PROVISIONER || !is_allowed(class, node) {
                return Err(BIND_CONFLICT);
            }
            if class.provisioner == local_path::PROVISIONER {
                if local_path::check(claim).is_err() || local_path::directory(node).is_none() {
                    return Err(BIND_CONFLICT);
                }
                local_bytes += requested_bytes(claim);
                if local_bytes > local_path::disk_bytes(node) {
                    return Err(NOT_ENOUGH_SPACE);
                }
            }
            found.push(VolumeSource::Provisioner(Arc::clone(claim)));
        }
        Ok(found)
    }
}

/// Whether a node matches a class's `allowedTopologies`.
fn is_allowed(class: &StorageClass, node: &Node) -> bool {
    let terms = class.allowed_topologies.as_deref().unwrap_or_default();
    let label = |key: &str| node.metadata.labels.as_ref().and_then(|labels| labels.get(key));
    let holds = |term: &TopologySelectorTerm| {
        let mut rules = term.match_label_expressions.iter().flatten();
        rules.all(|rule| label(&rule.key).is_some_and(|value| rule.values.contains(value)))
    };
    terms.is_empty() || terms.iter().any(holds)
}

impl PreBind for VolumeBinding {
    fn pre_bind(&self, state: &CycleState, pod: &PodInfo, node: &str) -> Vec<Action> {
        let Some(pod_claims) =
            state.read::<PodClaims>(NAME).filter(|pod_claims| !pod_claims.unbound.is_empty())
        else {
            return Vec::new();
        };
        let found = pod_claims.sources.lock().unwrap_or_else(PoisonError::into_inner);
        let mut actions = Vec::new();
        for source in found.get(node).into_iter().flatten() {
            actions.push(match source {
                VolumeSource::Volume(claim, volume) => Action::PreBindVolume {
                    name: object::name(&volume.metadata).to_owned(),
                    volume: Box::new(with_claim_ref(volume, claim)),
                },
                VolumeSource::Provisioner(claim) => Action::SelectNode {
                    namespace: pod.namespace().to_owned(),
                    claim: object::name(&claim.metadata).to_owned(),
                    uid: claim.metadata.uid.clone(),
                    node: node.to_owned(),
                },
            });
        }
        let claims = pod_claims
            .unbound
            .iter()
            .map(|unbound| object::name(&unbound.claim.metadata).to_owned())
            .collect();
        actions.push(Action::AwaitClaims { namespace: pod.namespace().to_owned(), claims });
        actions
    }
}

#[cfg(test)]
mod tests {
    use coracle_objects::storage::{BIND_COMPLETED, SELECTED_NODE};
    use coracle_test_support::builders::{MakeNode, MakePod, claim, volume};
    use serde_json::{Value, json};

    use super::*;
    use crate::framework::Framework;
    use crate::plugins::ALL;
    use crate::testing::MakePodExt as _;
    use crate::testing::schedule;

    /// A pod with claim `c` in a cluster of the nodes `a` and `b`.
    struct Fixture(Cluster);

    impl Fixture {
        fn new(claim: PersistentVolumeClaim, volumes: Vec<PersistentVolume>, provisioner: &str) -> Self {
            let mut cluster = Cluster::default();
            for name in ["a", "b"] {
                let mut node = (*MakeNode::new(name).label("kubernetes.io/hostname", name).arc()).clone();
                node.metadata.annotations =
                    Some([(local_path::DIRECTORY.to_owned(), "/v".to_owned())].into());
                let capacity = json!({"ephemeral-storage": "10Gi"});
                node.status.as_mut().unwrap().capacity = serde_json::from_value(capacity).unwrap();
                cluster.set_node(&Arc::new(node));
            }
            let storage = cluster.storage_mut();
            storage.set_claim("ns", "c", Some(Arc::new(claim)));
            for volume in volumes {
                let name = volume.metadata.name.clone().unwrap();
                storage.set_volume(&name, Some(Arc::new(volume)));
            }
            let class = json!({"metadata": {"name": "wait"}, "provisioner": provisioner,
                "volumeBindingMode": "WaitForFirstConsumer"});
            storage.set_class("wait", Some(Arc::new(serde_json::from_value(class).unwrap())));
            Self(cluster)
        }

        /// The selected node and the pre-bind writes, or the reason the pod is unschedulable.
        fn run(&self) -> Result<(String, Vec<Action>), String> {
            let framework = Framework::new(ALL);
            let pod = MakePod::new("p").namespace("ns").claim("c").info();
            let placed =
                schedule(&framework, &self.0, &pod, &mut 0, 0).map_err(|reason| reason.to_string())?;
            let mut actions = framework.binding_actions(&placed.state, &pod, &placed.node);
            actions.pop();
            Ok((placed.node.to_string(), actions))
        }
    }

    fn on(node: &str) -> Value {
        json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [
            {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}]}}})
    }

    fn waiting() -> PersistentVolumeClaim {
        claim("c", json!({"storageClassName": "wait"}))
    }

    #[test]
    fn schedules_pod_on_its_volume_node() {
        let mut settled = claim("c", json!({"volumeName": "v"}));
        settled.metadata.annotations = Some([(BIND_COMPLETED.to_owned(), "yes".to_owned())].into());
        for node in ["a", "b"] {
            let bench = Fixture::new(settled.clone(), vec![volume("v", "1Gi", on(node))], "x/y");
            assert_eq!(bench.run(), Ok((node.to_owned(), vec![])));
        }
        let nowhere = Fixture::new(settled.clone(), vec![volume("v", "1Gi", on("z"))], "x/y").run();
        assert!(nowhere.unwrap_err().contains("2 node(s) didn't match PersistentVolume's node affinity"));
        assert!(Fixture::new(settled, vec![], "x/y").run().unwrap_err().contains("non-existent pv(s)"));
        let immediate = Fixture::new(claim("c", json!({})), vec![], "x/y").run();
        assert!(immediate.unwrap_err().contains("unbound immediate PersistentVolumeClaims"));
    }

    #[test]
    fn pending_claim_binds_to_available_volume_on_node() {
        let mut spec = on("b");
        spec["storageClassName"] = json!("wait");
        let mut bench = Fixture::new(waiting(), vec![volume("v", "1Gi", spec)], NO_PROVISIONER);
        let (node, actions) = bench.run().unwrap();
        assert_eq!(node, "b");
        let [Action::PreBindVolume { volume, .. }, Action::AwaitClaims { .. }] = &actions[..] else {
            panic!("{actions:?}")
        };
        assert_eq!(json!(volume)["spec"]["claimRef"]["uid"], "uid-c");
        let uid: crate::pod_info::Uid = "other".into();
        bench.0.storage_mut().assume_bindings(&uid, &actions);
        let reported = bench.run().unwrap_err();
        assert!(
            reported.contains("2 node(s) didn't find available persistent volumes to bind"),
            "{reported}"
        );
        bench.0.storage_mut().forget_assumed(&uid);
        assert!(bench.run().is_ok());
    }

    #[test]
    fn passes_selected_node_to_provisioner() {
        let bench = Fixture::new(waiting(), vec![], "x/y");
        let (node, actions) = bench.run().unwrap();
        let [Action::SelectNode { node: reported, .. }, Action::AwaitClaims { .. }] = &actions[..] else {
            panic!("{actions:?}")
        };
        assert_eq!(*reported, node);
        let mut selected = waiting();
        selected.metadata.annotations = Some([(SELECTED_NODE.to_owned(), "b".to_owned())].into());
        assert_eq!(Fixture::new(selected, vec![], "x/y").run().unwrap().0, "b");
        assert!(Fixture::new(waiting(), vec![], NO_PROVISIONER).run().is_err());
    }

    #[test]
    fn local_volumes_require_free_space() {
        let of = |size: &str| {
            let mut claim = waiting();
            let requests = json!({"requests": {"storage": size}});
            claim.spec.as_mut().unwrap().resources = serde_json::from_value(requests).unwrap();
            Fixture::new(claim, vec![], local_path::PROVISIONER).run()
        };
        assert!(of("9Gi").is_ok());
        assert!(of("11Gi").unwrap_err().contains("2 node(s) did not have enough free storage"));
    }
}

//! Rolling updates on autonomous nodes. See [`coracle_device_rollout`].
//!
//! The budget limits the nodes that have an unproven version, online or not. A failed replacement is retained and
//! uses the budget until it is deleted or the template changes. A crash stops the rollout, whatever budget remains.

use std::collections::BTreeMap;

use coracle_device_rollout as rollout;
use coracle_device_rollout::configuration;
use coracle_objects::action::{Patch, TargetObject, Write, WrittenPart};
use coracle_objects::action::{Plan, Severity};
use coracle_objects::autonomy::{is_autonomous, is_node_away, is_serving_offline};
use coracle_objects::object;
use coracle_objects::pod::node_name;
use coracle_objects::restore;
use k8s_openapi::api::core::v1::{Node, Pod, PodTemplateSpec};
use serde_json::json;

use super::BURST_PODS_MAX;
use super::{Cx, NewPod, NodePods, PodChanges, hash_of, node};
use crate::history::{self, History};

/// The revision that autonomous nodes without a pod get while the current one is unproven.
pub(super) struct Fallback {
    pub(super) hash: String,
    pub(super) template: PodTemplateSpec,
    /// Whether the current revision has failed on a node.
    is_stalled: bool,
}

impl<'a> Cx<'a> {
    /// Whether a pod records that the current revision failed on its node.
    pub(super) fn is_failure_record(&self, pod: &Pod) -> bool {
        rollout::has_failed(pod) && self.is_updated(pod) && !object::is_deleting(&pod.metadata)
    }

    /// The pods to delete if a node's `running` pods include a replacement and its predecessor.
    pub(super) fn settle_replacement(&self, running: &[&'a Pod]) -> Option<Vec<&'a Pod>> {
        let (new, old) = running
            .iter()
            .find_map(|new| running.iter().find(|old| rollout::replaces(new, old)).map(|old| (*new, *old)))?;
        let is_unconfirmed = rollout::is_unconfirmed(new);
        let is_withdrawn = !self.is_updated(new) && (is_unconfirmed || self.is_updated(old));
        let is_retained = |pod: &Pod| match pod.metadata.uid == old.metadata.uid {
            true => is_unconfirmed || is_withdrawn,
            false => pod.metadata.uid == new.metadata.uid && !is_withdrawn,
        };
        Some(running.iter().copied().filter(|pod| !is_retained(pod)).collect())
    }

    /// The number of autonomous nodes that were given the current revision and have not shown that it works.
    pub(super) fn exposed_devices(&self, node_pods: &[NodePods<'a>], plan: &mut Plan) -> usize {
        let mut exposed = 0;
        for entry in node_pods.iter().filter(|entry| is_autonomous(entry.node)) {
            exposed += usize::from(entry.pods.iter().any(|pod| {
                // Deleting the pod of an offline node releases its share of the budget. So does a lack of disk space.
                let is_released = (object::is_deleting(&pod.metadata) && is_node_away(entry.node))
                    || rollout::is_deferred(pod);
                // After an undo, the pod is only waiting for its replacement to stop.
                let is_suspended = entry.pods.iter().any(|new| rollout::replaces(new, pod));
                self.is_updated(pod) && !is_released && !is_suspended && !self.is_working(pod, plan)
            }));
        }
        exposed
    }

    /// Replacements for at most `budget` outdated pods on autonomous nodes, the unavailable ones first.
    pub(super) fn replace_on_devices(
        &self,
        node_pods: &[NodePods<'a>],
        budget: usize,
        plan: &mut Plan,
    ) -> PodChanges<'a> {
        if node_pods.iter().flat_map(|entry| &entry.pods).any(|pod| self.has_crashed(pod)) {
            return PodChanges::default();
        }

        let mut outdated = Vec::new();
        for entry in node_pods.iter().filter(|entry| entry.fit.should_run && is_autonomous(entry.node)) {
            let mut pods =
                entry.pods.iter().copied().filter(|pod| !object::is_finished(pod) || self.is_updated(pod));
            if let (Some(old), None) = (pods.next(), pods.next())
                && object::is_active(old)
                && !self.is_updated(old)
            {
                outdated.push((entry.node, old));
            }
        }
        if let Some(text) = object::annotation(&self.set.metadata, rollout::DEADLINE)
            && !outdated.is_empty()
            && !text.parse::<u32>().is_ok_and(|seconds| seconds > 0)
        {
            let message = format!("invalid {}: expected a positive number of seconds", rollout::DEADLINE);
            plan.event(object::reference(self.set), Severity::Warning, "InvalidUpdateDeadline", message);
            return PodChanges::default();
        }
        outdated.sort_by_key(|&(node, old)| (object::is_ready(old), object::name(&node.metadata)));
        let create = outdated.into_iter().take(budget).map(|(node, old)| (node, NewPod::Replacement(old)));
        PodChanges { create: create.collect(), delete: Vec::new() }
    }

    /// The most common earlier revision, if an autonomous node needs a pod and the current revision is unproven.
    pub(super) fn find_fallback(
        &self,
        node_pods: &[NodePods<'a>],
        history: &History,
        plan: &mut Plan,
    ) -> Option<Fallback> {
        let needs_pod = |entry: &NodePods<'a>| is_autonomous(entry.node) && entry.active().next().is_none();
        if !self.is_rolling() || !node_pods.iter().any(needs_pod) {
            return None;
        }
        let mut counts = BTreeMap::<&str, usize>::new();
        let mut proven = false;
        let mut unproven = false;
        let mut is_stalled = false;
        for pod in node_pods.iter().flat_map(|entry| &entry.pods) {
            let earlier = match (self.is_updated(pod), self.is_working(pod, plan)) {
                (true, true) => {
                    proven = true;
                    None
                }
                (true, false) => {
                    unproven = true;
                    is_stalled |= self.is_failure_record(pod) || self.has_crashed(pod);
                    fallback_hash(pod)
                }
                (false, true) => hash_of(pod),
                (false, false) => fallback_hash(pod),
            };
            if let Some(hash) = earlier.filter(|hash| *hash != self.hash) {
                *counts.entry(hash).or_default() += 1;
            }
        }
        let (hash, _) = counts.into_iter().max_by_key(|(_, count)| *count).filter(|_| unproven || !proven)?;
        let revision = history.all.iter().find(|revision| history::hash_of(revision) == hash)?;
        Some(Fallback { hash: hash.to_owned(), template: history::template_of(revision)?, is_stalled })
    }

    /// Sets the `SUPERSEDED` annotation on the outdated pods of autonomous nodes, and removes it after an undo.
    pub(super) fn mark_superseded(&self, node_pods: &[NodePods<'a>]) -> Vec<Write> {
        let pods = node_pods.iter().filter(|entry| is_autonomous(entry.node)).flat_map(NodePods::active);
        let patches = pods.filter_map(|pod| {
            let is_superseded =
                self.is_rolling() && !self.is_updated(pod) && configuration::is_configured(pod);
            if is_superseded == configuration::is_superseded(pod) {
                return None;
            }
            let annotations = json!({(rollout::SUPERSEDED): is_superseded.then_some("true")});
            let patch =
                Patch::Merge(json!({"metadata": {"uid": pod.metadata.uid, "annotations": annotations}}));
            Some(Write::Patch { target: TargetObject::of(pod), part: WrittenPart::Main, patch })
        });
        patches.take(BURST_PODS_MAX).collect()
    }

    /// The pod for a node that has none, except perhaps a failure record.
    pub(super) fn first_pod(&self, entry: &NodePods<'a>) -> Option<NewPod<'a>> {
        let Some(fallback) = self.fallback.as_ref().filter(|_| is_autonomous(entry.node)) else {
            return entry.pods.is_empty().then_some(NewPod::Current);
        };
        // After a restore, the node's data can be newer than the earlier revision.
        if !fallback.is_stalled && object::annotation(&entry.node.metadata, restore::ACCEPTED).is_some() {
            return Some(NewPod::Current);
        }
        if node::check_eligibility(self.set, &node::daemon_spec(&fallback.template), entry.node).should_run {
            return Some(NewPod::Fallback);
        }
        (!fallback.is_stalled).then_some(NewPod::Current)
    }

    /// Makes `pod` the replacement for `old`.
    pub(super) fn mark_replacement(&self, pod: &mut Pod, old: &Pod, node: &Node) {
        let min_ready = self.spec.min_ready_seconds.map(|seconds| seconds.to_string());
        let annotations = pod.metadata.annotations.get_or_insert_default();
        for (key, value) in [
            (rollout::REPLACES, old.metadata.uid.as_deref()),
            (rollout::REPLACES_REVISION, fallback_hash(old).or_else(|| hash_of(old))),
            (rollout::DEADLINE, object::annotation(&self.set.metadata, rollout::DEADLINE)),
            (rollout::MIN_READY, min_ready.as_deref()),
        ] {
            annotations.extend(value.map(|value| (key.to_owned(), value.to_owned())));
        }
        // The scheduler would count the host ports and resources of both pods. But only it can bind new claims.
        let spec = pod.spec.get_or_insert_default();
        let bound = old.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
        let has_new_claim = spec.volumes.iter().flatten().any(|volume| {
            let claim = &volume.persistent_volume_claim;
            volume.ephemeral.is_some()
                || (claim.is_some() && bound.iter().all(|one| one.persistent_volume_claim != *claim))
        });
        if node_name(old).is_some()
            && !has_new_claim
            && spec.scheduling_gates.as_ref().is_none_or(Vec::is_empty)
        {
            spec.node_name.clone_from(&node.metadata.name);
        }
    }

    fn has_crashed(&self, pod: &Pod) -> bool {
        rollout::crash_in_rollout(self.set, pod).is_some()
    }

    fn is_working(&self, pod: &Pod, plan: &mut Plan) -> bool {
        !rollout::is_unconfirmed(pod)
            && !self.has_crashed(pod)
            && (is_serving_offline(pod) || self.is_available(pod, plan))
    }
}

/// The revision that an unconfirmed replacement's node ran before.
pub(super) fn fallback_hash(pod: &Pod) -> Option<&str> {
    object::annotation(&pod.metadata, rollout::REPLACES_REVISION).filter(|_| rollout::is_unconfirmed(pod))
}

//! The objects that make up an application at one time.

use std::sync::Arc;

use coracle_api::names::dns1123_label;
use coracle_objects::object;
use coracle_objects::well_known::{HASH_LABEL, RETAIN_LOGS_AS};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{
    Container, Event, PersistentVolumeClaim, Pod, PodTemplateSpec, Secret, Volume,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;

use crate::options::Options;
use crate::release::{History, RELEASE, Spec};

/// Where the application's volume is mounted.
pub(crate) const DATA_PATH: &str = "/data";
/// On the Deployment: its options as JSON. They stand in for its releases if it has none, as after `kubectl apply`.
pub(crate) const OPTIONS: &str = "apps.coracle.dev/options";

/// What is known about an application. Lists that were not read are empty.
#[derive(Debug, Clone, Default)]
pub(crate) struct Snapshot {
    pub(crate) deployment: Arc<Deployment>,
    pub(crate) ingress: Option<Arc<Ingress>>,
    pub(crate) history: History,
    pub(crate) claim: Option<Arc<PersistentVolumeClaim>>,
    /// May include those of other Deployments.
    pub(crate) replica_sets: Vec<Arc<ReplicaSet>>,
    /// May include those of other workloads.
    pub(crate) pods: Vec<Arc<Pod>>,
    pub(crate) endpoint_slices: Vec<Arc<EndpointSlice>>,
    pub(crate) ingress_events: Vec<Arc<Event>>,
    pub(crate) certificate: Option<Arc<Secret>>,
}

impl Snapshot {
    pub(crate) fn template(&self) -> &PodTemplateSpec {
        &self.deployment.spec.template
    }

    /// The application's container in the current pod template.
    pub(crate) fn container(&self) -> Option<&Container> {
        container(&self.deployment)
    }

    /// The name of the claim that is mounted at [`DATA_PATH`].
    pub(crate) fn claim_name(&self) -> Option<&str> {
        Some(&data_volume(&self.deployment)?.persistent_volume_claim.as_ref()?.claim_name)
    }

    /// The spec that a partial change builds on.
    pub(crate) fn base_spec(&self) -> Spec {
        let base = self.history.base();
        let mut spec = base.map_or_else(|| self.applied_spec(), |record| record.spec.clone());
        // An autoscaler or `kubectl scale` may have changed the number of pods since the release was applied.
        let is_applied = base.is_none_or(|record| Some(record.number) == applied_release(&self.deployment));
        if is_applied && spec.options.scale_to_zero.is_none() && self.desired_replicas() > 0 {
            spec.options.replicas = Some(self.desired_replicas().try_into().unwrap_or(u16::MAX));
        }
        spec
    }

    /// The spec according to the Deployment, for when it has no record.
    pub(crate) fn applied_spec(&self) -> Spec {
        let image = self.container().and_then(|container| container.image.as_deref());
        Spec::new(image.unwrap_or_default(), applied_options(&self.deployment))
    }

    pub(crate) fn ready_replicas(&self) -> i32 {
        self.deployment.status.as_ref().and_then(|status| status.ready_replicas).unwrap_or(0)
    }

    pub(crate) fn desired_replicas(&self) -> i32 {
        self.deployment.spec.replicas.unwrap_or(1)
    }

    /// The Deployment's ReplicaSets, one for each revision.
    pub(crate) fn revisions(&self) -> impl Iterator<Item = &ReplicaSet> {
        let uid = object::uid(&self.deployment.metadata);
        self.replica_sets
            .iter()
            .map(Arc::as_ref)
            .filter(move |replica_set| object::is_controlled_by(&replica_set.metadata, uid))
    }

    /// Whether a revision has the Deployment's pod template.
    pub(crate) fn is_current(&self, set: &ReplicaSet) -> bool {
        let mut template = set.spec.template.clone();
        if let Some(labels) =
            template.as_mut().and_then(|template| template.metadata.as_mut()?.labels.as_mut())
        {
            labels.remove(HASH_LABEL);
        }
        template.as_ref() == Some(self.template())
    }

    /// The trial pod of a release, unless it has terminated.
    pub(crate) fn trial_pod(&self, number: u64) -> Option<&Pod> {
        let uid = object::uid(&self.deployment.metadata);
        let number = number.to_string();
        self.pods.iter().map(Arc::as_ref).find(|pod| {
            object::is_controlled_by(&pod.metadata, uid)
                && object::label(&pod.metadata, RELEASE) == Some(&number)
                && object::is_active(pod)
        })
    }

    /// The pods of a revision.
    pub(crate) fn pods_of<'a>(&'a self, set: &'a ReplicaSet) -> impl Iterator<Item = &'a Pod> {
        let uid = object::uid(&set.metadata);
        self.pods.iter().map(Arc::as_ref).filter(move |pod| object::is_controlled_by(&pod.metadata, uid))
    }
}

/// The number of the release that was last applied to a Deployment.
pub(crate) fn applied_release(deployment: &Deployment) -> Option<u64> {
    object::annotation(&deployment.metadata, RELEASE)?.parse().ok()
}

/// The name under which nodes retain the logs of a Deployment's pods.
pub(crate) fn log_group(deployment: &Deployment) -> Option<&str> {
    let group = object::annotation(deployment.spec.template.metadata.as_ref()?, RETAIN_LOGS_AS);
    group.filter(|group| dns1123_label(group).is_empty())
}

/// The volume that is mounted at [`DATA_PATH`], if it is a claim.
pub(crate) fn data_volume(deployment: &Deployment) -> Option<&Volume> {
    let mount =
        container(deployment)?.volume_mounts.iter().flatten().find(|mount| mount.mount_path == DATA_PATH)?;
    let mut volumes = deployment.spec.template.spec.as_ref()?.volumes.iter().flatten();
    volumes.find(|volume| volume.name == mount.name && volume.persistent_volume_claim.is_some())
}

/// Whether another tool has replaced the default readiness probe.
pub(crate) fn has_custom_probe(deployment: &Deployment) -> bool {
    let probe = container(deployment).and_then(|container| container.readiness_probe.as_ref());
    probe.is_some_and(|probe| probe.tcp_socket.is_none()) && applied_options(deployment).health_path.is_none()
}

/// The options that were last applied to a Deployment.
pub(crate) fn applied_options(deployment: &Deployment) -> Options {
    let text = object::annotation(&deployment.metadata, OPTIONS);
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

fn container(deployment: &Deployment) -> Option<&Container> {
    let name = object::name(&deployment.metadata);
    deployment.spec.template.spec.as_ref()?.containers.iter().find(|container| container.name == name)
}

//! What the controller needs to know of a workload, whatever its kind.

use coracle_objects::action::{ResourceType, TargetObject};
use coracle_objects::object;
use coracle_objects::object::Labels;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{ObjectReference, PodSpec, PodTemplateSpec, ReplicationController};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize;
use serde_json::Value;

use super::placement;
use super::settings::Settings;

/// The pod annotation that limits an HTTP component's concurrent requests.
const CONCURRENCY: &str = "http.coracle.dev/concurrency";
/// The condition of a workload whose pods are rejected, for example by a quota.
const REPLICA_FAILURE: &str = "ReplicaFailure";

/// An object with a scale subresource that opted in to scale to zero.
#[derive(Debug, Clone)]
pub struct Workload {
    /// Its kind, namespace and name.
    pub target: TargetObject,
    /// Its uid.
    pub uid: String,
    /// The labels of its pods, by which Services select them.
    pub pod_labels: Labels,
    /// The fields of its pod template that select nodes.
    pub constraints: Option<Box<PodSpec>>,
    /// The names of the claims that its first pod mounts.
    pub claims: Vec<String>,
    /// Its `spec.replicas`.
    pub replicas: i32,
    pub(super) resource_version: Option<String>,
    pub(super) settings: Settings,
    /// Whether a rollout is in progress. Scaling down would make it look complete.
    pub(super) is_rolling_out: bool,
    /// Why its pods cannot be created.
    pub(super) failure: Option<String>,
}

/// The scale subresource in a CustomResourceDefinition.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScalePaths {
    spec_replicas_path: String,
    label_selector_path: Option<String>,
}

impl Workload {
    /// Converts a Deployment. As for every kind, `None` if it lacks the annotation or is being deleted.
    #[must_use]
    pub fn from_deployment(deployment: &Deployment) -> Option<Self> {
        let spec = &deployment.spec;
        let workload = Self::new(
            ResourceType::of::<Deployment>(),
            &deployment.metadata,
            spec.replicas,
            Some(&spec.template),
        )?;
        let conditions = deployment.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let holding = |kind| {
            conditions.clone().find(|condition| {
                condition.type_.as_deref() == Some(kind) && condition.status.as_deref() == Some("True")
            })
        };
        let progress = holding("Progressing").filter(|_| spec.paused != Some(true));
        Some(Self {
            is_rolling_out: progress
                .is_some_and(|condition| condition.reason.as_deref() != Some("NewReplicaSetAvailable")),
            failure: holding(REPLICA_FAILURE).and_then(|condition| condition.message.clone()),
            ..workload
        })
    }

    /// Converts a StatefulSet.
    #[must_use]
    pub fn from_stateful_set(set: &StatefulSet) -> Option<Self> {
        let spec = &set.spec;
        let mut workload =
            Self::new(ResourceType::of::<StatefulSet>(), &set.metadata, spec.replicas, Some(&spec.template))?;
        workload.claims.extend(placement::first_claims(set));
        Some(workload)
    }

    /// Converts a ReplicaSet, unless it has a controller: Deployments copy their annotations to theirs.
    #[must_use]
    pub fn from_replica_set(set: &ReplicaSet) -> Option<Self> {
        if object::controller_of(&set.metadata).is_some() {
            return None;
        }
        let spec = &set.spec;
        let workload = Self::new(
            ResourceType::of::<ReplicaSet>(),
            &set.metadata,
            spec.replicas,
            spec.template.as_ref(),
        )?;
        let mut conditions = set.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let failure = conditions.find(|condition| {
            condition.type_.as_deref() == Some(REPLICA_FAILURE) && condition.status.as_deref() == Some("True")
        });
        Some(Self { failure: failure.and_then(|condition| condition.message.clone()), ..workload })
    }

    /// Converts a ReplicationController.
    #[must_use]
    pub fn from_replication_controller(controller: &ReplicationController) -> Option<Self> {
        let resource = ResourceType::of::<ReplicationController>();
        let spec = controller.spec.as_ref()?;
        let workload = Self::new(resource, &controller.metadata, spec.replicas, spec.template.as_ref())?;
        let mut conditions = controller.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let failure =
            conditions.find(|condition| condition.type_ == REPLICA_FAILURE && condition.status == "True");
        Some(Self { failure: failure.and_then(|condition| condition.message.clone()), ..workload })
    }

    /// Converts a custom resource; `fields` is everything but its metadata. Pod labels come from
    /// `spec.template.metadata` and the equality terms of its selector.
    #[must_use]
    pub fn from_custom(
        resource: &ResourceType,
        paths: &ScalePaths,
        meta: &ObjectMeta,
        fields: &Value,
    ) -> Option<Self> {
        let mut workload = Self::new(resource.clone(), meta, None, None)?;
        let at = |path: &str| fields.pointer(&path.replace('.', "/"));
        let replicas = at(&paths.spec_replicas_path).and_then(Value::as_i64).unwrap_or(0);
        workload.replicas = i32::try_from(replicas).ok()?;
        let template = at(".spec.template.metadata.labels").and_then(Value::as_object).into_iter().flatten();
        let template = template.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)));
        let selector = paths.label_selector_path.as_deref().and_then(at).and_then(Value::as_str);
        let required = selector.unwrap_or_default().split(',').filter_map(|term| term.split_once('='));
        let required = required.filter(|(key, _)| !key.ends_with('!'));
        let required = required.map(|(key, value)| (key.trim(), value.trim_start_matches('=').trim()));
        workload.pod_labels =
            template.chain(required).map(|(key, value)| (key.into(), value.into())).collect();
        Some(workload)
    }

    fn new(
        resource: ResourceType,
        meta: &ObjectMeta,
        replicas: Option<i32>,
        template: Option<&PodTemplateSpec>,
    ) -> Option<Self> {
        let mut settings = Settings::of(meta).filter(|_| !object::is_deleting(meta))?;
        let concurrency =
            template.and_then(|template| object::annotation(template.metadata.as_ref()?, CONCURRENCY));
        settings.activation.concurrency =
            concurrency.and_then(|text| text.parse().ok()).filter(|limit| *limit > 0);
        Some(Self {
            target: TargetObject {
                resource,
                namespace: meta.namespace.clone(),
                name: object::name(meta).to_owned(),
            },
            uid: object::uid(meta).to_owned(),
            pod_labels: template
                .and_then(|template| template.metadata.as_ref()?.labels.clone())
                .unwrap_or_default(),
            constraints: template.and_then(|template| placement::constraints(template.spec.as_ref()?)),
            claims: template
                .and_then(|template| template.spec.as_ref())
                .map(placement::claims)
                .unwrap_or_default(),
            replicas: replicas.unwrap_or(1),
            resource_version: meta.resource_version.clone(),
            settings,
            is_rolling_out: false,
            failure: None,
        })
    }

    /// The object reference for events.
    pub(super) fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some(self.target.resource.api_version()),
            kind: Some(self.target.resource.kind.to_string()),
            namespace: self.target.namespace.clone(),
            name: Some(self.target.name.clone()),
            uid: Some(self.uid.clone()),
            ..ObjectReference::default()
        }
    }
}

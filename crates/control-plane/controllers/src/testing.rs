//! Builders that keep the rows of table tests short.

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_objects::action::{Plan, TypedObject, Write};
use coracle_objects::object;
pub(crate) use coracle_test_support::builders::meta;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, ReplicaSet, ReplicaSetSpec};
use k8s_openapi::api::core::v1::{Container, Pod, PodCondition, PodIP, PodSpec, PodStatus, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, OwnerReference, Time};
use serde_json::Value;

/// `seconds` after the epoch.
pub(crate) fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).unwrap()
}

pub(crate) fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

pub(crate) fn selector(pairs: &[(&str, &str)]) -> LabelSelector {
    LabelSelector { match_labels: Some(labels(pairs)), match_expressions: None }
}

pub(crate) fn template(pairs: &[(&str, &str)], image: &str) -> PodTemplateSpec {
    PodTemplateSpec {
        metadata: Some(ObjectMeta { labels: Some(labels(pairs)), ..ObjectMeta::default() }),
        spec: Some(PodSpec {
            containers: vec![Container {
                name: "c".into(),
                image: Some(image.into()),
                ..Container::default()
            }],
            ..PodSpec::default()
        }),
    }
}

pub(crate) fn replica_set(name: &str, replicas: i32) -> ReplicaSet {
    ReplicaSet {
        metadata: meta(name),
        spec: ReplicaSetSpec {
            replicas: Some(replicas),
            selector: selector(&[("app", "web")]),
            template: Some(template(&[("app", "web")], "v1")),
            min_ready_seconds: None,
        },
        status: None,
    }
}

/// A pod under construction.
#[derive(Clone)]
pub(crate) struct MakePod(Pod);

impl From<Pod> for MakePod {
    fn from(pod: Pod) -> Self {
        MakePod(pod)
    }
}

impl MakePod {
    /// A pending pod labeled `app=web`.
    pub(crate) fn new(name: &str) -> Self {
        let mut metadata = meta(name);
        metadata.labels = Some(labels(&[("app", "web")]));
        let spec = template(&[], "v1").spec;
        MakePod(Pod { metadata, spec, status: Some(PodStatus::default()) })
    }

    pub(crate) fn owned_by<K: TypedObject>(mut self, owner: &K) -> Self {
        let reference: OwnerReference = object::controller_reference(owner);
        self.0.metadata.owner_references = Some(vec![reference]);
        self
    }

    pub(crate) fn phase(mut self, phase: &str) -> Self {
        self.status().phase = Some(phase.into());
        self
    }

    pub(crate) fn ready(mut self, since: i64) -> Self {
        let condition = PodCondition {
            type_: "Ready".into(),
            status: "True".into(),
            last_transition_time: Some(Time(at(since))),
            ..PodCondition::default()
        };
        self.status().conditions.get_or_insert_default().push(condition);
        self.phase("Running")
    }

    pub(crate) fn node(mut self, name: &str) -> Self {
        self.0.spec.as_mut().unwrap().node_name = Some(name.into());
        self
    }

    pub(crate) fn ip(mut self, ip: &str) -> Self {
        self.status().pod_ip = Some(ip.into());
        self.status().pod_ips = Some(vec![PodIP { ip: ip.into() }]);
        self
    }

    pub(crate) fn deleting(mut self) -> Self {
        self.0.metadata.deletion_timestamp = Some(Time(at(1)));
        self
    }

    pub(crate) fn label(mut self, key: &str, value: &str) -> Self {
        let labels = self.0.metadata.labels.get_or_insert_default();
        labels.insert(key.into(), value.into());
        self
    }

    pub(crate) fn annotation(mut self, key: &str, value: &str) -> Self {
        let annotations = self.0.metadata.annotations.get_or_insert_default();
        annotations.insert(key.into(), value.into());
        self
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut Pod)) -> Self {
        change(&mut self.0);
        self
    }

    pub(crate) fn build(self) -> Arc<Pod> {
        Arc::new(self.0)
    }

    fn status(&mut self) -> &mut PodStatus {
        self.0.status.get_or_insert_default()
    }
}

/// In-memory pods and revisions that plans are applied to, for simulating rollouts.
#[derive(Default)]
pub(crate) struct World {
    pub(crate) pods: Vec<Pod>,
    pub(crate) revisions: Vec<ControllerRevision>,
    /// The last status that a plan wrote.
    pub(crate) status: Option<Value>,
    created: usize,
}

impl World {
    /// Applies a plan and summarizes its writes: `create web-0`, `delete web-1`.
    pub(crate) fn apply(&mut self, plan: &Plan) -> Vec<String> {
        let mut summary = Vec::new();
        for write in plan.writes() {
            let kind = write.resource().kind.to_string();
            match write {
                Write::Create { object, .. } if kind == "Pod" => {
                    summary.push(format!("create {}", self.create(object)))
                }
                Write::Delete { target, .. } if kind == "Pod" => {
                    self.pods.retain(|pod| pod.metadata.name.as_ref() != Some(&target.name));
                    summary.push(format!("delete {}", target.name));
                }
                Write::Create { object, .. } if kind == "ControllerRevision" => {
                    self.revisions.push(serde_json::from_value(object.clone()).unwrap());
                }
                Write::Update { target, object, .. } if kind == "ControllerRevision" => {
                    self.revisions.retain(|one| one.metadata.name.as_ref() != Some(&target.name));
                    self.revisions.push(serde_json::from_value(object.clone()).unwrap());
                }
                Write::Delete { target, .. } if kind == "ControllerRevision" => {
                    self.revisions.retain(|one| one.metadata.name.as_ref() != Some(&target.name));
                }
                Write::Update { object, .. } => self.status = Some(object["status"].clone()),
                other => summary.push(format!("{} {kind} {}", other.verb(), other.name())),
            }
        }
        summary
    }

    fn create(&mut self, object: &Value) -> String {
        let mut pod: Pod = serde_json::from_value(object.clone()).unwrap();
        self.created += 1;
        let prefix = pod.metadata.generate_name.take();
        let name = pod.metadata.name.take().unwrap_or_else(|| format!("{}{}", prefix.unwrap(), self.created));
        pod.metadata.uid = Some(format!("uid-{name}-{}", self.created));
        pod.metadata.creation_timestamp = Some(Time(at(i64::try_from(self.created).unwrap())));
        pod.metadata.name = Some(name.clone());
        assert!(self.pods.iter().all(|known| known.metadata.name != pod.metadata.name), "{name} twice");
        self.pods.push(pod);
        name
    }

    /// Marks every pod ready.
    pub(crate) fn ready(&mut self, since: i64) {
        for pod in self.pods.iter_mut().filter(|pod| !object::is_ready(pod)) {
            *pod = MakePod(std::mem::take(pod)).ready(since).0;
        }
    }

    /// The pod with this name.
    pub(crate) fn pod(&mut self, name: &str) -> &mut Pod {
        self.pods.iter_mut().find(|pod| pod.metadata.name.as_deref() == Some(name)).unwrap()
    }

    pub(crate) fn shared<K: Clone>(all: &[K]) -> Vec<Arc<K>> {
        all.iter().cloned().map(Arc::new).collect()
    }
}

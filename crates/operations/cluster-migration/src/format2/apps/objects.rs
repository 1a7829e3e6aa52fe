//! The objects of one namespace as JSON, and the writes that change them.

use std::collections::BTreeMap;

use coracle_api::meta;
use serde_json::{Value, json};

/// A kind of object.
#[derive(Debug, Clone, Copy)]
pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) api_version: &'static str,
    pub(super) plural: &'static str,
}

pub(super) const APP: Kind = Kind::new("App", "apps.coracle.dev/v1alpha1", "apps");
pub(super) const RELEASE: Kind = Kind::new("Release", APP.api_version, "releases");
pub(super) const DEPLOYMENT: Kind = Kind::new("Deployment", "apps/v1", "deployments");
pub(super) const REPLICA_SET: Kind = Kind::new("ReplicaSet", "apps/v1", "replicasets");
pub(super) const POD: Kind = Kind::new("Pod", "v1", "pods");
pub(super) const SERVICE: Kind = Kind::new("Service", "v1", "services");
pub(super) const INGRESS: Kind = Kind::new("Ingress", "networking.k8s.io/v1", "ingresses");
pub(super) const CRON_JOB: Kind = Kind::new("CronJob", "batch/v1", "cronjobs");
pub(super) const SECRET: Kind = Kind::new("Secret", "v1", "secrets");
pub(super) const CONFIG_MAP: Kind = Kind::new("ConfigMap", "v1", "configmaps");
pub(super) const CLAIM: Kind = Kind::new("PersistentVolumeClaim", "v1", "persistentvolumeclaims");
pub(super) const LEASE: Kind = Kind::new("Lease", "coordination.k8s.io/v1", "leases");
pub(super) const AUTOSCALER: Kind =
    Kind::new("HorizontalPodAutoscaler", "autoscaling/v2", "horizontalpodautoscalers");
pub(super) const VOLUME: Kind = Kind::new("PersistentVolume", "v1", "persistentvolumes");
pub(super) const NAMESPACE: Kind = Kind::new("Namespace", "v1", "namespaces");

/// The kinds that are read from a namespace.
pub(super) const NAMESPACED: [Kind; 13] = [
    APP,
    RELEASE,
    DEPLOYMENT,
    REPLICA_SET,
    POD,
    SERVICE,
    INGRESS,
    CRON_JOB,
    SECRET,
    CONFIG_MAP,
    CLAIM,
    LEASE,
    AUTOSCALER,
];

impl Kind {
    const fn new(name: &'static str, api_version: &'static str, plural: &'static str) -> Self {
        Self { name, api_version, plural }
    }

    /// The path of its collection.
    pub(super) fn path(self, namespace: Option<&str>) -> String {
        let root = if self.api_version.contains('/') { "apis" } else { "api" };
        let scope = namespace.map(|name| format!("/namespaces/{name}")).unwrap_or_default();
        format!("/{root}/{}{scope}/{}", self.api_version, self.plural)
    }

    /// A controller reference to an object of this kind.
    pub(super) fn reference(self, owner: &Value) -> Value {
        json!({
            "apiVersion": self.api_version,
            "kind": self.name,
            "name": meta::name(owner),
            "uid": meta::uid(owner),
            "controller": true,
            "blockOwnerDeletion": true,
        })
    }
}

/// A namespace's objects by the name of their kind, and the cluster's volumes that a restore is switching to.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Objects(pub(super) BTreeMap<&'static str, Vec<Value>>);

impl Objects {
    pub(super) fn all(&self, kind: Kind) -> &[Value] {
        self.0.get(kind.name).map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn get(&self, kind: Kind, name: &str) -> Option<&Value> {
        self.all(kind).iter().find(|object| meta::name(object) == name)
    }

    pub(super) fn controlled_by(&self, kind: Kind, owner: &Value) -> Vec<&Value> {
        self.all(kind).iter().filter(|object| is_controlled_by(object, owner)).collect()
    }
}

/// A request that changes one object.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) verb: Verb,
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) body: Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Create,
    /// The body is a JSON merge patch.
    Merge,
    MergeStatus,
    /// The body is the new spec.
    ReplaceSpec,
    Delete,
}

impl Write {
    pub(super) fn new(verb: Verb, kind: Kind, name: &str, body: Value) -> Self {
        Self { verb, kind, name: name.to_owned(), body }
    }

    pub(super) fn create(kind: Kind, name: &str, mut object: Value) -> Self {
        meta::set_type(&mut object, kind.api_version, kind.name);
        meta::set(&mut object, "name", name);
        Self::new(Verb::Create, kind, name, object)
    }

    pub(super) fn merge(kind: Kind, object: &Value, patch: Value) -> Self {
        Self::new(Verb::Merge, kind, meta::name(object), patch)
    }

    pub(super) fn delete(kind: Kind, object: &Value) -> Self {
        Self::new(
            Verb::Delete,
            kind,
            meta::name(object),
            json!({"preconditions": {"uid": meta::uid(object)}}),
        )
    }
}

pub(super) fn is_controlled_by(object: &Value, owner: &Value) -> bool {
    meta::controller_of(object).is_some_and(|controller| controller.uid == meta::uid(owner))
}

pub(super) fn label<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["labels"][key].as_str()
}

/// The items of a list, which may be absent.
pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

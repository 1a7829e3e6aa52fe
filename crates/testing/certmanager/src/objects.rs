//! The objects that the controllers watch, and the `Ready` condition that they write.
//!
//! Objects are untyped, so that one with a malformed spec still gets a condition.

use std::sync::Arc;

use coracle_api::time::format_seconds;
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_objects::action::{Patch, ResourceType, TargetObject, Write, WrittenPart};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

/// The API group.
pub(crate) const GROUP: &str = "cert-manager.io";
pub(crate) const CERTIFICATE: Kind = Kind { group: GROUP, name: "Certificate", plural: "certificates" };
pub(crate) const ISSUER: Kind = Kind { group: GROUP, name: "Issuer", plural: "issuers" };
pub(crate) const CLUSTER_ISSUER: Kind =
    Kind { group: GROUP, name: "ClusterIssuer", plural: "clusterissuers" };

/// The keys of a certificate's Secret.
pub(crate) const TLS_CERT: &str = "tls.crt";
pub(crate) const TLS_KEY: &str = "tls.key";
pub(crate) const CA_CERT: &str = "ca.crt";

/// A kind of version `v1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Kind {
    pub(crate) group: &'static str,
    pub(crate) name: &'static str,
    pub(crate) plural: &'static str,
}

impl Kind {
    pub(crate) fn group_version_kind(self) -> GroupVersionKind {
        GroupVersionKind::gvk(self.group, "v1", self.name)
    }

    pub(crate) fn api_resource(self) -> ApiResource {
        ApiResource::from_gvk_with_plural(&self.group_version_kind(), self.plural)
    }

    pub(crate) fn target(self, key: &ObjectKey) -> TargetObject {
        let group = self.group.into();
        let kind = self.name.into();
        let plural = self.plural.into();
        TargetObject {
            resource: ResourceType { group, version: "v1".into(), kind, plural },
            namespace: key.namespace().map(str::to_owned),
            name: key.name.clone(),
        }
    }
}

/// The informers that the controllers share.
#[derive(Clone)]
pub(crate) struct Caches {
    pub(crate) certificates: Informer<DynamicObject>,
    pub(crate) issuers: Informer<DynamicObject>,
    pub(crate) cluster_issuers: Informer<DynamicObject>,
    pub(crate) secrets: Informer<Secret>,
}

impl Caches {
    pub(crate) fn new(client: &kube::Client, informers: &Informers, stop: &CancellationToken) -> Self {
        let watch = |kind: Kind| Informer::for_resource(client, kind.api_resource(), stop.clone());
        Self {
            certificates: watch(CERTIFICATE),
            issuers: watch(ISSUER),
            cluster_issuers: watch(CLUSTER_ISSUER),
            secrets: informers.get(),
        }
    }

    /// An Issuer, or a ClusterIssuer if the key has no namespace.
    pub(crate) fn issuer(&self, key: &ObjectKey) -> Option<Arc<DynamicObject>> {
        if key.namespace().is_some() { self.issuers.get_key(key) } else { self.cluster_issuers.get_key(key) }
    }
}

/// Why an object is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NotReady {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl NotReady {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }

    pub(crate) fn unsupported(what: &str) -> Self {
        Self::new("Unsupported", format!("Coracle's cert-manager test controller does not support {what}"))
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new("InvalidSpec", message)
    }
}

/// Decodes an object's spec into a type that denies unknown fields, which are reported as unsupported.
pub(crate) fn decode_spec<T: DeserializeOwned>(object: &DynamicObject) -> Result<T, NotReady> {
    T::deserialize(&object.data["spec"]).map_err(|error| {
        let text = error.to_string();
        match text.strip_prefix("unknown ") {
            Some(rest) => NotReady::unsupported(&format!("the {}", rest.split(',').next().unwrap_or(rest))),
            None => NotReady::invalid(format!("invalid spec: {text}")),
        }
    })
}

/// The name of a Certificate's Secret.
pub(crate) fn secret_name(certificate: &DynamicObject) -> &str {
    certificate.data["spec"]["secretName"].as_str().unwrap_or_default()
}

/// A Secret's value; empty if it is missing.
pub(crate) fn secret_value<'a>(secret: &'a Secret, key: &str) -> &'a [u8] {
    secret.data.as_ref().and_then(|data| data.get(key)).map_or(&[], |value| value.0.as_slice())
}

/// Whether an object's `Ready` condition is true.
pub(crate) fn is_ready(object: &DynamicObject) -> bool {
    ready_condition(object)["status"] == "True"
}

/// Writes the fields of `status` and the `Ready` condition, unless the object has them. The condition is the
/// reason and message of success, or the problem.
pub(crate) fn status_write(
    kind: Kind,
    object: &DynamicObject,
    mut status: Value,
    ready: Result<(&str, &str), &NotReady>,
    now: Timestamp,
) -> Option<Write> {
    let (reason, message) = ready.unwrap_or_else(|problem| (problem.reason, problem.message.as_str()));
    let old = ready_condition(object);
    let value = if ready.is_ok() { "True" } else { "False" };
    let since = old["lastTransitionTime"].as_str().filter(|_| old["status"] == value);
    status["conditions"] = json!([{
        "type": "Ready", "status": value, "reason": reason, "message": message,
        "observedGeneration": object.metadata.generation,
        "lastTransitionTime": since.map_or_else(|| format_seconds(now), str::to_owned),
    }]);
    let mut fields = status.as_object().into_iter().flatten();
    let is_current = fields.all(|(name, value)| object.data["status"][name] == *value);
    let patch =
        json!({ "metadata": { "resourceVersion": object.metadata.resource_version }, "status": status });
    let target = kind.target(&ObjectKey::of(object));
    (!is_current).then_some(Write::Patch { target, part: WrittenPart::Status, patch: Patch::Merge(patch) })
}

fn ready_condition(object: &DynamicObject) -> &Value {
    let mut conditions = object.data["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|condition| condition["type"] == "Ready").unwrap_or(&Value::Null)
}

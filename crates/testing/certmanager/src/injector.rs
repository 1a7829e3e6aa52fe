//! The [CA injector](https://cert-manager.io/docs/concepts/ca-injector/): keeps the `caBundle` fields of annotated
//! webhook configurations, CustomResourceDefinitions and APIServices up to date.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Informer, ObjectKey};
use coracle_objects::action::{Patch, Plan, Severity, Write, WrittenPart};
use coracle_objects::object::annotation;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use kube::api::ApiResource;
use kube::core::DynamicResourceScope;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::COMPONENT;
use crate::objects::{CA_CERT, Caches, Kind, secret_name, secret_value};

const FROM_CERTIFICATE: &str = "cert-manager.io/inject-ca-from";
const FROM_SECRET: &str = "cert-manager.io/inject-ca-from-secret";
const FROM_API_SERVER: &str = "cert-manager.io/inject-apiserver-ca";
/// Must be `true` on a Secret that [`FROM_SECRET`] names.
const ALLOW_DIRECT_INJECTION: &str = "cert-manager.io/allow-direct-injection";

const ADMISSION: &str = "admissionregistration.k8s.io";
const API_SERVICE: Kind = Kind { group: "apiregistration.k8s.io", name: "APIService", plural: "apiservices" };
const KINDS: [Kind; 4] = [
    Kind { group: ADMISSION, name: "MutatingWebhookConfiguration", plural: "mutatingwebhookconfigurations" },
    Kind {
        group: ADMISSION,
        name: "ValidatingWebhookConfiguration",
        plural: "validatingwebhookconfigurations",
    },
    Kind {
        group: "apiextensions.k8s.io",
        name: "CustomResourceDefinition",
        plural: "customresourcedefinitions",
    },
    API_SERVICE,
];

#[derive(Clone)]
pub(crate) struct Injector {
    caches: Caches,
    /// The annotated objects of each kind.
    targets: [(Kind, Informer<Target>); 4],
    cluster_ca_pem: String,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct TargetKey(Kind, ObjectKey);

pub(crate) struct Snapshot {
    kind: Kind,
    target: Arc<Target>,
    /// The CA, which is empty until it exists, or what is wrong with the annotation.
    ca: Result<Vec<u8>, String>,
}

/// An object of any of the [`KINDS`], without the schemas that make definitions large.
#[derive(Debug, Clone, Deserialize)]
struct Target {
    metadata: ObjectMeta,
    #[serde(default)]
    webhooks: Value,
    #[serde(default)]
    spec: TargetSpec,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct TargetSpec {
    conversion: Value,
    ca_bundle: Value,
}

pub(crate) fn driver(
    client: &kube::Client,
    caches: &Caches,
    cluster_ca_pem: String,
    stop: &CancellationToken,
) -> Driver<Injector> {
    let is_annotated = |target: &Target| {
        let mut keys = [FROM_CERTIFICATE, FROM_SECRET, FROM_API_SERVER].into_iter();
        keys.any(|key| annotation(&target.metadata, key).is_some())
    };
    let watch = |kind: Kind| Informer::<Target>::for_resource(client, kind.api_resource(), stop.clone());
    let targets = KINDS.map(|kind| (kind, watch(kind).filtered(is_annotated)));
    let injector = Injector { caches: caches.clone(), targets: targets.clone(), cluster_ca_pem };
    let for_certificates = injector.clone();
    let for_secrets = injector.clone();
    let mut driver = Driver::new(client.clone(), injector)
        .workers(1)
        .watch(&caches.certificates, move |_, queue| for_certificates.enqueue_all(queue))
        .watch(&caches.secrets, move |change, queue| {
            if !secret_value(change.object(), CA_CERT).is_empty() {
                for_secrets.enqueue_all(queue);
            }
        });
    for (kind, informer) in targets {
        driver = driver.watch(&informer, move |change, queue| {
            queue.add(TargetKey(kind, ObjectKey::of(&**change.object())))
        });
    }
    driver
}

impl Injector {
    fn enqueue_all(&self, queue: &Queue<TargetKey>) {
        for (kind, informer) in &self.targets {
            informer.list().iter().for_each(|target| queue.add(TargetKey(*kind, ObjectKey::of(&**target))));
        }
    }

    fn ca(&self, target: &ObjectMeta) -> Result<Vec<u8>, String> {
        let Caches { certificates, secrets, .. } = &self.caches;
        let secret = if let Some(key) = source(target, FROM_CERTIFICATE)? {
            certificates
                .get_key(&key)
                .and_then(|certificate| secrets.get(key.namespace(), secret_name(&certificate)))
        } else if let Some(key) = source(target, FROM_SECRET)? {
            let secret = secrets.get_key(&key);
            if secret
                .as_ref()
                .is_some_and(|secret| annotation(&secret.metadata, ALLOW_DIRECT_INJECTION) != Some("true"))
            {
                return Err(format!("Secret {key} lacks the annotation {ALLOW_DIRECT_INJECTION}=true"));
            }
            secret
        } else if annotation(target, FROM_API_SERVER) == Some("true") {
            return Ok(self.cluster_ca_pem.clone().into_bytes());
        } else {
            None
        };
        Ok(secret.map(|secret| secret_value(&secret, CA_CERT).to_vec()).unwrap_or_default())
    }
}

/// The object that an annotation names.
fn source(target: &ObjectMeta, key: &str) -> Result<Option<ObjectKey>, String> {
    let Some(value) = annotation(target, key) else { return Ok(None) };
    let (namespace, name) =
        value.split_once('/').ok_or_else(|| format!("invalid {key} {value:?}: expected NAMESPACE/NAME"))?;
    Ok(Some(ObjectKey::new(namespace, name)))
}

impl Controller for Injector {
    type Key = TargetKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        COMPONENT
    }

    async fn snapshot(&self, TargetKey(kind, key): &TargetKey) -> Result<Option<Snapshot>, SnapshotError> {
        let target = self
            .targets
            .iter()
            .find(|(target_kind, _)| target_kind == kind)
            .and_then(|(_, all)| all.get_key(key));
        Ok(target.map(|target| Snapshot { kind: *kind, ca: self.ca(&target.metadata), target }))
    }

    fn plan(&self, Snapshot { kind, target, ca }: &Snapshot, _: Timestamp) -> Plan {
        let mut plan = Plan::default();
        match ca {
            Ok(ca) if ca.is_empty() => {}
            Ok(ca) => target.injection(*kind, ca).into_iter().for_each(|write| plan.write(write)),
            Err(problem) => {
                let regarding = target.object_ref(&kind.api_resource());
                plan.event(regarding, Severity::Warning, "CAInjectionFailed", problem.as_str());
            }
        }
        plan
    }
}

impl Target {
    /// Sets the `caBundle` fields that differ from `ca`.
    fn injection(&self, kind: Kind, ca: &[u8]) -> Option<Write> {
        let bundle = json!(ByteString(ca.to_vec()));
        let stale = self.bundles(kind).into_iter().filter(|(_, current)| **current != bundle);
        let mut operations: Vec<Value> = stale
            .map(|(parent, _)| json!({ "op": "add", "path": format!("{parent}/caBundle"), "value": bundle }))
            .collect();
        if operations.is_empty() {
            return None;
        }
        let version = &self.metadata.resource_version;
        operations.push(json!({ "op": "replace", "path": "/metadata/resourceVersion", "value": version }));
        let target = kind.target(&ObjectKey::of(self));
        let patch = Patch::Json(operations.into());
        Some(Write::Patch { target, part: WrittenPart::Main, patch })
    }

    /// The JSON pointer to the parent of each `caBundle` field, and the field's value.
    fn bundles(&self, kind: Kind) -> Vec<(String, &Value)> {
        if kind == API_SERVICE {
            return vec![("/spec".to_owned(), &self.spec.ca_bundle)];
        }
        if let Some(config) = self.spec.conversion["webhook"].get("clientConfig") {
            return vec![("/spec/conversion/webhook/clientConfig".to_owned(), &config["caBundle"])];
        }
        let webhooks = self.webhooks.as_array().into_iter().flatten().enumerate();
        webhooks
            .map(|(at, webhook)| {
                (format!("/webhooks/{at}/clientConfig"), &webhook["clientConfig"]["caBundle"])
            })
            .collect()
    }
}

impl fmt::Display for TargetKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.0.name, self.1)
    }
}

coracle_json::impl_from_json!(Target);

impl Resource for Target {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&resource.kind)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&resource.group)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&resource.version)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&resource.plural)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

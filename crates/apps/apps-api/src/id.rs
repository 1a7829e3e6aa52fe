//! An application's identity, and the names and labels of its objects.

use coracle_api::names::dns1123_label;
use coracle_api::status::Status;
use coracle_images::{CLUSTER_REGISTRY, Digest};
use coracle_objects::object;
use k8s_openapi::Resource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::query::invalid;

/// The label that has the application's name on all of its objects and pods.
pub const NAME_LABEL: &str = "app.kubernetes.io/name";
/// The label and value that mark an application's objects. The value is also their field manager.
pub(crate) const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "coracle-run");

/// An application's namespace and name, which are valid in paths and selectors without escaping.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AppId {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl AppId {
    /// Identifies an application.
    ///
    /// # Errors
    /// 400 unless both are DNS labels.
    pub fn new(namespace: &str, name: &str) -> Result<Self, Status> {
        let name = valid_label("application name", name)?.to_owned();
        Ok(Self { namespace: valid_label("namespace", namespace)?.to_owned(), name })
    }

    /// The application's namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The application's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The application's path in the API.
    #[must_use]
    pub fn path(&self) -> String {
        format!("/coracle/v1/namespaces/{}/apps/{}", self.namespace, self.name)
    }

    /// The reference of an uploaded image, given the digest of its manifest.
    #[must_use]
    pub fn image(&self, manifest: &Digest) -> String {
        format!("{CLUSTER_REGISTRY}/{}/{}@{manifest}", self.namespace, self.name)
    }

    /// The label selector of the application's pods and ReplicaSets.
    pub(crate) fn selector(&self) -> String {
        format!("{NAME_LABEL}={}", self.name)
    }

    /// The label selector of the Deployment's pods.
    #[must_use]
    pub fn replica_selector(&self) -> String {
        format!("{},{}={},pod-template-hash", self.selector(), MANAGED_BY.0, MANAGED_BY.1)
    }

    /// The Secret with the certificate, if an issuer is set.
    pub(crate) fn secret_name(&self) -> String {
        format!("{}-tls", self.name)
    }

    /// The Secret with the secret variables that were set before the first release.
    pub(crate) fn staged_name(&self) -> String {
        format!("{}-staged-secrets", self.name)
    }

    /// The PersistentVolumeClaim of the `volume` option.
    pub(crate) fn claim_name(&self) -> String {
        format!("{}-data", self.name)
    }

    /// The ConfigMap that records a release.
    pub(crate) fn record_name(&self, number: u64) -> String {
        format!("{}-release-{number}", self.name)
    }

    /// The labels of all objects and pods. The name alone would also select those of a Helm chart with that name.
    pub(crate) fn labels(&self) -> Value {
        json!({NAME_LABEL: self.name, MANAGED_BY.0: MANAGED_BY.1})
    }

    /// The owner references of an object that is deleted with the Deployment, given the Deployment's UID.
    pub(crate) fn owners(&self, uid: &str) -> Value {
        json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": self.name, "uid": uid, "controller": true}])
    }

    /// The type and metadata of one of the application's objects. `owner` is the UID of the Deployment.
    pub(crate) fn object<K: Resource>(&self, name: &str, owner: Option<&str>) -> Value {
        let mut metadata = json!({"name": name, "namespace": self.namespace, "labels": self.labels()});
        if let Some(uid) = owner {
            metadata["ownerReferences"] = self.owners(uid);
        }
        json!({"apiVersion": K::API_VERSION, "kind": K::KIND, "metadata": metadata})
    }
}

/// Whether an object belongs to an application.
pub(crate) fn is_managed(metadata: &ObjectMeta) -> bool {
    object::label(metadata, MANAGED_BY.0) == Some(MANAGED_BY.1)
}

/// 400 unless `text` is a DNS label.
pub(crate) fn valid_label<'a>(what: &str, text: &'a str) -> Result<&'a str, Status> {
    match dns1123_label(text).is_empty() {
        true => Ok(text),
        false => Err(invalid(what, text, "up to 63 lowercase letters, digits and dashes")),
    }
}

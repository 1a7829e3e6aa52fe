//! JSON encoding and decoding of typed objects, compiled once.
//!
//! Serde's code is generic, so every crate that decodes a Pod compiles the Pod's visitors again, once for each kind
//! of input. The methods of [`FromJson`] and [`ToJson`] are not generic and work only on text, so the binary holds
//! one copy. Conversions from and to [`Value`] go through text for the same reason.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod definitions;
pub mod yaml;

use k8s_openapi::api::{
    admissionregistration, apps, authentication, authorization, autoscaling, batch, certificates,
    coordination, core, discovery, flowcontrol, networking, node, policy, rbac, storage, storagemigration,
};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration;
use kube_core::{DynamicObject, ListMeta, ObjectList, PartialObjectMeta, TypeMeta};
use serde::Deserialize;
use serde::de::{DeserializeOwned, Error as _};
use serde_json::value::RawValue;
use serde_json::{Error, Value};

/// The result of encoding or decoding.
pub type Result<T> = std::result::Result<T, Error>;

/// A type that is decoded from JSON. Implement it with [`impl_from_json!`](crate::impl_from_json).
pub trait FromJson: Sized {
    /// Decodes JSON text.
    ///
    /// # Errors
    /// If the text is not JSON, or does not match the type.
    fn from_json(json: &str) -> Result<Self>;

    /// Decodes JSON text that is not yet known to be UTF-8.
    ///
    /// # Errors
    /// If the bytes are not JSON, or do not match the type.
    fn from_slice(json: &[u8]) -> Result<Self> {
        Self::from_json(std::str::from_utf8(json).map_err(Error::custom)?)
    }

    /// Decodes a JSON value.
    ///
    /// # Errors
    /// If the value does not match the type, or exceeds serde_json's limit on nesting.
    fn from_value(value: &Value) -> Result<Self> {
        Self::from_json(&value.to_string()).map_err(without_position)
    }
}

/// A type that is encoded as JSON.
pub trait ToJson {
    /// Encodes the object as compact JSON text.
    ///
    /// # Errors
    /// Never for the types of Kubernetes, whose maps have only string keys.
    fn to_json(&self) -> Result<String>;

    /// Encodes the object as a JSON value.
    ///
    /// # Errors
    /// If the object embeds JSON that exceeds serde_json's limit on nesting.
    fn to_value(&self) -> Result<Value> {
        Value::from_json(&self.to_json()?).map_err(without_position)
    }
}

/// Implements [`FromJson`](crate::FromJson) for types that implement `Deserialize`.
#[macro_export]
macro_rules! impl_from_json {
    ($($type:ty),+) => {$(
        impl $crate::FromJson for $type {
            #[inline(never)]
            fn from_json(json: &str) -> $crate::Result<Self> {
                $crate::deserialize(json)
            }
        }
    )+};
}

/// Lets [`impl_from_json!`] work in crates that do not depend on serde_json.
#[doc(hidden)]
pub fn deserialize<T: DeserializeOwned>(json: &str) -> Result<T> {
    serde_json::from_str(json)
}

macro_rules! impl_json {
    ($($type:ty,)+) => {$(
        impl_from_json!($type);

        impl ToJson for $type {
            #[inline(never)]
            fn to_json(&self) -> Result<String> {
                serde_json::to_string(self)
            }
        }
    )+};
}

// Every entry costs compile time, so list only the types that are in use.
impl_json! {
    admissionregistration::v1::MutatingWebhookConfiguration,
    admissionregistration::v1::ValidatingAdmissionPolicy,
    apiregistration::v1::APIService,
    apps::v1::ControllerRevision,
    apps::v1::DaemonSet,
    apps::v1::Deployment,
    apps::v1::ReplicaSet,
    apps::v1::StatefulSet,
    authentication::v1::TokenRequest,
    authorization::v1::SubjectAccessReview,
    autoscaling::v1::Scale,
    autoscaling::v2::HorizontalPodAutoscaler,
    batch::v1::CronJob,
    batch::v1::Job,
    certificates::v1::CertificateSigningRequest,
    certificates::v1::ClusterTrustBundle,
    certificates::v1::PodCertificateRequest,
    coordination::v1::Lease,
    core::v1::Binding,
    core::v1::ComponentStatus,
    core::v1::ConfigMap,
    core::v1::Container,
    core::v1::Endpoints,
    core::v1::EphemeralContainer,
    core::v1::Event,
    core::v1::Namespace,
    core::v1::Node,
    core::v1::NodeStatus,
    core::v1::PersistentVolume,
    core::v1::PersistentVolumeClaim,
    core::v1::Pod,
    core::v1::PodSpec,
    core::v1::PodTemplateSpec,
    core::v1::ReplicationController,
    core::v1::ResourceQuota,
    core::v1::Secret,
    core::v1::Service,
    core::v1::ServiceAccount,
    discovery::v1::EndpointSlice,
    flowcontrol::v1::FlowSchema,
    flowcontrol::v1::PriorityLevelConfiguration,
    networking::v1::Ingress,
    networking::v1::IngressClass,
    networking::v1::NetworkPolicy,
    node::v1::RuntimeClass,
    policy::v1::PodDisruptionBudget,
    rbac::v1::ClusterRole,
    storage::v1::StorageClass,
    storage::v1::VolumeAttributesClass,
    storagemigration::v1::StorageVersionMigration,
    DynamicObject,
}

impl_from_json!(PartialObjectMeta, Value);

impl<K: FromJson + Clone> FromJson for ObjectList<K> {
    fn from_json(json: &str) -> Result<Self> {
        let RawList { api_version, kind, metadata, items } = RawList::parse(json)?;
        let items =
            items.into_iter().flatten().map(|item| K::from_json(item.get())).collect::<Result<_>>()?;
        Ok(ObjectList { types: TypeMeta { api_version, kind }, metadata, items })
    }
}

/// A list whose items are not decoded yet.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawList<'a> {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    metadata: ListMeta,
    /// May be null. `deserialize_with` makes it required, so that another response is not read as an empty list.
    #[serde(borrow, deserialize_with = "Deserialize::deserialize")]
    items: Option<Vec<&'a RawValue>>,
}

impl<'a> RawList<'a> {
    #[inline(never)]
    fn parse(json: &'a str) -> Result<Self> {
        serde_json::from_str(json)
    }
}

/// For `#[serde(with)]` on a `Vec` of objects in a struct that is stored as JSON.
pub mod vec {
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer, de, ser};
    use serde_json::value::RawValue;

    use super::{FromJson, ToJson};

    /// Encodes the objects as an array.
    ///
    /// # Errors
    /// If the serializer fails.
    pub fn serialize<K: ToJson, S: Serializer>(objects: &[K], serializer: S) -> Result<S::Ok, S::Error> {
        let items: super::Result<Vec<Box<RawValue>>> =
            objects.iter().map(|object| RawValue::from_string(object.to_json()?)).collect();
        items.map_err(<S::Error as ser::Error>::custom)?.serialize(serializer)
    }

    /// Decodes an array of objects.
    ///
    /// # Errors
    /// If the input is not an array of `K`.
    pub fn deserialize<'de, K: FromJson, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<K>, D::Error> {
        let items = Vec::<Box<RawValue>>::deserialize(deserializer)?;
        items.iter().map(|item| K::from_json(item.get()).map_err(<D::Error as de::Error>::custom)).collect()
    }
}

/// Removes the line and column, which refer to intermediate text that the user never sees.
fn without_position(error: Error) -> Error {
    let message = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    message.strip_suffix(position.as_str()).map_or(error, Error::custom)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{Pod, Secret};
    use serde_json::json;

    use super::*;

    #[test]
    fn values_convert_as_they_do_with_serde() {
        let value = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "c"}]}});
        let pod = Pod::from_value(&value).unwrap();
        assert_eq!(pod, serde_json::from_value::<Pod>(value).unwrap());
        assert_eq!(pod.to_value().unwrap(), json!(pod));
        let invalid = json!({"metadata": {"name": 1}});
        assert_eq!(
            Pod::from_value(&invalid).unwrap_err().to_string(),
            serde_json::from_value::<Pod>(invalid).unwrap_err().to_string()
        );
    }

    #[test]
    fn lists_need_valid_items_but_accept_null() {
        let decode = ObjectList::<Pod>::from_json;
        let list =
            decode(r#"{"metadata": {"continue": "c"}, "items": [{"metadata": {"name": "a"}}]}"#).unwrap();
        assert_eq!(list.metadata.continue_.as_deref(), Some("c"));
        assert_eq!(list.items[0].metadata.name.as_deref(), Some("a"));
        assert!(decode(r#"{"items": null}"#).unwrap().items.is_empty());
        assert!(decode(r#"{"kind": "Status"}"#).is_err());
        assert!(decode(r#"{"items": [1]}"#).is_err());
    }

    #[test]
    fn embedded_objects_have_the_format_of_serde() {
        #[derive(serde::Serialize, Deserialize)]
        struct Saved(#[serde(with = "super::vec")] Vec<Secret>);

        let secrets = vec![Secret { type_: Some("Opaque".to_owned()), ..Secret::default() }];
        let text = serde_json::to_string(&secrets).unwrap();
        let saved: Saved = serde_json::from_str(&text).unwrap();
        assert_eq!(saved.0, secrets);
        assert_eq!(serde_json::to_string(&saved).unwrap(), text);
    }

    #[test]
    fn excessive_nesting_is_an_error_instead_of_null() {
        let mut revision = apps::v1::ControllerRevision::default();
        revision.data.0 = (0..128).fold(Value::Null, |inner, _| json!([inner]));
        assert_eq!(revision.to_value().unwrap_err().to_string(), "recursion limit exceeded");
    }
}

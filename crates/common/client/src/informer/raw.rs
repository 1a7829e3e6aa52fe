//! Raw watch objects, parsed only as far as watching requires.
//!
//! The reflector, store and subscriptions are type-erased, so one implementation serves every kind; only the
//! decode function differs.

use std::borrow::Cow;
use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use kube::Resource;
use kube::api::ApiResource;
use kube::core::DynamicResourceScope;
use serde::de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// Initial capacity of the JSON buffer: enough for most pods.
const OBJECT_BYTES: usize = 4096;

/// An object of any kind: partial metadata, plus a payload `T`.
#[derive(Clone, Debug)]
pub struct WatchedObject<T> {
    /// Name, namespace, UID and resourceVersion; more depending on `T`.
    pub metadata: ObjectMeta,
    /// The payload.
    pub(super) rest: T,
}

/// An object with its full JSON except managedFields, which only the API server needs.
pub(super) type RawObject = WatchedObject<String>;

/// An object reduced to its identity, owner references, finalizers and deletion timestamp.
pub type OwnershipMetadata = WatchedObject<()>;

#[derive(Deserialize)]
struct MetadataOnly {
    metadata: OwnershipFields,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct OwnershipFields {
    name: Option<String>,
    namespace: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
    owner_references: Option<Vec<OwnerReference>>,
    finalizers: Option<Vec<String>>,
    deletion_timestamp: Option<Time>,
}

impl<'de> Deserialize<'de> for RawObject {
    /// Works only with `serde_json`, and in a watch event only if the object follows `type`, as it does from
    /// every API server.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut object =
            WatchedObject { metadata: ObjectMeta::default(), rest: String::with_capacity(OBJECT_BYTES) };
        CopyVisitor { object: &mut object, in_metadata: false }.deserialize(deserializer)?;
        Ok(object)
    }
}

impl<'de> Deserialize<'de> for OwnershipMetadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let MetadataOnly { metadata } = MetadataOnly::deserialize(deserializer)?;
        let metadata = ObjectMeta {
            name: metadata.name,
            namespace: metadata.namespace,
            uid: metadata.uid,
            resource_version: metadata.resource_version,
            owner_references: metadata.owner_references,
            finalizers: metadata.finalizers,
            deletion_timestamp: metadata.deletion_timestamp,
            ..ObjectMeta::default()
        };
        Ok(WatchedObject { metadata, rest: () })
    }
}

/// Copies the fields of an object or its metadata verbatim and extracts its identity, in the single pass that
/// parses the watch event.
struct CopyVisitor<'o> {
    object: &'o mut RawObject,
    in_metadata: bool,
}

impl<'de> DeserializeSeed<'de> for CopyVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for CopyVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let CopyVisitor { object, in_metadata } = self;
        object.rest.push('{');
        while let Some(key) = map.next_key::<&RawValue>()? {
            let name = key.get().trim_matches('"');
            if in_metadata && name == "managedFields" {
                map.next_value::<IgnoredAny>()?;
                continue;
            }
            if !object.rest.ends_with('{') {
                object.rest.push(',');
            }
            object.rest.push_str(key.get());
            object.rest.push(':');
            if !in_metadata && name == "metadata" {
                map.next_value_seed(CopyVisitor { object: &mut *object, in_metadata: true })?;
                continue;
            }
            let value = map.next_value::<&RawValue>()?.get();
            object.rest.push_str(value);
            if in_metadata {
                set_identity_field(&mut object.metadata, name, value).map_err(A::Error::custom)?;
            }
        }
        object.rest.push('}');
        Ok(())
    }
}

/// Stores a metadata field if it is one of those that identify the object.
fn set_identity_field(metadata: &mut ObjectMeta, name: &str, value: &str) -> Result<(), serde_json::Error> {
    let field = match name {
        "name" => &mut metadata.name,
        "namespace" => &mut metadata.namespace,
        "uid" => &mut metadata.uid,
        "resourceVersion" => &mut metadata.resource_version,
        _ => return Ok(()),
    };
    *field = serde_json::from_str(value)?;
    Ok(())
}

impl<T> Resource for WatchedObject<T> {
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

    fn api_version(resource: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&resource.api_version)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_managed_fields() {
        let kept =
            r#"{"kind":"A","metadata":{"name":"a","uid":"u"},"data":{"b\"":"[]","managedFields":"c"}}"#;
        let managed = r#""managedFields":[{"manager":"m"}]"#;
        for (at, with) in [
            (r#""name":"a""#, format!(r#"{managed},"name":"a""#)),
            (r#""name":"a""#, format!(r#""name":"a",{managed}"#)),
            (r#""uid":"u""#, format!(r#""uid":"u",{managed}"#)),
            ("", String::new()),
        ] {
            let object: RawObject = serde_json::from_str(&kept.replacen(at, &with, 1)).unwrap();
            assert_eq!(object.rest, kept);
            let ObjectMeta { name, uid, .. } = object.metadata;
            assert_eq!((name.as_deref(), uid.as_deref()), (Some("a"), Some("u")));
        }
        let text = r#"{"metadata":{}}"#;
        assert_eq!(serde_json::from_str::<RawObject>(text).unwrap().rest, text);
    }
}

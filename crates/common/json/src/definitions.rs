//! Turns Rust types into API types that the API server serves without a CustomResourceDefinition. The schemas are
//! derived from the types, and their doc comments are the descriptions that `kubectl explain` prints.

use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope, Resource};
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

/// A column of `kubectl get`: its name, type, JSONPath and priority.
pub type Column = (&'static str, &'static str, &'static str, u8);

/// Whether objects belong to a namespace.
pub trait Scope {
    /// The value of a definition's `spec.scope`.
    const NAME: &'static str;
}

impl Scope for NamespaceResourceScope {
    const NAME: &'static str = "Namespaced";
}

impl Scope for ClusterResourceScope {
    const NAME: &'static str = "Cluster";
}

/// Makes a type with `metadata`, `spec` and `status` usable wherever a built-in Kubernetes type is.
#[macro_export]
macro_rules! impl_resource {
    ($type:ident, $group:literal, $version:literal, $plural:literal, $scope:ident) => {
        impl k8s_openapi::Resource for $type {
            const API_VERSION: &'static str = concat!($group, "/", $version);
            const GROUP: &'static str = $group;
            const KIND: &'static str = stringify!($type);
            const VERSION: &'static str = $version;
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = k8s_openapi::$scope;
        }

        impl k8s_openapi::Metadata for $type {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }

        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeStruct as _;

                let mut object = serializer.serialize_struct(stringify!($type), 5)?;
                object.serialize_field("apiVersion", <Self as k8s_openapi::Resource>::API_VERSION)?;
                object.serialize_field("kind", stringify!($type))?;
                object.serialize_field("metadata", &self.metadata)?;
                object.serialize_field("spec", &self.spec)?;
                if !$crate::definitions::is_default(&self.status) {
                    object.serialize_field("status", &self.status)?;
                }
                object.end()
            }
        }

        impl $crate::ToJson for $type {
            fn to_json(&self) -> $crate::Result<String> {
                serde_json::to_string(self)
            }
        }

        $crate::impl_from_json!($type);
    };
}

/// Whether a field can be omitted.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The definition of `K`, in the form of a CustomResourceDefinition without metadata.
#[must_use]
pub fn definition<K: Resource<Scope: Scope> + JsonSchema>(columns: &[Column], subresources: Value) -> Value {
    let generator =
        SchemaSettings::draft07().with(|settings| settings.inline_subschemas = true).into_generator();
    let mut schema = generator.into_root_schema_for::<K>().to_value();
    make_structural(&mut schema);

    let columns: Vec<Value> = columns
        .iter()
        .map(|(name, type_, path, priority)| {
            json!({"name": name, "type": type_, "jsonPath": path, "priority": priority})
        })
        .collect();
    json!({
        "spec": {
            "group": K::GROUP,
            "scope": K::Scope::NAME,
            "names": {
                "plural": K::URL_PATH_SEGMENT,
                "singular": K::KIND.to_lowercase(),
                "kind": K::KIND,
                "listKind": format!("{}List", K::KIND),
            },
            "versions": [{
                "name": K::VERSION,
                "served": true,
                "storage": true,
                "schema": {"openAPIV3Schema": schema},
                "subresources": subresources,
                "additionalPrinterColumns": columns,
            }],
        },
    })
}

/// Rewrites a JSON Schema as a structural schema, in which each field has one type and optional fields are omitted.
fn make_structural(schema: &mut Value) {
    let Some(node) = schema.as_object_mut() else { return };
    // The controller applies defaults, so that server-side apply can remove a field again.
    for keyword in ["$schema", "title", "default"] {
        node.remove(keyword);
    }
    remove_null(node);
    merge_variants(node);
    if node.get("type").is_some_and(|type_| type_ == "integer") {
        let is_small = node.get("format").is_some_and(|format| format == "int32" || format == "uint16");
        node.insert("format".to_owned(), if is_small { "int32" } else { "int64" }.into());
    }
    if let Some(Value::String(description)) = node.get_mut("description") {
        *description = description.replace('\n', " ");
    }

    if let Some(Value::Object(properties)) = node.get_mut("properties") {
        properties.values_mut().for_each(make_structural);
    }
    for keyword in ["items", "additionalProperties"] {
        node.get_mut(keyword).into_iter().for_each(make_structural);
    }
}

/// Replaces the schema of an `Option<T>` with that of `T`. The field's description takes precedence.
fn remove_null(node: &mut Map<String, Value>) {
    if let Some(Value::Array(alternatives)) = node.remove("anyOf")
        && let Some(Value::Object(inner)) = alternatives.into_iter().next()
    {
        for (keyword, value) in inner {
            node.entry(keyword).or_insert(value);
        }
    }
    if let Some(first) = node.get("type").and_then(|types| types.get(0)).cloned() {
        node.insert("type".to_owned(), first);
    }
}

/// Replaces the alternatives that describe the variants of an enum with a list of their values.
fn merge_variants(node: &mut Map<String, Value>) {
    if let Some(Value::Array(variants)) = node.remove("oneOf") {
        node.insert("type".to_owned(), "string".into());
        node.insert("enum".to_owned(), variants.iter().map(|variant| variant["const"].clone()).collect());
    }
}

//! The locked application: the JSON document in which Spin describes an application whose files are
//! identified by digest. These types only mirror the format; [`App`](crate::App) validates it.

use std::collections::BTreeMap;

use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

/// An application.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LockedApp {
    /// The format version: 0, or 1 if `must_understand` is used.
    pub spin_lock_version: u32,
    /// Fields that a host must not ignore.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub must_understand: Vec<String>,
    /// The name, the version and the settings of each trigger type.
    #[serde(default, deserialize_with = "used_metadata")]
    pub metadata: Map<String, Value>,
    /// Host features by name, each `required` or `optional`.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub host_requirements: Map<String, Value>,
    /// The application's variables by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<String, Variable>,
    /// The events that the application handles.
    pub triggers: Vec<LockedTrigger>,
    /// The components.
    pub components: Vec<LockedComponent>,
}

/// The declaration of an application variable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Variable {
    /// The default value. Without one, the variable is required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// Whether the value is sensitive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secret: bool,
}

/// An event source and its handler.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LockedTrigger {
    /// Its unique name.
    pub id: String,
    /// Its type, such as `http` or `redis`.
    pub trigger_type: String,
    /// Settings that depend on the type.
    pub trigger_config: Value,
    /// Middleware that has not been composed into the handler yet.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub trigger_dependencies: Map<String, Value>,
}

/// A component and its configuration.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LockedComponent {
    /// Its unique name.
    pub id: String,
    /// Its permissions.
    #[serde(default)]
    pub metadata: Permissions,
    /// Its WebAssembly.
    pub source: LockedSource,
    /// Its environment variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Its static files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<LockedFile>,
    /// The templates of its variables, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub config: BTreeMap<String, String>,
    /// Components that have not been composed into it yet.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub dependencies: Map<String, Value>,
    /// Middleware that has not been composed into it yet.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub trigger_dependencies: Map<String, Value>,
    /// Host features by name, each `required` or `optional`.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub host_requirements: Map<String, Value>,
}

/// The fields of a component's metadata that grant access.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Permissions {
    /// Templates of the addresses that it may connect to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowed_outbound_hosts: Vec<String>,
    /// The predecessor of `allowed_outbound_hosts`. Spin 1 wrote `null` for an empty list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed_http_hosts: Option<Vec<String>>,
    /// The key-value stores that it may open.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_value_stores: Vec<String>,
    /// The SQLite databases that it may open.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<String>,
}

/// A reference to a component's WebAssembly.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockedSource {
    /// The media type, `application/wasm`.
    pub content_type: String,
    /// The digest of its layer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
}

/// A static file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockedFile {
    /// Its path, relative to the component's root directory.
    pub path: String,
    /// The digest of a layer, or of a file in an archive layer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The content of a small file in base64. It takes precedence over `digest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inline: Option<String>,
}

/// The broker of an application's MQTT triggers.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MqttMetadata {
    pub(crate) address: String,
    #[serde(default)]
    pub(crate) username: String,
    #[serde(default)]
    pub(crate) password: String,
    pub(crate) keep_alive_interval: Option<Number>,
}

/// A number that may be quoted, as Spin's MQTT trigger requires. An untagged enum would buffer any value first.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct Number(pub(crate) u16);

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NumberVisitor).map(Self)
    }
}

struct NumberVisitor;

impl Visitor<'_> for NumberVisitor {
    type Value = u16;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a number from 0 to 65535")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<u16, E> {
        number.try_into().map_err(|_| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u16, E> {
        text.parse().map_err(|_| E::invalid_value(Unexpected::Str(text), &self))
    }
}

/// Reads the metadata that Coracle uses. The rest is free-form, and could take a hundred times its size as a [`Value`].
fn used_metadata<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Map<String, Value>, D::Error> {
    #[derive(Serialize, Deserialize)]
    struct Metadata {
        name: Option<String>,
        version: Option<String>,
        trigger: Option<OnlyTrigger>,
        triggers: Option<Triggers>,
    }
    #[derive(Serialize, Deserialize)]
    struct Triggers {
        http: Option<Http>,
        #[serde(skip_serializing_if = "Option::is_none")]
        mqtt: Option<MqttMetadata>,
    }
    /// Where Spin puts the settings if all triggers have the same type.
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct OnlyTrigger {
        #[serde(skip_serializing_if = "Option::is_none")]
        base: Option<String>,
        address: Option<String>,
        username: String,
        password: String,
        keep_alive_interval: Option<Number>,
    }
    #[derive(Serialize, Deserialize)]
    struct Http {
        base: Option<String>,
    }
    let used = Metadata::deserialize(deserializer)?;
    Ok(json!(used).as_object().cloned().unwrap_or_default())
}

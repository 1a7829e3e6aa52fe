//! The runtime configuration file, which assigns back ends to named stores and databases.
//!
//! The format extends [Spin's](https://spinframework.dev/v3/dynamic-configuration), so that existing files work.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

/// The path of the file in a container. SpinKube mounts it there.
pub const PATH: &str = "/runtime-config.toml";
/// Maximum size of the file. A larger one is an error.
pub const FILE_BYTES_MAX: u64 = 64 << 10;

/// The content of the file. Unknown tables are errors, since ignoring one could put data in the wrong place.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RuntimeConfig {
    /// Each store's [`StoreConfig`], by name.
    pub key_value_store: Table,
    /// The databases, by name.
    pub sqlite_database: Table,
    /// The back end of the blob store.
    pub blob_store: Option<Value>,
    /// The TLS settings of MQTT connections.
    pub mqtt_client_tls: Table,
    /// The queue of outgoing MQTT messages.
    pub mqtt_outbox: Option<Value>,
    /// What happens to MQTT messages that a handler keeps failing.
    pub mqtt_set_aside: Option<Value>,
}

/// A `[key_value_store.NAME]` table.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum StoreConfig {
    /// The cluster's store.
    Cluster {},
    /// A Redis or Valkey server.
    Redis {
        /// The server's URL.
        url: String,
    },
    /// A directory in the container.
    Volume {
        /// An absolute path.
        path: String,
    },
    /// Spin's built-in store: in memory unless it has a path.
    Spin {
        /// An absolute path in the container.
        path: Option<String>,
    },
}

/// The file cannot be used. Messages omit its content, which includes credentials.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The container's file system failed.
    #[error("failed to read {PATH}: {0}")]
    Read(#[from] std::io::Error),
    /// The file or one of its entries is malformed.
    #[error("invalid {PATH}: {0}")]
    Invalid(String),
}

impl RuntimeConfig {
    /// Parses the file.
    ///
    /// # Errors
    /// If it is not TOML, or has an unknown table.
    pub fn parse(text: &[u8]) -> Result<Self, ConfigError> {
        let text = coracle_text::decode(text).map_err(|error| ConfigError::Invalid(error.to_string()))?;
        toml::from_str(&text).map_err(|error| ConfigError::Invalid(error.message().to_owned()))
    }
}

/// Converts an entry of the file to the type that its capability defines.
///
/// # Errors
/// If the entry does not match the type.
pub fn entry<T: DeserializeOwned>(value: Option<&Value>) -> Result<Option<T>, ConfigError> {
    let converted = value.map(|value| value.clone().try_into()).transpose();
    converted.map_err(|error| ConfigError::Invalid(error.message().to_owned()))
}

/// Whether the cluster holds a store, given the text of a runtime configuration; `None` if that is invalid.
/// `is_node_local` is whether the pod selects the node-local stores.
#[must_use]
pub fn is_cluster_store(text: &[u8], name: &str, is_node_local: bool) -> Option<bool> {
    let file = RuntimeConfig::parse(text).ok()?;
    let store = entry::<StoreConfig>(file.key_value_store.get(name)).ok()?;
    Some(match store {
        None | Some(StoreConfig::Spin { path: None }) => !is_node_local,
        Some(configured) => matches!(configured, StoreConfig::Cluster {}),
    })
}

//! The runtime configuration file, which assigns back ends to named stores and databases.
//!
//! The format extends [Spin's](https://spinframework.dev/v3/dynamic-configuration), so that existing files work.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::Container;

/// The path of the file in a container. SpinKube mounts it there.
pub const PATH: &str = "/runtime-config.toml";
/// Maximum size of the file. A larger one is an error.
pub const FILE_BYTES_MAX: u64 = 64 << 10;

/// The content of the file. Unknown tables are errors, since ignoring one could put data in the wrong place.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RuntimeConfig {
    pub(crate) key_value_store: Table,
    pub(crate) sqlite_database: Table,
    pub(crate) blob_store: Option<Value>,
    pub(crate) mqtt_client_tls: Table,
    pub(crate) mqtt_outbox: Option<Value>,
    pub(crate) mqtt_set_aside: Option<Value>,
}

/// The file cannot be used. Messages omit its content, which includes credentials.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("failed to read {PATH}: {0}")]
    Read(#[from] std::io::Error),
    #[error("invalid {PATH}: {0}")]
    Invalid(String),
}

impl RuntimeConfig {
    /// Reads a container's file. A missing file is the same as an empty one.
    pub(crate) async fn load(container: &dyn Container) -> Result<Self, ConfigError> {
        let text = container.read_file(PATH, FILE_BYTES_MAX).await?.unwrap_or_default();
        Self::parse(&text)
    }

    pub(crate) fn parse(text: &[u8]) -> Result<Self, ConfigError> {
        let text =
            coracle_util::text::decode(text).map_err(|error| ConfigError::Invalid(error.to_string()))?;
        toml::from_str(&text).map_err(|error| ConfigError::Invalid(error.message().to_owned()))
    }
}

/// Converts an entry of the file to the type that its capability defines.
pub(crate) fn entry<T: DeserializeOwned>(value: Option<&Value>) -> Result<Option<T>, ConfigError> {
    let converted = value.map(|value| value.clone().try_into()).transpose();
    converted.map_err(|error| ConfigError::Invalid(error.message().to_owned()))
}

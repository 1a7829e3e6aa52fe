//! Reads a container's [runtime configuration](coracle_spin::runtime_config).

pub(crate) use coracle_spin::runtime_config::{ConfigError, FILE_BYTES_MAX, PATH, RuntimeConfig, entry};

use crate::Container;

/// Reads a container's file. A missing file is the same as an empty one.
pub(crate) async fn load(container: &dyn Container) -> Result<RuntimeConfig, ConfigError> {
    let text = container.read_file(PATH, FILE_BYTES_MAX).await?.unwrap_or_default();
    RuntimeConfig::parse(&text)
}

//! Connection settings for an external etcd.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_store::ExternalConfig;

/// Endpoints and TLS credentials of an external etcd.
#[derive(Debug, Clone)]
pub struct Datastore {
    /// Client URLs of its members.
    pub endpoints: Vec<String>,
    /// PEM file with the etcd CA.
    pub ca_file: Option<PathBuf>,
    /// PEM file with the client certificate.
    pub cert_file: Option<PathBuf>,
    /// PEM file with its key.
    pub key_file: Option<PathBuf>,
}

impl Datastore {
    pub(crate) fn config(&self) -> Result<ExternalConfig> {
        Ok(ExternalConfig {
            ca_pem: read("--datastore-cafile", self.ca_file.as_deref())?,
            cert_pem: read("--datastore-certfile", self.cert_file.as_deref())?,
            key_pem: read("--datastore-keyfile", self.key_file.as_deref())?,
            ..ExternalConfig::new(self.endpoints.clone())
        })
    }
}

fn read(flag: &str, file: Option<&Path>) -> Result<Option<String>> {
    file.map(|file| {
        coracle_util::text::read(file).with_context(|| format!("failed to read {flag} {}", file.display()))
    })
    .transpose()
}

//! The store of a server: the embedded one in its data directory, or an external etcd.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_apiserver::config::COMPACT_EVERY;
use coracle_store::{AutoCompaction, Embedded, EmbeddedConfig, External, ExternalConfig, Kv};

use crate::cli::DatastoreArgs;
use crate::progress::Progress;
use crate::server::ServerConfig;
use crate::servers::{self, Membership};

/// Page cache size for an in-memory store, where each cached page is a duplicate.
const MEMORY_CACHE_BYTES: usize = 4 << 20;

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
    /// An etcd without TLS.
    #[must_use]
    pub fn plain(endpoints: Vec<String>) -> Self {
        Self { endpoints, ca_file: None, cert_file: None, key_file: None }
    }

    /// Reads the `--datastore-*` flags; `None` selects the embedded store.
    #[must_use]
    pub fn from_arguments(arguments: &DatastoreArgs) -> Option<Self> {
        let DatastoreArgs { endpoints, ca_file, cert_file, key_file } = arguments.clone();
        (!endpoints.is_empty()).then_some(Self { endpoints, ca_file, cert_file, key_file })
    }

    fn config(&self) -> Result<ExternalConfig> {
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
        std::fs::read_to_string(file).with_context(|| format!("{flag}: {} cannot be read", file.display()))
    })
    .transpose()
}

/// An open store.
#[derive(Clone)]
pub enum Store {
    /// The embedded store.
    Embedded(Arc<Embedded>),
    /// An external etcd.
    External(Arc<External>),
}

impl Store {
    /// Connects to an external etcd.
    ///
    /// # Errors
    /// If a TLS file cannot be read or etcd is unreachable.
    pub async fn connect(datastore: &Datastore) -> Result<Self> {
        let connected = External::connect(datastore.config()?).await;
        Ok(Self::External(connected.context("the external etcd cannot be used")?))
    }

    /// Opens the embedded store below `dir` (`None`: in memory) and waits until it is a
    /// voting member.
    ///
    /// # Errors
    /// If the store cannot be opened or does not become a voter.
    pub(crate) async fn open(
        dir: Option<&Path>,
        membership: &mut Membership,
        server: &ServerConfig,
        progress: Progress,
    ) -> Result<Self> {
        let mut config = EmbeddedConfig::new(dir.map(|d| d.join("store")));
        config.quota_bytes = server.quota_bytes;
        let history = server.test_tools.as_ref().map_or(COMPACT_EVERY, |tools| tools.history);
        config.auto_compaction = Some(AutoCompaction::Period(history));
        if dir.is_none() {
            config.cache_bytes = MEMORY_CACHE_BYTES;
        }
        config.client_urls = server.etcd_listen.and_then(|listen| listen.url()).into_iter().collect();
        let mut address = None;
        if let Some(record) = &membership.record {
            config.node_id = record.member_id;
            config.name.clone_from(&record.name);
            config.join = record.joined;
        }
        if let Some(peers) = membership.peers.take() {
            address = Some(peers.address.clone());
            config.peers = Some(peers);
        }
        let store = Embedded::open(config).await.context("the store cannot be opened")?;
        if let Some(address) = address
            && let Err(error) = servers::wait_until_voter(&store, &address, progress).await
        {
            store.shutdown().await;
            return Err(error);
        }
        Ok(Self::Embedded(store))
    }

    /// The embedded store.
    #[must_use]
    pub fn embedded(&self) -> Option<&Arc<Embedded>> {
        match self {
            Self::Embedded(store) => Some(store),
            Self::External(_) => None,
        }
    }

    /// The key-value interface for the API server.
    #[must_use]
    pub fn kv(&self) -> Arc<dyn Kv> {
        match self {
            Self::Embedded(store) => store.clone(),
            Self::External(store) => store.clone(),
        }
    }

    /// Whether this is an external etcd, whose history the API server has to compact.
    #[must_use]
    pub fn is_external(&self) -> bool {
        matches!(self, Self::External(_))
    }

    /// Flushes and closes it.
    pub async fn shutdown(&self) {
        match self {
            Self::Embedded(store) => store.shutdown().await,
            Self::External(store) => store.shutdown(),
        }
    }
}

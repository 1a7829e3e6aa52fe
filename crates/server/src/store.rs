//! The store of a server: the embedded one in its data directory, or an external etcd.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_apiserver::config::COMPACT_EVERY;
use coracle_store::{AutoCompaction, Embedded, EmbeddedConfig, External, Kv};

use crate::config::ServerConfig;
use crate::datastore::Datastore;
use crate::membership::{MemberIdentity, wait_until_voter};
use crate::progress::Progress;

/// Page cache size for an in-memory store, where each cached page is a duplicate.
const MEMORY_CACHE_BYTES: usize = 4 << 20;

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
        Ok(Self::External(connected.context("failed to connect to external etcd")?))
    }

    /// Opens the embedded store below `dir` (`None`: in memory) and waits until it is a
    /// voting member.
    ///
    /// # Errors
    /// If the store cannot be opened or does not become a voter.
    pub(crate) async fn open(
        dir: Option<&Path>,
        membership: &mut MemberIdentity,
        server: &ServerConfig,
        progress: Progress,
    ) -> Result<Self> {
        let mut config = EmbeddedConfig::new(dir.map(|d| d.join("store")));
        config.quota_bytes = server.quota_bytes;
        let history = server.test_controls.as_ref().map_or(COMPACT_EVERY, |controls| controls.history);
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
        let store = Embedded::open(config).await.context("failed to open the store")?;
        if let Some(address) = address
            && let Err(error) = wait_until_voter(&store, &address, progress).await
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

//! The store of a server: the embedded one in its data directory, or an external etcd.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_apiserver::config::COMPACT_EVERY;
use coracle_hint::WithHint as _;
use coracle_store::{AutoCompaction, Embedded, EmbeddedConfig, Error, External, Kv, OpenError, Role};

use crate::config::ServerConfig;
use crate::datastore::Datastore;
use crate::membership::recovery::{self, StoreMissing, removed_error};
use crate::membership::{
    MemberIdentity, Recovery, StoreCorrupted, clean_up_if_sole_member, wait_until_voter,
};
use crate::progress::Progress;

/// The size of the store's page cache, in bytes. The watch cache serves most reads, and the kernel caches the file.
/// Written pages are cached too, so a larger cache would mostly fill with history that is never read.
const PAGE_CACHE_BYTES: usize = 1 << 20;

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
    /// voting member. `has_served` is whether a server has run from `dir` before.
    ///
    /// # Errors
    /// If the store cannot be opened or does not become a voter.
    pub(crate) async fn open(
        dir: Option<&Path>,
        has_served: bool,
        membership: &mut MemberIdentity,
        server: &ServerConfig,
        progress: Progress,
    ) -> Result<Self> {
        let mut config = EmbeddedConfig::new(dir.map(|d| d.join("store")));
        config.quota_bytes = server.quota_bytes;
        let history = server.test_controls.as_ref().map_or(COMPACT_EVERY, |controls| controls.history);
        config.auto_compaction = Some(AutoCompaction::Period(history));
        config.cache_bytes = PAGE_CACHE_BYTES;
        config.client_urls = server.etcd_listen.and_then(|listen| listen.url()).into_iter().collect();
        config.cluster_reset = server.recovery == Recovery::ClusterReset;
        let is_catching_up = membership.record.as_ref().is_some_and(|record| record.catching_up);
        config.must_exist = config.cluster_reset || (has_served && !is_catching_up);
        if let Some(record) = &mut membership.record {
            config.node_id = record.member_id;
            config.name.clone_from(&record.name);
            config.join = record.joined && !config.must_exist;
            dir.map_or(Ok(()), |dir| recovery::check_reset(dir, record, server.recovery))?;
        }
        if let Some(path) =
            dir.map(|dir| dir.join("store")).filter(|path| config.must_exist && !path.exists())
        {
            return Err(StoreMissing(path).into());
        }
        config.peers = membership.peers.take();
        let address = config.peers.as_ref().map(|peers| peers.address.clone());
        let must_be_member = config.must_exist;
        let store = match Embedded::open(config).await {
            Err(OpenError::Removed { .. }) => return Err(removed_error(&server.dir)),
            opened => opened.context("failed to open the store")?,
        };
        let joining = async {
            if must_be_member {
                check_membership(&store, &server.dir)?;
            }
            if let Some(address) = address {
                wait_until_voter(&store, &address, progress).await?;
            }
            // A server must be able to start on a full disk.
            if let Err(error) = clean_up_if_sole_member(&store, &server.name).await {
                tracing::warn!("failed to clean up after former servers: {error:#}");
            }
            match (&mut membership.record, server.recovery) {
                (Some(record), Recovery::ClusterReset) => recovery::finish_reset(&server.dir, record),
                _ => Ok(()),
            }
        };
        let Err(error) = joining.await else { return Ok(Self::Embedded(store)) };
        store.shutdown().await;
        let is_removed = error.downcast_ref() == Some(&Error::MemberRemoved);
        Err(if is_removed { removed_error(&server.dir) } else { error })
    }

    /// Waits until the embedded store stops serving, and explains why. `dir` is the server's data directory.
    pub(crate) async fn wait_for_failure(&self, dir: &Path) -> anyhow::Error {
        let Some(store) = self.embedded() else { return std::future::pending().await };
        let mut progress = store.watch_member_progress();
        let removed = async { progress.wait_for(|progress| progress.role == Role::Removed).await.is_ok() };
        let error = tokio::select! {
            true = removed => return removed_error(dir),
            error = store.wait_until_stopped() => anyhow::Error::from(error),
        };
        if store.is_corrupt() {
            error.context(StoreCorrupted)
        } else {
            error.context("the store stopped unexpectedly")
        }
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

/// Fails if the store does not list this server, which would wait forever to be added.
fn check_membership(store: &Embedded, dir: &Path) -> Result<()> {
    let members = store.members();
    ensure!(
        members.is_empty() || members.iter().any(|member| member.id == store.member_id()),
        anyhow!(
            "{}/server.json does not name a member of the cluster: the file \
             was lost or modified, or this server was removed",
            dir.display()
        )
        .hint(format!(
            "if this is the only server, start it once with --cluster-reset. \
             Otherwise run `coracle admin store member remove` on another server, delete {}, \
             and start this server with --join and --token",
            dir.display()
        ))
    );
    Ok(())
}

//! Collects a consistent set of data to back up, from a running or a stopped server.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use coracle_apiserver::config::Encryption;
use coracle_backup::{Contents, KeyFiles};
use coracle_key_rotation::key_files;
use coracle_store::{Embedded, KeyRange, Kv as _, RangeRequest, snapshot_stopped_store};
use futures::future::BoxFuture;
use tokio::task::spawn_blocking;

use crate::config::Config;

/// How often to take the snapshot again because the keys changed at the same time.
const ATTEMPTS_MAX: usize = 5;
/// How long a backup waits for image blobs from other servers.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// A running server's data.
#[derive(Clone)]
pub struct BackupSource {
    pub(super) server: String,
    dir: PathBuf,
    /// `None` with an external etcd.
    store: Option<Arc<Embedded>>,
    registry: coracle_registry::Service,
    /// Whether Secrets are encrypted with `pki/encryption.yaml`.
    uses_generated_keys: bool,
}

impl BackupSource {
    /// Creates the source of a running server. `store` is `None` with an external etcd.
    pub fn new(config: &Config, store: Option<Arc<Embedded>>, registry: coracle_registry::Service) -> Self {
        Self {
            server: config.server_name.clone(),
            dir: config.data_dir.clone(),
            store,
            registry,
            uses_generated_keys: config.uses_generated_keys,
        }
    }

    /// Collects the data of the stopped server in `dir`, which the caller has locked.
    ///
    /// # Errors
    /// If the directory holds no server, or its data is incomplete or corrupt.
    pub fn stopped_contents(dir: &Path, has_external_store: bool) -> BoxFuture<'static, Result<Contents>> {
        let dir = dir.to_owned();
        Box::pin(async move {
            let keys = read_keys(&dir).await?;
            let snapshot = if has_external_store {
                None
            } else {
                Some(snapshot_stopped_store(&dir.join("store")).await?)
            };
            Ok(spawn_blocking(move || Contents::new(&dir, keys, snapshot)).await??)
        })
    }

    /// Waits until this server has every acknowledged write, and repairs its image blobs. Returns whether it has all
    /// of them.
    ///
    /// # Errors
    /// Without a quorum.
    pub(super) async fn catch_up(&self) -> Result<bool> {
        if let Some(store) = &self.store {
            let read = store.range(RangeRequest::new(KeyRange::Key("/".into()))).await;
            read.context("failed to confirm that this server is up to date")?;
        }
        Ok(self.registry.repair_blobs(FETCH_TIMEOUT).await)
    }

    /// Checks the key file against the stored Secrets. The server may be using an intact copy in memory.
    ///
    /// # Errors
    /// If the file is corrupt, or without a quorum.
    pub(super) async fn check_encryption_keys(&self) -> Result<()> {
        let Some(store) = self.store.as_ref().filter(|_| self.uses_generated_keys) else { return Ok(()) };
        let path = self.dir.join("pki/encryption.yaml");
        let text = tokio::fs::read_to_string(&path).await.map_err(anyhow::Error::from);
        let keys = text.and_then(|text| Ok(Encryption::parse(&text)?));
        let keys = keys.with_context(|| format!("failed to read {}", path.display()))?;
        key_files::check_encryption(&self.dir, &keys, &**store).await
    }

    /// Takes a store snapshot, along with the keys that decrypt it.
    pub(super) async fn contents(&self) -> Result<Contents> {
        for _ in 0..ATTEMPTS_MAX {
            let keys = read_keys(&self.dir).await?;
            let snapshot = match &self.store {
                Some(store) => Some(store.snapshot().await.context("failed to snapshot the datastore")?),
                None => None,
            };
            if read_keys(&self.dir).await? == keys {
                let dir = self.dir.clone();
                return Ok(spawn_blocking(move || Contents::new(&dir, keys, snapshot)).await??);
            }
        }
        bail!("the keys are being rotated; try again")
    }
}

async fn read_keys(dir: &Path) -> Result<KeyFiles> {
    let dir = dir.to_owned();
    let read = move || {
        let keys = KeyFiles::read(&dir)?;
        // Otherwise backups with a corrupt key would displace the good ones.
        key_files::check_all(&dir)?;
        Ok(keys)
    };
    spawn_blocking(read).await?
}

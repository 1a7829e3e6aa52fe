//! Collects a consistent set of data to back up, from a running or a stopped server.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use coracle_apiserver::config::Encryption;
use coracle_backup::{Contents, KeyFiles, check_not_restoring, link_external_key};
use coracle_key_rotation::key_files;
use coracle_store::{Embedded, KeyRange, Kv as _, RangeRequest, snapshot_stopped_store};
use coracle_util::host::host_name;
use futures::future::BoxFuture;
use tokio::task::spawn_blocking;

use crate::config::ServerConfig;
use crate::membership::MemberRecord;
use crate::store::Store;

/// How often to take the snapshot again because the keys changed at the same time.
const ATTEMPTS_MAX: usize = 5;
/// How long a backup waits for image blobs from other servers.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// A running server's data.
#[derive(Clone)]
pub(crate) struct BackupSource {
    pub(super) server: String,
    dir: PathBuf,
    /// `None` with an external etcd.
    store: Option<Arc<Embedded>>,
    registry: coracle_registry::Service,
    /// Whether Secrets are encrypted with `pki/encryption.yaml`.
    uses_generated_keys: bool,
}

impl BackupSource {
    pub(crate) fn new(config: &ServerConfig, store: &Store, registry: coracle_registry::Service) -> Self {
        Self {
            server: config.name.clone(),
            dir: config.dir.clone(),
            store: store.embedded().cloned(),
            registry,
            uses_generated_keys: config.security.encryption_provider_config.is_none(),
        }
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

/// Collects the data of the stopped server in `dir`, which the caller has locked. Needs no quorum.
///
/// # Errors
/// If the directory holds no server, or its data is incomplete or corrupt.
pub fn stopped_server_contents(dir: &Path) -> BoxFuture<'_, Result<Contents>> {
    Box::pin(stopped_server_contents_inner(dir))
}

async fn stopped_server_contents_inner(dir: &Path) -> Result<Contents> {
    check_not_restoring(dir)?;
    let keys = read_keys(dir).await?;
    let store = dir.join("store");
    // Only a server with an external etcd has a record without a peer address.
    let is_external =
        !store.exists() && MemberRecord::load(dir)?.is_some_and(|record| record.peer_address.is_empty());
    let snapshot = if is_external { None } else { Some(snapshot_stopped_store(&store).await?) };
    let dir = dir.to_owned();
    Ok(spawn_blocking(move || Contents::new(&dir, keys, snapshot)).await??)
}

/// Returns the name of the server in `dir`, for naming its backups.
///
/// # Errors
/// If its member record is corrupt.
pub fn server_name(dir: &Path) -> Result<String> {
    Ok(MemberRecord::load(dir)?.map_or_else(host_name, |record| record.name))
}

/// Checks that no restore is incomplete, and makes the key files that flags refer to part of backups.
pub(crate) fn prepare_data_dir(config: &ServerConfig) -> Result<()> {
    if config.ephemeral {
        return Ok(());
    }
    check_not_restoring(&config.dir)?;
    for (flag, file) in [
        ("encryption-provider-config", &config.security.encryption_provider_config),
        ("service-account-signing-key-file", &config.security.service_account_signing_key_file),
    ] {
        // A missing file is reported when it is read, and a pipe cannot be backed up.
        link_external_key(&config.dir, flag, file.as_deref().filter(|file| file.is_file()))?;
    }
    Ok(())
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

//! Key rotation for encryption at rest: polls KMS plugins, and re-encrypts stored objects after a key change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_store::{KeyRange, RangeRequest};
use jiff::Timestamp;
use tokio_util::sync::CancellationToken;

use crate::registry::{Registry, StartError};
use crate::resources::StoredKind;
use crate::storage::encryption::kms::REFRESH_INTERVAL;
use crate::storage::{Codec as _, Encryption, StorageError, Stored, Transaction, TxnOutcome};

/// Keys per range request.
const PAGE_KEYS: usize = 500;
/// Attempts and delay for reaching a KMS plugin at startup, since it may be starting too.
const STARTUP_ATTEMPTS_MAX: usize = 30;
const STARTUP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Fetches the KMS keys, then refreshes them in the background until `shutdown`.
///
/// # Errors
/// [`StartError::Keys`] if a plugin is still unhealthy after all attempts.
pub(super) async fn start_key_refresh(
    registry: &Registry,
    shutdown: CancellationToken,
) -> Result<(), StartError> {
    if !registry.0.encryption.has_kms() {
        return Ok(());
    }
    let mut tries = 1;
    refresh_keys(registry, Timestamp::now()).await;
    while let Some(why) = registry.0.encryption.health_error() {
        if tries == STARTUP_ATTEMPTS_MAX {
            return Err(StartError::Keys { message: why });
        }
        tracing::warn!(why, "waiting for encryption keys");
        tries += 1;
        tokio::time::sleep(STARTUP_RETRY_DELAY).await;
        refresh_keys(registry, Timestamp::now()).await;
    }
    let registry = registry.clone();
    let refreshing = async move {
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            if refresh_keys(&registry, Timestamp::now()).await {
                reencrypt_all(&registry).await;
            }
            if let Some(why) = registry.0.encryption.health_error() {
                tracing::warn!(why, "failed to refresh encryption keys");
            }
        }
    };
    tokio::spawn(async move {
        shutdown.run_until_cancelled(refreshing).await;
    });
    Ok(())
}

/// Refreshes the KMS keys once and returns whether the write key changed.
pub(super) async fn refresh_keys(registry: &Registry, now: Timestamp) -> bool {
    let is_changed = registry.0.encryption.refresh(&*registry.0.storage.kv, now).await;
    registry.0.storage.caches.invalidate_recovered();
    is_changed
}

/// Re-encrypts in the background, where a failure can only be logged.
pub(super) async fn reencrypt_all(registry: &Registry) {
    if let Err(status) = registry.reencrypt().await {
        tracing::error!(%status, "failed to re-encrypt stored objects");
    }
}

impl Registry {
    /// Switches to new encryption keys, and reloads the caches that lacked one of them.
    pub(crate) fn replace_encryption_keys(&self, new: &Encryption) {
        self.0.encryption.replace_keys(new);
        self.0.storage.caches.invalidate_recovered();
    }

    /// Rewrites every value that is not under its kind's current write key, and returns how many could not be
    /// decrypted. Conflicts are ignored, since a concurrent write already uses that key.
    pub(crate) async fn reencrypt(&self) -> Result<usize, Status> {
        let index = self.resources();
        let kinds: BTreeMap<&str, &Arc<StoredKind>> = index
            .stored_kinds()
            .filter(|kind| kind.is_encryptable())
            .map(|kind| (kind.path(), kind))
            .collect();
        let mut results = Vec::new();
        for kind in kinds.into_values() {
            results.push(reencrypt_kind(self, kind).await);
        }
        results.into_iter().sum()
    }
}

async fn reencrypt_kind(registry: &Registry, kind: &StoredKind) -> Result<usize, Status> {
    let KeyRange::Range(mut from, end) = KeyRange::prefix(kind.prefix().to_owned()) else { return Ok(0) };
    let mut count = 0;
    let mut unreadable = 0;
    loop {
        let mut request = RangeRequest::new(KeyRange::Range(from.clone(), end.clone()));
        request.limit = PAGE_KEYS;
        let page = registry.0.storage.kv.range(request).await.map_err(StorageError::from)?.kvs;
        let Some(last) = page.last() else { break };
        from = [&last.key[..], &[0]].concat().into();
        for kv in page {
            if Stored::key_id(&kv.value) == kind.write_key_id() {
                continue;
            }
            let stored = match kind.decode(&kv) {
                Ok((stored, _)) => stored,
                // The remaining objects must still move to the new key before the old one is retired.
                Err(error) => {
                    tracing::error!(%error, "failed to re-encrypt stored object");
                    unreadable += 1;
                    continue;
                }
            };
            let value = kind.seal(&kv.key, &stored)?;
            // Keep the lease. If it has expired, the key is deleted too, so the write is a conflict.
            let outcome = Transaction::default()
                .commit_put(&*registry.0.storage.kv, kv.key, kv.mod_revision, value, kv.lease)
                .await?;
            count += usize::from(matches!(outcome, TxnOutcome::Committed(_)));
        }
    }
    if count > 0 {
        tracing::info!(kind = kind.path(), count, "re-encrypted stored objects");
    }
    Ok(unreadable)
}

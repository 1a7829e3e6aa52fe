//! Secrets issued by the console, and their values. They are kept in the cluster's store, so that all servers
//! see them, and expire through leases.
//!
//! | | |
//! |---|---|
//! | secret | 16 hex digits that name its owner, then 40 random ones: short enough for a DNS label |
//! | key | `/coracle/console/<purpose>/<owner>/<SHA-256 of the secret>` |
//! | value | [`Entry`] as JSON, sealed by AES-256-GCM with a key that is derived from the secret |
//!
//! A store snapshot therefore reveals neither a secret nor the token behind it.

use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_store::{DeleteRequest, KeyRange, Kv, Op, OpResponse, PutRequest, RangeRequest, TxnRequest};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::wire::now_s;

const OWNER_DIGITS: usize = 16;
const RANDOM_BYTES: usize = 20;
/// Maximum number of secrets per user and purpose; beyond it the oldest is revoked.
const PER_OWNER_MAX: usize = 64;
/// How long [`Vault::get_even_without_quorum`] waits for a consistent read.
const CONSISTENT_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The single purpose that a secret is valid for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    Code,
    Session,
    Page,
}

#[derive(Serialize, Deserialize)]
struct Entry<T> {
    /// Unix seconds. The lease may last longer, since a new leader resets its TTL.
    expires: i64,
    value: T,
}

/// The secrets of a cluster.
pub(crate) struct Vault(pub(crate) Arc<dyn Kv>);

/// Whether text has the form of a secret.
pub(crate) fn is_secret(text: &str) -> bool {
    text.len() == OWNER_DIGITS + 2 * RANDOM_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Generates a secret for `user` without storing it.
pub(crate) fn new_secret(user: &str) -> String {
    let owner = hex::encode(Sha256::digest(user));
    format!("{}{}", &owner[..OWNER_DIGITS], hex::encode(rand::random::<[u8; RANDOM_BYTES]>()))
}

impl Vault {
    /// Stores `value` until `expires` (Unix seconds) and returns its new secret.
    pub(crate) async fn issue(
        &self,
        purpose: Purpose,
        user: &str,
        value: impl Serialize,
        expires: i64,
    ) -> Result<String, Status> {
        let secret = new_secret(user);
        let mut sealed = serde_json::to_vec(&Entry { expires, value }).map_err(Status::internal)?;
        let (cipher, nonce) =
            cipher(&secret).ok_or_else(|| Status::internal("failed to initialize cipher"))?;
        cipher.seal_in_place_append_tag(nonce, Aad::empty(), &mut sealed).map_err(Status::internal)?;

        let owned = RangeRequest::new(KeyRange::prefix(prefix(purpose, &secret)));
        let mut owned =
            self.0.range(RangeRequest { keys_only: true, ..owned }).await.map_err(unavailable)?.kvs;
        owned.sort_by_key(|kv| std::cmp::Reverse(kv.create_revision));
        for oldest in owned.iter().skip(PER_OWNER_MAX - 1) {
            self.revoke(oldest.lease).await;
        }
        let lease = self.0.lease_grant(0, (expires - now_s()).max(1)).await.map_err(unavailable)?.id;
        let success = vec![Op::Put(PutRequest { lease, ..PutRequest::new(key(purpose, &secret), sealed) })];
        self.0.txn(TxnRequest { success, ..TxnRequest::default() }).await.map_err(unavailable)?;
        Ok(secret)
    }

    /// Returns a secret's value; `None` if it is unknown or expired.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        purpose: Purpose,
        secret: &str,
    ) -> Result<Option<T>, Status> {
        self.read(purpose, secret, false).await
    }

    /// Like [`Vault::get`], but falls back to this server's copy of the store, which may lack a recent revocation.
    pub(crate) async fn get_even_without_quorum<T: DeserializeOwned>(
        &self,
        purpose: Purpose,
        secret: &str,
    ) -> Result<Option<T>, Status> {
        if let Ok(Ok(found)) = tokio::time::timeout(CONSISTENT_READ_TIMEOUT, self.get(purpose, secret)).await
        {
            return Ok(found);
        }
        match self.read(purpose, secret, true).await? {
            Some(value) => Ok(Some(value)),
            // Only a consistent read can show that a secret is unknown.
            None => self.get(purpose, secret).await,
        }
    }

    /// Like [`Vault::get`], and deletes the secret. Only one concurrent caller gets the value.
    pub(crate) async fn take<T: DeserializeOwned>(
        &self,
        purpose: Purpose,
        secret: &str,
    ) -> Result<Option<T>, Status> {
        // Read first, so that wrong guesses cause no writes to the store.
        let Some(value) = self.get(purpose, secret).await? else { return Ok(None) };
        let range = KeyRange::Key(key(purpose, secret).into());
        let success = vec![Op::Delete(DeleteRequest { range, prev_kv: true })];
        let done = self.0.txn(TxnRequest { success, ..TxnRequest::default() }).await.map_err(unavailable)?;
        let Some(OpResponse::Delete(_, deleted)) = done.responses.first() else { return Ok(None) };
        let Some(deleted) = deleted.first() else { return Ok(None) };
        self.revoke(deleted.lease).await;
        Ok(Some(value))
    }

    async fn read<T: DeserializeOwned>(
        &self,
        purpose: Purpose,
        secret: &str,
        serializable: bool,
    ) -> Result<Option<T>, Status> {
        if !is_secret(secret) {
            return Ok(None);
        }
        let request = RangeRequest::new(KeyRange::Key(key(purpose, secret).into()));
        let found = self.0.range(RangeRequest { serializable, ..request }).await.map_err(unavailable)?;
        Ok(found.kvs.first().and_then(|kv| unseal(secret, &kv.value)))
    }

    /// Revokes a lease and its key, so that leases do not outnumber secrets. If that fails, the lease still
    /// expires.
    async fn revoke(&self, lease: i64) {
        if let Err(error) = self.0.lease_revoke(lease).await {
            tracing::debug!(%error, "failed to revoke console secret lease");
        }
    }
}

fn unseal<T: DeserializeOwned>(secret: &str, sealed: &[u8]) -> Option<T> {
    let (cipher, nonce) = cipher(secret)?;
    let mut sealed = sealed.to_vec();
    let entry: Entry<T> =
        serde_json::from_slice(cipher.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?).ok()?;
    (now_s() < entry.expires).then_some(entry.value)
}

/// Each key seals one message, so the nonce can be fixed.
fn cipher(secret: &str) -> Option<(LessSafeKey, Nonce)> {
    let key = UnboundKey::new(&AES_256_GCM, &Sha256::digest(format!("seal {secret}"))).ok()?;
    Some((LessSafeKey::new(key), Nonce::assume_unique_for_key(Default::default())))
}

fn prefix(purpose: Purpose, secret: &str) -> String {
    let purpose = match purpose {
        Purpose::Code => "codes",
        Purpose::Session => "sessions",
        Purpose::Page => "pages",
    };
    format!("/coracle/console/{purpose}/{}/", &secret[..OWNER_DIGITS])
}

fn key(purpose: Purpose, secret: &str) -> String {
    format!("{}{}", prefix(purpose, secret), hex::encode(Sha256::digest(secret)))
}

fn unavailable(error: coracle_store::Error) -> Status {
    Status::service_unavailable(format!("the datastore is unavailable: {error}"))
}

#[cfg(test)]
mod tests {
    use coracle_store::{Embedded, EmbeddedConfig};

    use super::*;

    // Threat model: Console codes and sessions
    #[tokio::test]
    async fn secrets_are_bound_to_a_purpose_and_expire() {
        let vault = Vault(Embedded::open(EmbeddedConfig::default()).await.unwrap());
        let issue =
            async |user, expires| vault.issue(Purpose::Code, user, "the token", expires).await.unwrap();
        let get = async |purpose, secret: &str| vault.get::<String>(purpose, secret).await.unwrap();
        let later = now_s() + 600;
        let first = issue("ann", later).await;
        let bob = issue("bob", later).await;
        assert_eq!(get(Purpose::Code, &first).await.as_deref(), Some("the token"));
        assert_eq!(get(Purpose::Session, &first).await, None);
        assert_eq!(get(Purpose::Code, &issue("eve", now_s()).await).await, None);

        let stored = vault.0.range(RangeRequest::new(KeyRange::prefix("/"))).await.unwrap();
        let stored = format!("{stored:?}");
        assert!(!stored.contains("the token") && !stored.contains(&first[OWNER_DIGITS..]));

        for _ in 0..PER_OWNER_MAX {
            issue("ann", later).await;
        }
        assert_eq!(get(Purpose::Code, &first).await, None, "the oldest secret was evicted");
        let takers = (0..8).map(|_| vault.take::<String>(Purpose::Code, &bob));
        let taken = futures::future::try_join_all(takers).await.unwrap();
        assert_eq!(taken.iter().flatten().count(), 1);
        // The expired secret's lease may still exist.
        assert!(vault.0.lease_list().await.unwrap().len() <= PER_OWNER_MAX + 1);
    }
}

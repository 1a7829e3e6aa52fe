//! Online rotation of the key that encrypts Secrets and Runs.
//!
//! From the first rotation on, the store holds the cluster's keys in a sealed `record`. Every server follows that
//! record, copies it to `pki/encryption.yaml`, and reports which generation it has loaded. A server loads the
//! record before it serves, so one that was down or joins later needs no help.
//!
//! `rotation` advances the record one [`Phase`] per request. Waiting for the running servers keeps Secrets
//! readable throughout. Safety does not depend on it: `guard` rejects any write with a retired key.

mod guard;
mod record;
mod rotation;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::config::Encryption;
use coracle_apiserver::{Extension, Handle};
use coracle_pki::{Keys, Pki};
use coracle_store::{
    DeleteRequest, Embedded, KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest, WatchRequest,
};
use coracle_util::durable;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

pub use guard::RetiredKeyGuard;
pub use record::Phase;
use record::{KeyRecord, SealingKey};

/// The path that takes a [`StepRequest`] by POST and returns a [`StepResponse`].
pub const PATH: &str = "/coracle/v1/encryption/rotate";
/// The prefix of each [`status_key`].
pub const STATUS_PREFIX: &str = "/coracle/keyring/members/";
/// How often the record is read again in case a change was missed, and how soon a failure is retried.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of queued requests. Further ones wait.
const REQUESTS_MAX: usize = 4;

/// Asks a server to advance the rotation by one phase.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct StepRequest {
    /// Whether to start a rotation if none is in progress.
    pub start: bool,
}

/// The state of the rotation after a step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StepResponse {
    /// The phase that all running servers have reached.
    pub phase: Phase,
    /// The names of the servers that are down.
    pub offline: Vec<String>,
}

type Request = (StepRequest, oneshot::Sender<Result<StepResponse, Status>>);

/// Keeps this server's keys up to date, and executes rotation steps.
pub struct KeyManager {
    store: Arc<Embedded>,
    sealing_key: SealingKey,
    /// `pki/encryption.yaml`.
    file: PathBuf,
    /// The `EncryptionConfiguration` in use.
    config: String,
    requests: mpsc::Receiver<Request>,
}

impl KeyManager {
    /// Gives `api` the cluster's current keys and the rotation endpoint. Returns `None` if `pki` has no
    /// generated keys.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn install(
        dir: &Path,
        store: &Arc<Embedded>,
        pki: &Pki,
        api: &mut coracle_apiserver::Config,
    ) -> Result<Option<Self>> {
        let keys = pki.export_keys();
        let Some(from_file) = &keys.encryption else { return Ok(None) };
        let current = current_config(&**store, &keys).await?.unwrap_or_else(|| from_file.clone());
        api.encryption = Encryption::parse(&current).context("invalid encryption configuration")?;
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        api.extensions.push(Arc::new(RotationApi(sender)));
        Ok(Some(Self {
            store: store.clone(),
            sealing_key: SealingKey::derive(&keys)?,
            file: dir.join("pki/encryption.yaml"),
            config: current,
            requests,
        }))
    }

    /// Follows the key record and performs the steps of rotations until `shutdown`.
    pub fn run(self, api: Handle, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Infallible>> {
        Box::pin(self.run_inner(api, shutdown))
    }

    async fn run_inner(mut self, api: Handle, shutdown: CancellationToken) -> Result<(), Infallible> {
        let running = async {
            loop {
                // Watch first, so that no change after the sync is missed.
                let watch = self.store.watch(WatchRequest::new(KeyRange::Key(record::KEY.into()))).await;
                if let Err(error) = self.sync(&api).await {
                    tracing::debug!("failed to update the encryption keys: {error:#}");
                }
                let changed = async {
                    let Ok(mut changes) = watch else { return false };
                    matches!(changes.recv().await, Some(Ok(_)))
                };
                tokio::select! {
                    true = changed => {}
                    () = tokio::time::sleep(RESYNC_INTERVAL) => {}
                    Some((request, response)) = self.requests.recv() => {
                        // The client may have timed out.
                        let _ = response.send(self.step(&api, request).await);
                    }
                }
            }
        };
        shutdown.run_until_cancelled(running).await;
        Ok(())
    }

    /// Loads the record, saves its keys, and reports its generation.
    async fn sync(&mut self, api: &Handle) -> Result<()> {
        let record = KeyRecord::read(&*self.store, &self.sealing_key).await?.0;
        if let Some(record) = &record {
            api.replace_encryption_keys(&Encryption::parse(&record.config)?);
            self.config.clone_from(&record.config);
            if !std::fs::read_to_string(&self.file).is_ok_and(|saved| saved == record.config) {
                durable::write(&self.file, &record.config)
                    .with_context(|| format!("failed to write {}", self.file.display()))?;
            }
        }
        let id = self.store.member_id();
        let generation = record.as_ref().map_or(0, |record| record.generation);
        if loaded_generation(&*self.store, id).await? != Some(generation) {
            // The server that retires the old key waits for this report. During an upgrade, it may not know every
            // resource that this one encrypts.
            if record.is_some_and(|record| record.phase == Phase::Reencrypt) {
                rotation::reencrypt(api).await?;
            }
            let put = Op::Put(PutRequest::new(status_key(id), generation.to_string()));
            self.store.txn(TxnRequest { success: vec![put], ..TxnRequest::default() }).await?;
        }
        Ok(())
    }
}

/// Deletes the status of a server that no longer uses generated keys. A status from an earlier run would let a
/// rotation proceed without this server.
///
/// # Errors
/// If the store fails.
pub async fn withdraw(store: &Embedded) -> Result<()> {
    let range = KeyRange::Key(status_key(store.member_id()).into());
    let delete = Op::Delete(DeleteRequest { range, prev_kv: false });
    let deleted = store.txn(TxnRequest { success: vec![delete], ..TxnRequest::default() }).await;
    deleted.map(drop).context("failed to withdraw from encryption key rotation")
}

/// The `EncryptionConfiguration` in the store; `None` until the first rotation.
///
/// # Errors
/// If the store fails.
pub async fn current_config(kv: &dyn Kv, keys: &Keys) -> Result<Option<String>> {
    let (record, revision) = KeyRecord::read(kv, &SealingKey::derive(keys)?).await?;
    if record.is_none() && revision != 0 {
        tracing::warn!(
            "the encryption keys in the datastore do not match pki/sa.key; using pki/encryption.yaml"
        );
    }
    Ok(record.map(|record| record.config))
}

/// The store key under which a member reports the generation that it has loaded.
pub fn status_key(member: u64) -> String {
    format!("{STATUS_PREFIX}{member:x}")
}

/// The generation that a member has loaded; `None` if it has never taken part in rotations.
async fn loaded_generation(kv: &dyn Kv, member: u64) -> Result<Option<u64>> {
    let found = kv.range(RangeRequest::new(KeyRange::Key(status_key(member).into()))).await?;
    let parse =
        |value: &[u8]| String::from_utf8_lossy(value).parse().context("invalid encryption key status");
    found.kvs.first().map(|status| parse(&status.value)).transpose()
}

/// Passes requests to the [`KeyManager`].
struct RotationApi(mpsc::Sender<Request>);

impl Extension for RotationApi {
    fn path(&self) -> &str {
        PATH
    }

    fn handle(
        &self,
        method: Method,
        _user: UserInfo,
        body: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>> {
        Box::pin(async move {
            if method != Method::POST {
                return Err(Status::method_unknown());
            }
            let request = serde_json::from_value(body).map_err(|e| Status::bad_request(e.to_string()))?;
            let stopping = || Status::failure(503, "ServiceUnavailable", "the server is shutting down");
            let (sender, response) = oneshot::channel();
            self.0.send((request, sender)).await.map_err(|_| stopping())?;
            let response = response.await.map_err(|_| stopping())??;
            Ok((StatusCode::OK, serde_json::to_value(response).map_err(Status::internal)?))
        })
    }
}

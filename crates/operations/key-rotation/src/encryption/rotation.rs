//! One step of a key rotation. Any server can execute it, and repeating it after a failure is safe.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_api::status::Status;
use coracle_apiserver::Handle;
use coracle_apiserver::config::Encryption;
use coracle_store::{Compare, Kv as _, Op, PutRequest, TxnRequest};
use tokio::time::Instant;

use super::guard::retired_key;
use super::record::{self, KeyRecord, Phase};
use super::{KeyManager, StepRequest, StepResponse, loaded_generation};

/// How long a running server may take to load new keys before the step fails.
const LOAD_TIMEOUT: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A failure that may not recur, such as a concurrent step on another server.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Transient(String);

impl KeyManager {
    /// Advances the rotation by one phase. Fails with 503 if the request should be repeated.
    pub(super) async fn step(&mut self, api: &Handle, request: StepRequest) -> Result<StepResponse, Status> {
        self.try_step(api, request).await.map_err(|error| {
            let message = format!("{error:#}");
            if error.is::<Transient>() || error.is::<coracle_store::Error>() {
                Status::failure(503, "ServiceUnavailable", message)
            } else {
                Status::failure(409, "Conflict", message)
            }
        })
    }

    async fn try_step(&mut self, api: &Handle, request: StepRequest) -> Result<StepResponse> {
        let (record, revision) = KeyRecord::read(&*self.store, &self.sealing_key).await?;
        self.sync(api).await?;
        let record = record.unwrap_or_else(|| KeyRecord {
            generation: 0,
            phase: Phase::Retire,
            config: self.config.clone(),
        });
        let offline = self.wait_for_servers(record.generation).await?;
        if record.phase == Phase::Retire && !request.start {
            return Ok(StepResponse { phase: record.phase, offline });
        }
        if record.phase == Phase::Retire {
            self.check_participants().await?;
        }
        // At the start, this proves that no Secret needs a key that only another server's file has.
        if matches!(record.phase, Phase::Retire | Phase::Reencrypt) {
            let unreadable = reencrypt(api).await?;
            ensure!(
                unreadable == 0,
                "{unreadable} stored Secrets or Runs cannot be decrypted, and the server's log names them; restore \
                 their key or delete them"
            );
        }
        let next = record.next(rand::random())?;
        self.publish(&next, revision).await?;
        self.sync(api).await?;
        Ok(StepResponse { phase: next.phase, offline: self.wait_for_servers(next.generation).await? })
    }

    /// Fails if a server would not follow the record, whether it is running or not.
    async fn check_participants(&self) -> Result<()> {
        for member in self.store.members().into_iter().filter(|member| member.is_voter) {
            if loaded_generation(&*self.store, member.id).await?.is_none() {
                bail!(
                    "server {} does not support online key rotation; upgrade and start it without \
                     --encryption-provider-config, or remove it",
                    member.name
                );
            }
        }
        Ok(())
    }

    /// Waits until every running voter has loaded `generation`. Returns the names of those that are down.
    async fn wait_for_servers(&self, generation: u64) -> Result<Vec<String>> {
        let deadline = Instant::now() + LOAD_TIMEOUT;
        loop {
            let mut offline = Vec::new();
            let mut behind = Vec::new();
            for health in self.store.member_health().await.into_iter().filter(|health| health.member.is_voter)
            {
                if !health.is_reachable {
                    offline.push(health.member.name);
                } else if loaded_generation(&*self.store, health.member.id).await?.unwrap_or(0) < generation {
                    behind.push(health.member.name);
                }
            }
            if behind.is_empty() {
                return Ok(offline);
            }
            if Instant::now() >= deadline {
                bail!(Transient(format!("timed out waiting for {} to load the keys", behind.join(", "))));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Replaces the record at `revision`. Entering [`Phase::Reencrypt`] also bars the old keys from being used.
    async fn publish(&self, next: &KeyRecord, revision: i64) -> Result<()> {
        let mut success = vec![Op::Put(PutRequest::new(record::KEY, next.seal(&self.sealing_key)?))];
        if next.phase == Phase::Reencrypt {
            let old = Encryption::parse(&next.config)?.static_key_ids("secrets").into_iter().skip(1);
            success.extend(old.map(|id| Op::Put(PutRequest::new(retired_key(id), ""))));
        }
        let unchanged = Compare::unchanged(record::KEY.into(), revision);
        let written =
            self.store.txn(TxnRequest { compare: vec![unchanged], success, failure: Vec::new() }).await;
        if !written.context("failed to write the encryption keys to the datastore")?.succeeded {
            bail!(Transient("another server changed the encryption keys".into()));
        }
        Ok(())
    }
}

/// Moves the stored objects to the current key, and returns how many cannot be decrypted.
pub(super) async fn reencrypt(api: &Handle) -> Result<usize> {
    match api.reencrypt().await {
        Ok(unreadable) => Ok(unreadable),
        Err(status) => bail!(Transient(format!("failed to re-encrypt Secrets and Runs: {}", status.message))),
    }
}

//! Keys that a key management service guards: a plugin with the interface `v2` of KEP-3299.
//!
//! The plugin never sees an object. It seals *seeds*, of which each value gets a key of its own; the
//! sealed seeds lie in the store, so that every master that reaches the plugin reads what others have
//! written:
//!
//! | key | value |
//! |---|---|
//! | `/coracle/encryption/<provider>/<digest of the plugin's key id>` | [`Record`] as JSON |
//!
//! When the plugin's key changes there is a new seed. It writes only after [`SPREAD`], when all
//! masters know it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use coracle_cri::kms::v2::key_management_service_client::KeyManagementServiceClient;
use coracle_cri::kms::v2::{DecryptRequest, EncryptRequest, StatusRequest};
use coracle_store::{KeyRange, Kv, RangeRequest};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tonic::transport::Channel;

use super::key::{Method, SealingKey};
use crate::storage::{self, StorageError, TxnOutcome};

/// How often the plugin is asked for its key, and the store for seeds of other masters.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How long a new seed lies in the store before it writes: all masters have looked by then.
const PROPAGATION_DELAY: SignedDuration = SignedDuration::from_secs(150);
/// Bytes of a seed.
const SEED_BYTES: usize = 32;
/// The largest answer of a plugin, in bytes: 32 KiB of annotations, a sealed seed, and room.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// How long a plugin may take for an answer, unless the configuration says.
const TIMEOUT: SignedDuration = SignedDuration::from_secs(3);

/// A provider `kms` of an `EncryptionConfiguration`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Settings {
    #[serde(default)]
    api_version: String,
    name: String,
    endpoint: String,
    timeout: Option<SignedDuration>,
}

/// A provider `kms` that breaks a rule for its settings.
#[derive(Debug, thiserror::Error)]
#[error("kms provider {name:?}: {rule}")]
pub struct ProviderError {
    /// The provider's name.
    name: String,
    rule: &'static str,
}

/// Why the keys of a plugin may be out of date.
#[derive(Debug, thiserror::Error)]
enum PluginError {
    #[error("it has not answered yet")]
    NotPolled,
    #[error("no answer within {limit:?}")]
    Timeout { limit: Duration },
    #[error("{}: {}", .0.code(), .0.message())]
    Rpc(#[from] tonic::Status),
    #[error("it speaks version {version:?}, not v2")]
    Version { version: String },
    #[error("it is not well: {healthz}")]
    Unhealthy { healthz: String },
    #[error("its key has changed meanwhile")]
    KeyChanged,
    #[error("none of the keys in the store can be opened")]
    NoSeeds,
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A [`Record`] is no JSON.
    #[error(transparent)]
    Record(#[from] serde_json::Error),
    /// What a [`Record`] holds is not in base64.
    #[error(transparent)]
    Base64(#[from] base64::DecodeError),
}

/// A sealed seed, as it lies in the store.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    /// The plugin's key that has sealed it.
    key_id: String,
    /// The seed, sealed; base64.
    seed: String,
    /// What the plugin wants to be told when it opens the seed; base64.
    annotations: BTreeMap<String, String>,
    /// Since when it may write.
    writes_from: Timestamp,
}

/// A seed that the plugin has opened.
#[derive(Clone)]
struct Seed {
    /// Where it lies in the store.
    storage_key: Bytes,
    id: u32,
    key: Arc<SealingKey>,
}

/// The seeds of one provider, and its plugin.
pub(crate) struct KmsProvider {
    name: String,
    timeout: Duration,
    client: KeyManagementServiceClient<Channel>,
    /// The first one writes.
    seeds: ArcSwap<Vec<Seed>>,
    /// Seeds that could not be opened, so that each is told of once.
    undecryptable: Mutex<BTreeSet<Bytes>>,
    /// What is wrong with the plugin.
    last_error: Mutex<Option<PluginError>>,
}

impl KmsProvider {
    /// The provider that the configuration describes; it is not asked yet.
    ///
    /// # Errors
    /// What cannot be followed.
    pub(super) fn new(settings: Settings) -> Result<Self, ProviderError> {
        let Settings { api_version, name, endpoint, timeout } = settings;
        let invalid = |rule| ProviderError { name: name.clone(), rule };
        if api_version != "v2" {
            return Err(invalid("only apiVersion v2 is offered"));
        }
        if name.is_empty() || name.contains('/') {
            return Err(invalid("its name must not be empty or contain a slash"));
        }
        let path = endpoint.strip_prefix("unix://").filter(|path| path.starts_with('/'));
        let path = path.ok_or_else(|| invalid("endpoint must be unix:// and an absolute path"))?;
        let timeout = Duration::try_from(timeout.unwrap_or(TIMEOUT)).ok().filter(|time| !time.is_zero());
        let timeout = timeout.ok_or_else(|| invalid("timeout must be positive"))?;
        let channel = coracle_cri::connect_lazy(path);
        Ok(Self {
            timeout,
            client: KeyManagementServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX),
            seeds: ArcSwap::default(),
            undecryptable: Mutex::default(),
            last_error: Mutex::new(Some(PluginError::NotPolled)),
            name,
        })
    }

    /// The key that writes, and its id.
    pub(super) fn write_key(&self) -> Option<(u32, Arc<SealingKey>)> {
        self.seeds.load().first().map(|seed| (seed.id, seed.key.clone()))
    }

    /// The key with this id.
    pub(super) fn key(&self, id: u32) -> Option<Arc<SealingKey>> {
        self.seeds.load().iter().find(|seed| seed.id == id).map(|seed| seed.key.clone())
    }

    /// What is wrong with the plugin, if anything.
    pub(crate) fn health_error(&self) -> Option<String> {
        self.last_error.lock().as_ref().map(|why| format!("kms provider {:?}: {why}", self.name))
    }

    /// Asks the plugin for its key, and opens the seeds that are new in the store; makes one where there
    /// is none for that key. Answers whether another seed writes now.
    pub(crate) async fn refresh(&self, kv: &dyn Kv, now: Timestamp) -> bool {
        let (is_changed, last_error) = match self.sync_seeds(kv, now).await {
            Ok(is_changed) => (is_changed, None),
            Err(error) => (false, Some(error)),
        };
        *self.last_error.lock() = last_error;
        is_changed
    }

    async fn sync_seeds(&self, kv: &dyn Kv, now: Timestamp) -> Result<bool, PluginError> {
        let mut client = self.client.clone();
        let status = self.with_timeout(client.status(StatusRequest {})).await?;
        if !matches!(status.version.as_str(), "v2" | "v2beta1") {
            return Err(PluginError::Version { version: status.version });
        }
        if status.healthz != "ok" {
            return Err(PluginError::Unhealthy { healthz: status.healthz });
        }
        let prefix = format!("/coracle/encryption/{}/", self.name);
        let storage_key = format!("{prefix}{}", hex::encode(Sha256::digest(&status.key_id)));
        let mut records = self.records(kv, &prefix).await?;
        if !records.contains_key(storage_key.as_bytes()) {
            let record = self.create_seed(status.key_id, records.is_empty(), now).await?;
            let value = serde_json::to_vec(&record)?;
            let written = storage::put(kv, storage_key.clone().into(), 0, value.into()).await?;
            if let TxnOutcome::Conflict(_) = written {
                tracing::debug!(provider = self.name, "another master was first to make a seed");
            }
            records = self.records(kv, &prefix).await?;
        }
        let loaded = self.seeds.load_full();
        let mut seeds = Vec::with_capacity(records.len());
        for (storage_key, record) in &records {
            match loaded.iter().find(|seed| seed.storage_key == storage_key) {
                Some(seed) => seeds.push(seed.clone()),
                None => seeds.extend(self.load_seed(storage_key, record).await),
            }
        }
        let may_write =
            |seed: &Seed| records.get(&seed.storage_key).filter(|record| record.writes_from <= now);
        // The plugin's own key if it is ready, else the one that was ready last.
        seeds.sort_by_key(|seed| {
            std::cmp::Reverse(
                may_write(seed).map(|record| (seed.storage_key == storage_key, record.writes_from)),
            )
        });
        if seeds.first().and_then(may_write).is_none() {
            return Err(PluginError::NoSeeds);
        }
        let changed = seeds.first().map(|seed| seed.id) != loaded.first().map(|seed| seed.id);
        self.seeds.store(Arc::new(seeds));
        Ok(changed)
    }

    async fn records(&self, kv: &dyn Kv, prefix: &str) -> Result<BTreeMap<Bytes, Record>, PluginError> {
        let request = RangeRequest::new(KeyRange::prefix(prefix.to_owned()));
        let found = kv.range(request).await.map_err(StorageError::from)?.kvs;
        found.into_iter().map(|kv| Ok((kv.key, serde_json::from_slice(&kv.value)?))).collect()
    }

    /// A new seed under the plugin's key; the first one of all writes at once.
    async fn create_seed(
        &self,
        key_id: String,
        is_first: bool,
        now: Timestamp,
    ) -> Result<Record, PluginError> {
        let seed: [u8; SEED_BYTES] = rand::random();
        let request = EncryptRequest { plaintext: seed.to_vec(), uid: uuid::Uuid::new_v4().to_string() };
        let mut client = self.client.clone();
        let sealed = self.with_timeout(client.encrypt(request)).await?;
        if sealed.key_id != key_id {
            return Err(PluginError::KeyChanged);
        }
        let annotations = sealed.annotations.into_iter().map(|(name, value)| (name, STANDARD.encode(value)));
        Ok(Record {
            key_id,
            seed: STANDARD.encode(&sealed.ciphertext),
            annotations: annotations.collect(),
            writes_from: if is_first { now } else { now.saturating_add(PROPAGATION_DELAY).unwrap_or(now) },
        })
    }

    /// Has the plugin open a seed. A key that the service has thrown away is no error: perhaps nothing
    /// needs it any more.
    async fn load_seed(&self, storage_key: &Bytes, record: &Record) -> Option<Seed> {
        match self.decrypt(record).await {
            Ok(seed) => {
                self.undecryptable.lock().remove(storage_key);
                let key = SealingKey::new(Method::Seed, &seed).ok()?;
                Some(Seed {
                    storage_key: storage_key.clone(),
                    id: Method::Seed.id(&seed),
                    key: Arc::new(key),
                })
            }
            Err(why) => {
                if self.undecryptable.lock().insert(storage_key.clone()) {
                    let why = why.to_string();
                    tracing::warn!(provider = self.name, key = record.key_id, why, "a seed cannot be opened");
                }
                None
            }
        }
    }

    async fn decrypt(&self, record: &Record) -> Result<Vec<u8>, PluginError> {
        let annotations = record.annotations.iter();
        let annotations = annotations.map(|(name, value)| Ok((name.clone(), STANDARD.decode(value)?)));
        let request = DecryptRequest {
            ciphertext: STANDARD.decode(&record.seed)?,
            uid: uuid::Uuid::new_v4().to_string(),
            key_id: record.key_id.clone(),
            annotations: annotations.collect::<Result<_, base64::DecodeError>>()?,
        };
        let mut client = self.client.clone();
        Ok(self.with_timeout(client.decrypt(request)).await?.plaintext)
    }

    async fn with_timeout<T>(
        &self,
        response: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, PluginError> {
        match tokio::time::timeout(self.timeout, response).await {
            Ok(response) => Ok(response?.into_inner()),
            Err(_) => Err(PluginError::Timeout { limit: self.timeout }),
        }
    }
}

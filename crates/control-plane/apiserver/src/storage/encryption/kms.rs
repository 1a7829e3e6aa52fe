//! Envelope encryption with a KMS v2 plugin (KEP-3299).
//!
//! The plugin never sees an object. It encrypts *seeds*, from which a key is derived for each value. The
//! encrypted seeds are kept in the store, so every server that can reach the plugin can decrypt the others'
//! writes:
//!
//! | key | value |
//! |---|---|
//! | `/coracle/encryption/<provider>/<digest of the plugin's key id>` | [`Record`] as JSON |
//!
//! A new seed is created when the plugin's key rotates. It is used for writes only after
//! [`PROPAGATION_DELAY`], when all servers have loaded it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use coracle_store::{KeyRange, Kv, RangeRequest};
use coracle_util::grpc;
use coracle_util::io::BoxIo;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};

use self::v2::key_management_service_client::KeyManagementServiceClient;
use self::v2::{DecryptRequest, EncryptRequest, StatusRequest};
use super::key::{Method, SealingKey};
use crate::storage::{self, StorageError, TxnOutcome};

/// How often the plugin's status and the stored seeds are polled.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How long a new seed is stored before it is used for writes; all servers have polled by then.
const PROPAGATION_DELAY: SignedDuration = SignedDuration::from_secs(150);
/// Bytes of a seed.
const SEED_BYTES: usize = 32;
/// The size limit of a plugin response: 32 KiB of annotations, an encrypted seed, and headroom.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The default timeout of a plugin call.
const TIMEOUT: SignedDuration = SignedDuration::from_secs(3);
/// How long opening the socket may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Invalid settings of a `kms` provider.
#[derive(Debug, thiserror::Error)]
#[error("invalid KMS provider {name:?}: {rule}")]
pub struct ProviderError {
    /// The provider's name.
    name: String,
    rule: &'static str,
}

/// A failed key refresh.
#[derive(Debug, thiserror::Error)]
enum PluginError {
    #[error("KMS plugin has not responded yet")]
    NotPolled,
    #[error("KMS plugin did not respond within {limit:?}")]
    Timeout { limit: Duration },
    #[error("{}: {}", .0.code(), .0.message())]
    Rpc(#[from] tonic::Status),
    #[error("unsupported KMS plugin version {version:?}: expected v2")]
    Version { version: String },
    #[error("KMS plugin is unhealthy: {healthz}")]
    Unhealthy { healthz: String },
    #[error("KMS key ID changed during encryption")]
    KeyChanged,
    #[error("failed to decrypt any stored DEK seed (data encryption key) with the KMS plugin")]
    NoSeeds,
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A [`Record`] is not valid JSON.
    #[error(transparent)]
    Record(#[from] serde_json::Error),
    /// A field of a [`Record`] is not valid base64.
    #[error(transparent)]
    Base64(#[from] base64::DecodeError),
}

/// An encrypted seed, as stored.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    /// The ID of the KMS key that encrypted it.
    key_id: String,
    /// The encrypted seed, in base64.
    seed: String,
    /// The plugin's annotations, passed back on decryption; values in base64.
    annotations: BTreeMap<String, String>,
    /// The time from which it may be used for writes.
    writes_from: Timestamp,
}

/// A decrypted seed.
#[derive(Clone)]
struct Seed {
    storage_key: Bytes,
    id: u32,
    key: Arc<SealingKey>,
}

/// One KMS provider: its plugin client and seeds.
pub(crate) struct KmsProvider {
    name: String,
    timeout: Duration,
    client: KeyManagementServiceClient<Channel>,
    /// The first is the write key.
    seeds: ArcSwap<Vec<Seed>>,
    /// Seeds that failed to decrypt, so that each is logged once.
    undecryptable: Mutex<BTreeSet<Bytes>>,
    /// The error of the last refresh.
    last_error: Mutex<Option<PluginError>>,
}

impl KmsProvider {
    /// Validates the settings and creates the provider, without connecting.
    ///
    /// # Errors
    /// If the settings are invalid.
    pub(super) fn new(settings: Settings) -> Result<Self, ProviderError> {
        let Settings { api_version, name, endpoint, timeout } = settings;
        let invalid = |rule| ProviderError { name: name.clone(), rule };
        if api_version != "v2" {
            return Err(invalid("only apiVersion v2 is supported"));
        }
        if name.is_empty() || name.contains('/') {
            return Err(invalid("name must not be empty or contain a slash"));
        }
        let path = endpoint.strip_prefix("unix://").filter(|path| path.starts_with('/'));
        let path = path.ok_or_else(|| invalid("endpoint must be unix:// followed by an absolute path"))?;
        let timeout = Duration::try_from(timeout.unwrap_or(TIMEOUT)).ok().filter(|time| !time.is_zero());
        let timeout = timeout.ok_or_else(|| invalid("timeout must be positive"))?;
        let channel = connect_lazy(path.to_owned());
        let client = KeyManagementServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        Ok(Self {
            timeout,
            client,
            seeds: ArcSwap::default(),
            undecryptable: Mutex::default(),
            last_error: Mutex::new(Some(PluginError::NotPolled)),
            name,
        })
    }

    /// The write key and its ID.
    pub(super) fn write_key(&self) -> Option<(u32, Arc<SealingKey>)> {
        self.seeds.load().first().map(|seed| (seed.id, seed.key.clone()))
    }

    /// The key with this id.
    pub(super) fn key(&self, id: u32) -> Option<Arc<SealingKey>> {
        self.seeds.load().iter().find(|seed| seed.id == id).map(|seed| seed.key.clone())
    }

    /// The error of the last refresh, if it failed.
    pub(crate) fn health_error(&self) -> Option<String> {
        self.last_error.lock().as_ref().map(|why| format!("KMS provider {:?}: {why}", self.name))
    }

    /// Polls the plugin's key ID, creates a seed for it if there is none, and decrypts new stored seeds.
    /// Returns whether the write key changed.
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
                tracing::debug!(provider = self.name, "another server already created the DEK seed");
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
        // Prefer the current KMS key's seed if it is active, else the most recently activated.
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

    /// Creates a seed under the plugin's key. The very first one is active immediately.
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

    /// Decrypts a seed. Failure is only logged, since the KMS may have deleted a key that nothing needs any
    /// more.
    async fn load_seed(&self, storage_key: &Bytes, record: &Record) -> Option<Seed> {
        match self.decrypt(record).await {
            Ok(seed) => {
                self.undecryptable.lock().remove(storage_key);
                let key = SealingKey::new(Method::Seed, &seed).ok()?;
                Some(Seed {
                    storage_key: storage_key.clone(),
                    id: Method::Seed.key_id(&seed),
                    key: Arc::new(key),
                })
            }
            Err(why) => {
                if self.undecryptable.lock().insert(storage_key.clone()) {
                    let why = why.to_string();
                    tracing::warn!(
                        provider = self.name,
                        key = record.key_id,
                        why,
                        "failed to decrypt DEK seed with the KMS plugin"
                    );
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

/// Returns a channel that connects to the plugin's Unix socket on its first call.
fn connect_lazy(path: String) -> Channel {
    // The address only fills the `:authority` of requests.
    let endpoint = Endpoint::from_static("http://localhost").connect_timeout(CONNECT_TIMEOUT);
    let open = |path| async { Ok(Box::new(UnixStream::connect(path).await?) as BoxIo) };
    grpc::connect_lazy(endpoint, grpc::Dialer::new(move || open(path.clone())))
}

/// Messages, clients and servers of the KMS plugin API.
#[allow(clippy::all, clippy::unwrap_used)]
pub(crate) mod v2 {
    tonic::include_proto!("v2");
}

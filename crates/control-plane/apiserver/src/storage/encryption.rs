//! Encryption at rest: an `EncryptionConfiguration` (`apiserver.config.k8s.io/v1`), and the keys that it
//! names.
//!
//! The store's key and the envelope's header are authenticated with every value, so that an attacker with
//! write access to the store cannot substitute one object for another.
//!
//! Runs contain their input and output. Unless a configuration lists them, they use the keys of Secrets.

mod key;
pub(crate) mod kms;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use coracle_api::encoding::{Base64Error, decode_base64};
use parking_lot::RwLock;
use serde::Deserialize;

use coracle_store::Kv;
use jiff::Timestamp;

use crate::storage::EnvelopeError;
use key::{KeyError, Method, SealingKey};
use kms::{KmsProvider, ProviderError};

/// An invalid `EncryptionConfiguration`.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    /// Invalid YAML or unknown fields.
    #[error(transparent)]
    Yaml(#[from] coracle_json::yaml::DecodeError),
    /// The document has the wrong kind or version.
    #[error("expected apiserver.config.k8s.io/v1 EncryptionConfiguration")]
    Kind,
    /// It uses a resource wildcard, which is unsupported.
    #[error("invalid resource {resource:?}: wildcards are not supported")]
    Pattern {
        /// The pattern.
        resource: String,
    },
    /// Some resources have no providers.
    #[error("at least one encryption provider is required")]
    NoProviders,
    /// A provider has no keys.
    #[error("encryption provider has no keys")]
    NoKeys,
    /// A secret is not in base64.
    #[error("invalid encryption key {name:?}: {source}")]
    Secret {
        /// The name of the key.
        name: String,
        /// The decode error.
        source: Base64Error,
    },
    /// A secret is not a valid key for its provider.
    #[error("invalid encryption key {name:?}: {source}")]
    Key {
        /// The name of the key.
        name: String,
        /// The reason.
        source: KeyError,
    },
    /// A KMS provider's settings are invalid.
    #[error(transparent)]
    Kms(#[from] ProviderError),
}

/// Which kinds are encrypted, and with what.
#[derive(Clone, Default)]
pub struct Encryption {
    kinds: HashMap<String, Arc<Keyring>>,
    services: Vec<Arc<KmsProvider>>,
}

impl std::fmt::Debug for Encryption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.kinds.keys()).finish()
    }
}

/// The keys of a set of kinds: the first encrypts, and all decrypt.
pub(crate) struct Keyring(RwLock<Vec<Keys>>);

/// The keys of one provider.
#[derive(Clone)]
enum Keys {
    /// New values are not encrypted, if this comes first.
    Identity,
    Static(Vec<(u32, Arc<SealingKey>)>),
    Kms(Arc<KmsProvider>),
}

/// The key that encrypts new values.
pub(crate) struct WriteKey {
    id: u32,
    key: Arc<SealingKey>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Configuration {
    api_version: String,
    kind: String,
    resources: Vec<Resources>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Resources {
    resources: Vec<String>,
    providers: Vec<Provider>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
enum Provider {
    Aesgcm { keys: Vec<Key> },
    Aescbc { keys: Vec<Key> },
    Secretbox { keys: Vec<Key> },
    Identity {},
    Kms(kms::Settings),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    name: String,
    secret: String,
}

impl Encryption {
    /// The groups and resources that the keys of Secrets encrypt.
    pub const CONFIDENTIAL: [(&'static str, &'static str); 2] =
        [("", "secrets"), (coracle_apps_types::GROUP, "runs")];

    /// Reads a configuration from YAML or JSON.
    ///
    /// # Errors
    /// If it is invalid or uses an unsupported feature.
    pub fn parse(text: &str) -> Result<Self, EncryptionError> {
        let config: Configuration = coracle_json::yaml::decode(text)?;
        let is_known = matches!(config.api_version.as_str(), "apiserver.config.k8s.io/v1");
        if !is_known || config.kind != "EncryptionConfiguration" {
            return Err(EncryptionError::Kind);
        }
        let mut kinds: HashMap<String, Arc<Keyring>> = HashMap::new();
        let mut services = Vec::new();
        for group in config.resources {
            let keyring = Arc::new(Keyring::new(group.providers)?);
            services.extend(keyring.services());
            for kind in group.resources {
                if kind.contains('*') {
                    return Err(EncryptionError::Pattern { resource: kind });
                }
                // The first entry for a resource wins.
                kinds.entry(kind).or_insert_with(|| keyring.clone());
            }
        }
        if let Some(keyring) = kinds.get("secrets").cloned() {
            for (group, plural) in Self::CONFIDENTIAL {
                kinds.entry(resource_name(group, plural)).or_insert_with(|| keyring.clone());
            }
        }
        Ok(Self { kinds, services })
    }

    /// The IDs of the configured keys of `resource`, in order of preference. KMS keys are not included.
    #[must_use]
    pub fn static_key_ids(&self, resource: &str) -> Vec<u32> {
        let mut ids = Vec::new();
        for keys in self.kinds.get(resource).map(|keyring| keyring.0.read().clone()).unwrap_or_default() {
            if let Keys::Static(keys) = keys {
                ids.extend(keys.iter().map(|(id, _)| *id));
            }
        }
        ids
    }

    /// The ID of the key that a stored object is encrypted with; 0 for none.
    #[must_use]
    pub fn key_id_of(stored: &[u8]) -> u32 {
        crate::storage::Stored::key_id(stored)
    }

    /// Takes over the keys of the kinds that both configurations encrypt. Clones are affected too.
    pub(crate) fn replace_keys(&self, new: &Self) {
        for (kind, keyring) in &self.kinds {
            if let Some(new) = new.kinds.get(kind) {
                let keys = new.0.read().clone();
                *keyring.0.write() = keys;
            }
        }
    }

    /// Whether any KMS provider is configured.
    pub(crate) fn has_kms(&self) -> bool {
        !self.services.is_empty()
    }

    /// The error of the first unhealthy KMS provider, if any.
    pub(crate) fn health_error(&self) -> Option<String> {
        self.services.iter().find_map(|service| service.health_error())
    }

    /// Refreshes all KMS providers and returns whether a write key changed. One that fails keeps its keys and
    /// shows in [`Encryption::health_error`].
    pub(crate) async fn refresh(&self, kv: &dyn Kv, now: Timestamp) -> bool {
        let refreshes = self.services.iter().map(|service| service.refresh(kv, now));
        futures::future::join_all(refreshes).await.contains(&true)
    }

    /// Whether the store has encrypted [`Self::CONFIDENTIAL`] objects and these keys decrypt none of a sample, as when
    /// the configuration is corrupt or belongs to another cluster.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn decrypts_nothing(&self, kv: &dyn Kv) -> Result<bool, coracle_store::Error> {
        const SAMPLE_MAX: usize = 32;
        let mut has_encrypted = false;
        for (group, plural) in Self::CONFIDENTIAL {
            let range = coracle_store::KeyRange::prefix(super::key::prefix(group, plural));
            let request = coracle_store::RangeRequest::new(range);
            let found = kv.range(coracle_store::RangeRequest { limit: SAMPLE_MAX, ..request }).await?;

            let keys = self.keyring(group, plural);
            for entry in found.kvs.iter().filter(|entry| super::Stored::key_id(&entry.value) != 0) {
                if super::Stored::decode(&entry.value, keys.as_deref(), &entry.key).is_ok() {
                    return Ok(false);
                }
                has_encrypted = true;
            }
        }
        Ok(has_encrypted)
    }

    /// The keys of a kind, if it is encrypted.
    pub(crate) fn keyring(&self, group: &str, plural: &str) -> Option<Arc<Keyring>> {
        self.kinds.get(&resource_name(group, plural)).cloned()
    }
}

/// The name of a resource in a configuration.
fn resource_name(group: &str, plural: &str) -> String {
    if group.is_empty() { plural.to_owned() } else { format!("{plural}.{group}") }
}

impl Keyring {
    fn new(providers: Vec<Provider>) -> Result<Self, EncryptionError> {
        let mut all = Vec::with_capacity(providers.len());
        for provider in providers {
            let (method, keys) = match provider {
                Provider::Aesgcm { keys } => (Method::AesGcm, keys),
                Provider::Aescbc { keys } => (Method::AesCbc, keys),
                Provider::Secretbox { keys } => (Method::Secretbox, keys),
                Provider::Identity {} => {
                    all.push(Keys::Identity);
                    continue;
                }
                Provider::Kms(settings) => {
                    all.push(Keys::Kms(Arc::new(KmsProvider::new(settings)?)));
                    continue;
                }
            };
            if keys.is_empty() {
                return Err(EncryptionError::NoKeys);
            }
            let keys = keys.into_iter().map(|key| key.into_sealing_key(method));
            all.push(Keys::Static(keys.collect::<Result<_, EncryptionError>>()?));
        }
        if all.is_empty() {
            return Err(EncryptionError::NoProviders);
        }
        Ok(Self(RwLock::new(all)))
    }

    fn services(&self) -> Vec<Arc<KmsProvider>> {
        let service = |keys: &Keys| match keys {
            Keys::Kms(service) => Some(service.clone()),
            _ => None,
        };
        self.0.read().iter().filter_map(service).collect()
    }

    /// The key for new values; `None` where they are not encrypted.
    ///
    /// # Errors
    /// [`EnvelopeError::NoKey`].
    pub(crate) fn write_key(&self) -> Result<Option<WriteKey>, EnvelopeError> {
        let first = match self.0.read().first() {
            None | Some(Keys::Identity) => return Ok(None),
            Some(Keys::Static(keys)) => keys.first().cloned(),
            Some(Keys::Kms(service)) => service.write_key(),
        };
        let (id, key) = first.ok_or(EnvelopeError::NoKey)?;
        Ok(Some(WriteKey { id, key }))
    }

    /// Decrypts a value from a [`WriteKey`]; `None` if key `id` is unknown or authentication fails.
    pub(crate) fn open(&self, id: u32, sealed: &[u8], header: &[u8], storage_key: &[u8]) -> Option<Bytes> {
        let key = self.0.read().iter().find_map(|keys| match keys {
            Keys::Identity => None,
            Keys::Static(keys) => keys.iter().find(|(known, _)| *known == id).map(|(_, key)| key.clone()),
            Keys::Kms(service) => service.key(id),
        })?;
        key.open(sealed, &[header, storage_key].concat()).map(Bytes::from)
    }
}

impl Key {
    /// Builds the cipher for `method` and returns it with its key ID.
    fn into_sealing_key(self, method: Method) -> Result<(u32, Arc<SealingKey>), EncryptionError> {
        let Self { name, secret } = self;
        let secret = match decode_base64(&secret) {
            Ok(secret) => secret,
            Err(source) => return Err(EncryptionError::Secret { name, source }),
        };
        match SealingKey::new(method, &secret) {
            Ok(key) => Ok((method.key_id(&secret), Arc::new(key))),
            Err(source) => Err(EncryptionError::Key { name, source }),
        }
    }
}

impl WriteKey {
    /// The key ID stored in the envelope; never 0.
    pub(crate) fn id(&self) -> u32 {
        self.id
    }

    /// Encrypts `plaintext`, authenticating `header` and `storage_key`. `None` if it is too long.
    pub(crate) fn seal(&self, plaintext: &[u8], header: &[u8], storage_key: &[u8]) -> Option<Bytes> {
        self.key.seal(plaintext, &[header, storage_key].concat()).map(Bytes::from)
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    fn keyring(providers: &str) -> Result<Arc<Keyring>, EncryptionError> {
        let text = format!(
            "{{kind: EncryptionConfiguration, apiVersion: apiserver.config.k8s.io/v1, resources: [{{resources: [secrets, lamps.x.y], providers: [{providers}]}}]}}"
        );
        Encryption::parse(&text).map(|encryption| encryption.keyring("x.y", "lamps").unwrap())
    }

    fn writer(keys: &Keyring) -> WriteKey {
        keys.write_key().unwrap().unwrap()
    }

    fn provider(name: &str, byte: u8) -> String {
        format!("{{{name}: {{keys: [{{name: k{byte}, secret: {}}}]}}}}", STANDARD.encode([byte; 32]))
    }

    #[test]
    fn decrypts_only_unmodified_ciphertext() {
        for name in ["aesgcm", "aescbc", "secretbox"] {
            let keys = keyring(&provider(name, 1)).unwrap();
            let id = writer(&keys).id();
            for plaintext in [&b"secret"[..], b"", &[7; 4096]] {
                let sealed = writer(&keys).seal(plaintext, b"head", b"/place").unwrap();
                assert!(!sealed.windows(6).any(|part| part == b"secret"));
                assert_eq!(keys.open(id, &sealed, b"head", b"/place").unwrap(), plaintext, "{name}");
                assert_eq!(keys.open(id, &sealed, b"head", b"/other"), None, "{name}");
                assert_eq!(keys.open(id, &sealed, b"deaf", b"/place"), None, "{name}");
                for length in [0, 9, 20, 40, sealed.len() - 1] {
                    let part = &sealed[..length.min(sealed.len() - 1)];
                    assert_eq!(keys.open(id, part, b"head", b"/place"), None, "{name} {length}");
                }
                let mut changed = sealed.to_vec();
                changed[sealed.len() / 2] ^= 1;
                assert_eq!(keys.open(id, &changed, b"head", b"/place"), None, "{name}");
            }
        }
    }

    #[test]
    fn old_keys_still_decrypt() {
        let old = keyring(&provider("aescbc", 1)).unwrap();
        let sealed = writer(&old).seal(b"secret", b"head", b"/place").unwrap();
        // The same secret yields a different key with a different provider.
        for newer in [provider("aesgcm", 2), provider("secretbox", 1)] {
            let rotated = keyring(&format!("{newer}, {}", provider("aescbc", 1))).unwrap();
            assert_ne!(writer(&rotated).id(), writer(&old).id());
            assert_eq!(rotated.open(writer(&old).id(), &sealed, b"head", b"/place").unwrap(), "secret");
            assert_eq!(keyring(&newer).unwrap().open(writer(&old).id(), &sealed, b"head", b"/place"), None);
        }
    }

    #[test]
    fn rejects_invalid_configurations() {
        assert!(keyring("{identity: {}}").unwrap().write_key().unwrap().is_none());
        for wrong in [
            "",
            "{kms: {name: a, endpoint: 'unix:///kms'}}",
            "{kms: {apiVersion: v2, name: a/b, endpoint: 'unix:///kms'}}",
            "{kms: {apiVersion: v2, name: a, endpoint: 'https://kms'}}",
            "{kms: {apiVersion: v2, name: a, endpoint: 'unix:///kms', timeout: 0s}}",
            "{aesgcm: {keys: []}}",
            "{secretbox: {keys: [{name: a, secret: YQ==}]}}",
            "{aescbc: {keys: [{name: a, secret: YQ==}]}}",
            "{aesgcm: {keys: [{name: a, secret: YQ==}]}}",
        ] {
            assert!(keyring(wrong).is_err(), "{wrong}");
        }
    }
}

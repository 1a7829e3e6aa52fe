//! Fetches and caches the ConfigMaps, Secrets, trust bundles and tokens that pods refer to.
//!
//! A cached object serves every pod that this kubelet first saw before the fetch. So a pod never gets a copy
//! older than itself, and pods starting together share one request. Tokens are cached per pod for most of
//! their lifetime.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::{Api, Object, api_message};
use coracle_device_rollout::configuration::ROOT_CA;
use coracle_objects::storage::claim::{is_bound, volume_of};
use coracle_objects::storage::matching::is_prebound;
use coracle_pki::pod_certificate::certificate_blocks;
use coracle_util::lru::{self, LruCache};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::{
    ConfigMap, PersistentVolume, PersistentVolumeClaim, Secret, ServiceAccount,
};
use kube::Client;
use kube::api::{ListParams, PostParams};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::identity::PodId;
use crate::object_watches::ObjectWatches;
use crate::plan::certificates::{BundleRef, TrustBundle};
use crate::plan::sources::{SourceRef, Sources, TokenRef};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum cache age of the root CA bundle, which is the same in every namespace and rarely changes.
const ROOT_CA_AGE_MAX: Duration = Duration::from_secs(60);
/// How far the estimate of the API server's time may step back before tokens are requested again.
const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_secs(30);
/// Cache capacity; the oldest entries are evicted.
const CACHED_MAX: usize = 1024;

/// A failure to fetch an object. The message is shown to users.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("failed to get {what}: {message}")]
    Api { what: String, message: String },
    /// The API server is unreachable or overloaded.
    #[error("failed to get {what}: the API server is unavailable: {message}")]
    Outage { what: String, message: String },
}

impl FetchError {
    /// Whether the API server is unavailable, in which case earlier data may still be used.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, Self::Outage { .. })
    }
}

/// The one place that fetches objects for pods.
pub(crate) struct ObjectFetcher {
    client: Client,
    config_maps: Cache<ConfigMap>,
    secrets: Cache<Secret>,
    config_map_watches: ObjectWatches<ConfigMap>,
    secret_watches: ObjectWatches<Secret>,
    /// By field selector.
    trust_bundles: Cache<Vec<TrustBundle>>,
    tokens: Mutex<HashMap<(String, TokenRef), Token>>,
}

struct Token {
    text: String,
    /// When it may be reused, by the API server's clock. An earlier time means that the clock was set back.
    fresh: Range<Timestamp>,
}

impl ObjectFetcher {
    pub(crate) fn new(client: Client, pods: &Arc<crate::pods::PodManager>) -> Self {
        Self {
            config_map_watches: ObjectWatches::new(client.clone(), Arc::clone(pods)),
            secret_watches: ObjectWatches::new(client.clone(), Arc::clone(pods)),
            client,
            config_maps: Cache::new(),
            secrets: Cache::new(),
            trust_bundles: Cache::new(),
            tokens: Mutex::new(HashMap::new()),
        }
    }

    /// Fetches `objects` of the pod's namespace, none older than `since`.
    pub(crate) async fn fetch(
        &self,
        pod: &PodId,
        objects: &BTreeSet<SourceRef>,
        since: Instant,
    ) -> Result<Sources, FetchError> {
        let mut sources = Sources::default();
        for object in objects {
            match object {
                SourceRef::ConfigMap(name) => {
                    let since = match name.as_str() {
                        ROOT_CA => Instant::now().checked_sub(ROOT_CA_AGE_MAX).unwrap_or(since).min(since),
                        _ => since,
                    };
                    let found = self.config_map(pod, name, since).await?;
                    sources.config_maps.insert(name.clone(), found);
                }
                SourceRef::Secret(name) => {
                    let found = self.secret(pod, name, since).await?;
                    sources.secrets.insert(name.clone(), found);
                }
            }
        }
        Ok(sources)
    }

    /// Refreshes a pod's volumes as soon as one of the objects in `sources` changes. Nearly every pod mounts the root
    /// CA, which rarely changes, so that is watched only if `includes_root_ca`.
    pub(crate) fn watch(&self, pod: &PodId, sources: &Sources, includes_root_ca: bool) {
        for (name, found) in
            sources.config_maps.iter().filter(|(name, _)| includes_root_ca || *name != ROOT_CA)
        {
            self.config_map_watches.watch(pod, name, found.as_ref());
        }
        for (name, found) in &sources.secrets {
            self.secret_watches.watch(pod, name, found.as_ref());
        }
    }

    /// Like [`Self::fetch`], but fetches only the objects that are not watched, or may have changed.
    pub(crate) async fn fetch_changed(
        &self,
        pod: &PodId,
        objects: &BTreeSet<SourceRef>,
    ) -> Result<Sources, FetchError> {
        let mut sources = Sources::default();
        for object in objects {
            match object {
                SourceRef::ConfigMap(name) => {
                    let since = self.config_maps.current_since(&self.config_map_watches, pod, name);
                    sources.config_maps.insert(name.clone(), self.config_map(pod, name, since).await?);
                }
                SourceRef::Secret(name) => {
                    let since = self.secrets.current_since(&self.secret_watches, pod, name);
                    sources.secrets.insert(name.clone(), self.secret(pod, name, since).await?);
                }
            }
        }
        Ok(sources)
    }

    async fn config_map(
        &self,
        pod: &PodId,
        name: &str,
        since: Instant,
    ) -> Result<Option<Arc<ConfigMap>>, FetchError> {
        let key = (pod.namespace.clone(), name.to_owned());
        if let Some(cached) = self.config_maps.get(&key, since) {
            return Ok(cached);
        }
        let api: Api<ConfigMap> = Api::namespaced(self.client.clone(), &pod.namespace);
        let requested_at = Instant::now();
        let found = fetch_with_timeout(format!("configmap \"{name}\""), api.get_opt(name)).await?;
        Ok(self.config_maps.put(key, found, requested_at))
    }

    async fn secret(
        &self,
        pod: &PodId,
        name: &str,
        since: Instant,
    ) -> Result<Option<Arc<Secret>>, FetchError> {
        let key = (pod.namespace.clone(), name.to_owned());
        if let Some(cached) = self.secrets.get(&key, since) {
            return Ok(cached);
        }
        let api: Api<Secret> = Api::namespaced(self.client.clone(), &pod.namespace);
        let requested_at = Instant::now();
        let found = fetch_with_timeout(format!("secret \"{name}\""), api.get_opt(name)).await?;
        Ok(self.secrets.put(key, found, requested_at))
    }

    /// Fetches ClusterTrustBundles, none older than `since`.
    pub(crate) async fn trust_bundles(
        &self,
        reference: &BundleRef,
        since: Instant,
    ) -> Result<Arc<Vec<TrustBundle>>, FetchError> {
        let key = (String::new(), reference.field_selector());
        if let Some(cached) = self.trust_bundles.get(&key, since).flatten() {
            return Ok(cached);
        }
        let api: Api<ClusterTrustBundle> = Api::all(self.client.clone());
        let what = format!("clustertrustbundles with {}", key.1);
        let requested_at = Instant::now();
        let found = fetch_with_timeout(what.clone(), api.list(&ListParams::default().fields(&key.1))).await?;
        let parsed = found.items.into_iter().map(|bundle| {
            let certificates = certificate_blocks(&bundle.spec.trust_bundle);
            certificates.map(|certificates| TrustBundle { labels: bundle.metadata.labels, certificates })
        });
        let bundles = parsed.collect::<Result<_, _>>();
        let bundles = bundles.map_err(|error| FetchError::Api { what, message: error.to_string() })?;
        Ok(self.trust_bundles.put(key, Some(bundles), requested_at).unwrap_or_default())
    }

    /// Fetches the PersistentVolume bound to a claim in the pod's namespace.
    pub(crate) async fn bound_volume(
        &self,
        pod: &PodId,
        claim: &str,
    ) -> Result<PersistentVolume, FetchError> {
        let what = format!("persistentvolumeclaim \"{claim}\"");
        let unusable = |message: &str| FetchError::Api { what: what.clone(), message: message.to_owned() };
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), &pod.namespace);
        let found = fetch_with_timeout(what.clone(), claims.get(claim)).await?;
        if !is_bound(&found) {
            return Err(unusable("the claim is not bound to a volume yet"));
        }
        let name = volume_of(&found);
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let volume = fetch_with_timeout(format!("persistentvolume \"{name}\""), volumes.get(name)).await?;
        if !is_prebound(&volume, &found) {
            return Err(unusable(&format!("volume {name:?} is bound to another claim")));
        }
        Ok(volume)
    }

    /// A token of the pod's ServiceAccount, bound to the pod. `now` is the API server's time.
    pub(crate) async fn token(
        &self,
        pod: &PodId,
        service_account: &str,
        token_ref: &TokenRef,
        now: Timestamp,
    ) -> Result<String, FetchError> {
        let key = (pod.uid.clone(), token_ref.clone());
        if let Some(token) = self.tokens.lock().get(&key).filter(|t| t.fresh.contains(&now)) {
            return Ok(token.text.clone());
        }
        let request = token_request(pod, token_ref);
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), &pod.namespace);
        let what = format!("token of service account \"{service_account}\"");
        let params = PostParams::default();
        let response = api.create_token_request(service_account, &params, &request);
        let status = fetch_with_timeout(what.clone(), response).await?.status.unwrap_or_default();
        let Some(text) = status.token else {
            return Err(FetchError::Api { what, message: "the response contains no token".to_owned() });
        };
        let expires = status.expiration_timestamp.map_or(now, |t| t.0);
        let fresh = now.checked_sub(CLOCK_TOLERANCE).unwrap_or(now)..renewal_time(now, expires);
        self.tokens.lock().insert(key, Token { text: text.clone(), fresh });
        Ok(text)
    }

    /// Forgets a pod's tokens and watches.
    pub(crate) fn forget(&self, uid: &str) {
        self.config_map_watches.forget(uid);
        self.secret_watches.forget(uid);
        self.tokens.lock().retain(|(owner, _), _| owner != uid);
    }
}

fn token_request(pod: &PodId, token_ref: &TokenRef) -> TokenRequest {
    let audiences = (!token_ref.audience.is_empty()).then(|| vec![token_ref.audience.clone()]);
    TokenRequest {
        spec: Some(TokenRequestSpec {
            attestations: None,
            audiences: Some(audiences.unwrap_or_default()),
            expiration_seconds: Some(token_ref.expiration_s),
            bound_object_ref: Some(BoundObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("Pod".to_owned()),
                name: Some(pod.name.clone()),
                uid: Some(pod.uid.clone()),
            }),
        }),
        ..TokenRequest::default()
    }
}

/// The time at which 80% of a token's lifetime has passed.
fn renewal_time(now: Timestamp, expires: Timestamp) -> Timestamp {
    let life_s = expires.as_second().saturating_sub(now.as_second()).max(0);
    now.checked_add(SignedDuration::from_secs(life_s / 5 * 4)).unwrap_or(now)
}

/// Awaits the API response for `what`.
pub(crate) async fn fetch_with_timeout<T>(
    what: String,
    response: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, FetchError> {
    match tokio::time::timeout(REQUEST_TIMEOUT, response).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => {
            let message = api_message(&error);
            Err(match error {
                kube::Error::Api(status) if !matches!(status.code, 429 | 502..=504) => {
                    FetchError::Api { what, message }
                }
                _ => FetchError::Outage { what, message },
            })
        }
        Err(_) => {
            let message = format!("timed out after {}s", REQUEST_TIMEOUT.as_secs());
            Err(FetchError::Outage { what, message })
        }
    }
}

type Key = (String, String);

/// The time of the request, and the object if it existed.
type Entry<K> = (Instant, Option<Arc<K>>);

/// Objects by namespace and name, each with the time of its request.
struct Cache<K> {
    entries: Mutex<LruCache<Key, Entry<K>>>,
}

impl<K> Cache<K> {
    fn new() -> Self {
        Self { entries: Mutex::new(lru::new(CACHED_MAX)) }
    }

    fn get(&self, key: &Key, since: Instant) -> Option<Option<Arc<K>>> {
        let entries = self.entries.lock();
        let (requested_at, found) = entries.peek(key)?;
        (*requested_at >= since).then(|| found.clone())
    }

    fn put(&self, key: Key, found: Option<K>, requested_at: Instant) -> Option<Arc<K>> {
        let found = found.map(Arc::new);
        self.entries.lock().insert(key, (requested_at, found.clone()));
        found
    }
}

impl<K: Object<DynamicType = ()>> Cache<K> {
    /// The time of the cached copy if a watch confirms its version, or else the current time.
    fn current_since(&self, watches: &ObjectWatches<K>, pod: &PodId, name: &str) -> Instant {
        let cached = self.entries.lock().peek(&(pod.namespace.clone(), name.to_owned())).cloned();
        let current = cached.filter(|(_, found)| watches.is_current(pod, name, found.as_ref()));
        current.map_or_else(Instant::now, |(requested_at, _)| requested_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_never_serves_objects_fetched_before_the_pod_arrived() {
        let cache: Cache<u32> = Cache::new();
        let key = ("ns".to_owned(), "cm".to_owned());
        let before = Instant::now();
        cache.put(key.clone(), Some(7), before);
        assert_eq!(cache.get(&key, before), Some(Some(Arc::new(7))));
        assert_eq!(cache.get(&key, before + Duration::from_millis(1)), None);
    }

    #[test]
    fn tokens_are_renewed_before_they_expire() {
        let at = |s| Timestamp::from_second(s).unwrap();
        assert_eq!(renewal_time(at(0), at(3600)), at(2880));
        assert_eq!(renewal_time(at(10), at(5)), at(10));
    }
}

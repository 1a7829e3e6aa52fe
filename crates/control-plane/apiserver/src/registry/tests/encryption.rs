//! Encryption at rest.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_store::{KeyRange, RangeRequest};
use jiff::{SignedDuration, Timestamp};
use tokio_stream::wrappers::UnixListenerStream;

use super::*;
use crate::storage::Stored;
use crate::storage::encryption::kms::v2 as api;
use crate::storage::encryption::kms::v2::key_management_service_server::{
    KeyManagementService, KeyManagementServiceServer,
};

/// One key filled with each byte; the first is the write key.
fn keys(bytes: &[u8]) -> Encryption {
    let keys: Vec<Value> =
        bytes.iter().map(|b| json!({"name": format!("k{b}"), "secret": STANDARD.encode([*b; 32])})).collect();
    encryption(&json!([{"aesgcm": {"keys": keys}}]))
}

fn encryption(providers: &Value) -> Encryption {
    let text = json!({"kind": "EncryptionConfiguration", "apiVersion": "apiserver.config.k8s.io/v1",
        "resources": [{"resources": ["secrets"], "providers": providers}]});
    Encryption::parse(&text.to_string()).unwrap()
}

async fn start(kv: &Arc<Embedded>, encryption: Encryption) -> (Registry, CancellationToken) {
    let registry = Registry::new(kv.clone(), Config { encryption, ..Config::default() });
    let shutdown = CancellationToken::new();
    registry.start(shutdown.clone()).await.unwrap();
    (registry, shutdown)
}

async fn stored(kv: &Embedded) -> Bytes {
    let request = RangeRequest::new(KeyRange::prefix("/coracle/registry/core/secrets/"));
    kv.range(request).await.unwrap().kvs.pop().unwrap().value
}

// Threat model: Stored Secrets
#[tokio::test]
async fn encrypts_secrets_at_rest_and_rotates_keys() {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let is_plain = |value: &Bytes| value.windows(4).any(|part| part == b"data");
    let uri = "/api/v1/namespaces/ns/secrets";
    let (plain, shutdown) = start(&kv, Encryption::default()).await;
    send(&plain, Method::POST, "/api/v1/namespaces", json!({"metadata": {"name": "ns"}})).await.unwrap();
    send(&plain, Method::POST, uri, json!({"metadata": {"name": "s"}, "data": {"k": "dg=="}})).await.unwrap();
    assert!(is_plain(&stored(&kv).await));
    shutdown.cancel();

    let mut before = stored(&kv).await;
    for bytes in [&[1][..], &[2, 1]] {
        let (registry, shutdown) = start(&kv, keys(bytes)).await;
        assert_eq!(get(&registry, &format!("{uri}/s")).await.unwrap()["data"]["k"], "dg==");
        while stored(&kv).await == before {
            tokio::task::yield_now().await;
        }
        before = stored(&kv).await;
        assert!(!is_plain(&before));
        shutdown.cancel();
    }
    // The old key is not needed any more.
    let (registry, _shutdown) = start(&kv, keys(&[2])).await;
    assert_eq!(get(&registry, &format!("{uri}/s")).await.unwrap()["data"]["k"], "dg==");
    let patch = json!({"data": {"k": "dw=="}});
    assert_eq!(
        send(&registry, Method::PATCH, &format!("{uri}/s"), patch).await.unwrap()["data"]["k"],
        "dw=="
    );
}

// Threat model: Runs
#[tokio::test]
async fn runs_are_encrypted_and_rotated_with_the_keys_of_secrets() {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let registry =
        Registry::new(kv.clone(), Config { encryption: keys(&[1]), has_apps: true, ..Config::default() });
    registry.start(CancellationToken::new()).await.unwrap();
    send(&registry, Method::POST, "/api/v1/namespaces", json!({"metadata": {"name": "ns"}})).await.unwrap();
    let run = json!({"apiVersion": "apps.coracle.dev/v1alpha1", "kind": "Run", "metadata": {"name": "r"}});
    let mut create = call(Method::POST, "/apis/apps.coracle.dev/v1alpha1/namespaces/ns/runs", &run);
    create.user.name = crate::admission::RUN_CONTROLLER.to_owned();
    assert_eq!(registry.handle(&create).await.err(), None);
    assert!(!keys(&[1]).decrypts_nothing(&*kv).await.unwrap());
    assert!(keys(&[2]).decrypts_nothing(&*kv).await.unwrap());

    registry.replace_encryption_keys(&keys(&[2, 1]));
    assert_eq!(registry.reencrypt().await.unwrap(), 0);
    assert!(keys(&[1]).decrypts_nothing(&*kv).await.unwrap());
    assert!(!keys(&[2]).decrypts_nothing(&*kv).await.unwrap());
}

#[tokio::test]
async fn secret_with_a_missing_key_fails_until_the_key_returns() {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let uri = "/api/v1/namespaces/ns/secrets";
    registry_over(kv.clone()).await.1.cancel();
    for (name, key) in [("a", 1), ("b", 2)] {
        let (registry, shutdown) = start(&kv, keys(&[key])).await;
        send(&registry, Method::POST, uri, json!({"metadata": {"name": name}})).await.unwrap();
        shutdown.cancel();
    }
    let (registry, shutdown) = start(&kv, keys(&[3, 2])).await;
    assert_eq!(get(&registry, &format!("{uri}/a")).await.unwrap_err().code, 500);
    assert_eq!(get(&registry, uri).await.unwrap_err().reason, "StorageReadError");
    // Rotation continues past `a`, so key 2 can be retired.
    key_rotation::reencrypt_all(&registry).await;
    shutdown.cancel();
    let (registry, _shutdown) = start(&kv, keys(&[3, 1])).await;
    assert_eq!(get(&registry, uri).await.unwrap()["items"].as_array().unwrap().len(), 2);
}

/// A fake KMS plugin that encrypts by XOR and expects its annotation back.
struct Plugin {
    key_id: Arc<parking_lot::Mutex<&'static str>>,
}

const MASK: u8 = 0x5a;

#[tonic::async_trait]
impl KeyManagementService for Plugin {
    async fn status(
        &self,
        _request: tonic::Request<api::StatusRequest>,
    ) -> Result<tonic::Response<api::StatusResponse>, tonic::Status> {
        let key_id = (*self.key_id.lock()).to_owned();
        let healthz = if key_id.is_empty() { "no key" } else { "ok" };
        let response = api::StatusResponse { version: "v2".to_owned(), healthz: healthz.to_owned(), key_id };
        Ok(tonic::Response::new(response))
    }

    async fn encrypt(
        &self,
        request: tonic::Request<api::EncryptRequest>,
    ) -> Result<tonic::Response<api::EncryptResponse>, tonic::Status> {
        let key_id = (*self.key_id.lock()).to_owned();
        let ciphertext = request.into_inner().plaintext.iter().map(|byte| byte ^ MASK).collect();
        let annotations = [("key.example".to_owned(), key_id.clone().into_bytes())].into();
        Ok(tonic::Response::new(api::EncryptResponse { ciphertext, key_id, annotations }))
    }

    async fn decrypt(
        &self,
        request: tonic::Request<api::DecryptRequest>,
    ) -> Result<tonic::Response<api::DecryptResponse>, tonic::Status> {
        let request = request.into_inner();
        if request.annotations.get("key.example").map(Vec::as_slice) != Some(request.key_id.as_bytes()) {
            return Err(tonic::Status::invalid_argument("another annotation"));
        }
        let plaintext = request.ciphertext.iter().map(|byte| byte ^ MASK).collect();
        Ok(tonic::Response::new(api::DecryptResponse { plaintext }))
    }
}

// Threat model: Stored Secrets
#[tokio::test]
async fn kms_plugin_protects_keys() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("kms");
    let key_id = Arc::new(parking_lot::Mutex::new("one"));
    let plugin = KeyManagementServiceServer::new(Plugin { key_id: key_id.clone() });
    let incoming = UnixListenerStream::new(tokio::net::UnixListener::bind(&socket).unwrap());
    let server = tonic::transport::Server::builder().add_service(plugin).serve_with_incoming(incoming);
    let server = tokio::spawn(server);
    let served = || {
        let kms =
            json!({"apiVersion": "v2", "name": "guard", "endpoint": format!("unix://{}", socket.display())});
        encryption(&json!([{"kms": kms}]))
    };
    let id = |value: &Bytes| Stored::key_id(value);

    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let uri = "/api/v1/namespaces/ns/secrets";
    let (first, shutdown) = start(&kv, served()).await;
    send(&first, Method::POST, "/api/v1/namespaces", json!({"metadata": {"name": "ns"}})).await.unwrap();
    send(&first, Method::POST, uri, json!({"metadata": {"name": "s"}, "data": {"k": "dg=="}})).await.unwrap();
    let before = stored(&kv).await;
    assert!(id(&before) != 0 && !before.windows(4).any(|part| part == b"data"));

    // Another server reads it. After a key rotation, both load the new seed before either uses it.
    let (second, _shutdown) = start(&kv, served()).await;
    assert_eq!(get(&second, &format!("{uri}/s")).await.unwrap()["data"]["k"], "dg==");
    let (lagging, _shutdown) = start(&kv, served()).await;
    *key_id.lock() = "two";
    let now = Timestamp::now();
    let later = now + SignedDuration::from_mins(3);
    for (registry, at, changes) in [(&first, now, false), (&second, now, false), (&first, later, true)] {
        assert_eq!(key_rotation::refresh_keys(registry, at).await, changes);
    }
    key_rotation::reencrypt_all(&first).await;
    let after = stored(&kv).await;
    assert!(id(&after) != 0 && id(&after) != id(&before));
    assert_eq!(get(&second, &format!("{uri}/s")).await.unwrap()["data"]["k"], "dg==");

    // A server that missed the new seed cannot read the Secret until its next refresh.
    assert_eq!(get(&lagging, &format!("{uri}/s")).await.unwrap_err().code, 500);
    key_rotation::refresh_keys(&lagging, later).await;
    assert_eq!(get(&lagging, &format!("{uri}/s")).await.unwrap()["data"]["k"], "dg==");

    // An unhealthy plugin is reported, and its cached keys keep working.
    *key_id.lock() = "";
    key_rotation::refresh_keys(&second, later).await;
    assert_eq!(
        second.0.encryption.health_error().unwrap(),
        "KMS provider \"guard\": KMS plugin is unhealthy: no key"
    );
    server.abort();
    key_rotation::refresh_keys(&first, later).await;
    assert!(first.0.encryption.health_error().is_some());
    let patch = json!({"data": {"k": "dw=="}});
    assert_eq!(send(&first, Method::PATCH, &format!("{uri}/s"), patch).await.unwrap()["data"]["k"], "dw==");
    shutdown.cancel();
}

#[tokio::test]
async fn reencrypted_events_keep_their_lease() {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let stored_event = async || {
        let request = RangeRequest::new(KeyRange::prefix("/coracle/registry/core/events/"));
        kv.range(request).await.unwrap().kvs.pop().unwrap()
    };
    let (plain, shutdown) = registry_over(kv.clone()).await;
    let body = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "ns"}});
    send(&plain, Method::POST, "/api/v1/namespaces/ns/events", body).await.unwrap();
    shutdown.cancel();
    let before = stored_event().await;
    assert_ne!(before.lease, 0);

    let key = json!({"name": "k", "secret": STANDARD.encode([1_u8; 32])});
    let config = json!({"kind": "EncryptionConfiguration", "apiVersion": "apiserver.config.k8s.io/v1",
        "resources": [{"resources": ["events"], "providers": [{"aesgcm": {"keys": [key]}}]}]});
    let (registry, _shutdown) = start(&kv, Encryption::parse(&config.to_string()).unwrap()).await;
    key_rotation::reencrypt_all(&registry).await;
    let after = stored_event().await;
    assert_ne!(Stored::key_id(&after.value), 0);
    assert_eq!(after.lease, before.lease);
}

#[tokio::test]
async fn reencrypts_kinds_that_the_emulated_version_does_not_serve() {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let (plain, shutdown) = registry_over(kv.clone()).await;
    let uri = "/apis/resource.k8s.io/v1/deviceclasses";
    send(&plain, Method::POST, uri, json!({"metadata": {"name": "gpu"}, "spec": {}})).await.unwrap();
    shutdown.cancel();

    let key = json!({"name": "k", "secret": STANDARD.encode([1_u8; 32])});
    let config = json!({"kind": "EncryptionConfiguration", "apiVersion": "apiserver.config.k8s.io/v1",
        "resources": [{"resources": ["deviceclasses.resource.k8s.io"], "providers": [{"aesgcm": {"keys": [key]}}]}]});
    let encryption = Encryption::parse(&config.to_string()).unwrap();
    let served_apis = ServedApis::new(coracle_api::Version::v1(33));
    let registry = Registry::new(kv.clone(), Config { encryption, served_apis, ..Config::default() });
    assert_eq!(get(&registry, uri).await.unwrap_err().code, 404);
    registry.reencrypt().await.unwrap();
    let request = RangeRequest::new(KeyRange::prefix("/coracle/registry/resource.k8s.io/"));
    assert_ne!(Stored::key_id(&kv.range(request).await.unwrap().kvs[0].value), 0);
}

//! The default key-value stores of applications, which are held in the cluster's datastore (decision 31).
//!
//! Nodes use the protocol of [`coracle_keyvalue_protocol`]. Users manage the data with:
//!
//! | request | verb on `stores.keyvalue.coracle.dev` | response |
//! |---|---|---|
//! | `GET /coracle/v1/keyvalue/{namespace}` | `list` | the quota, and the size of each application's data |
//! | `DELETE /coracle/v1/keyvalue/{namespace}/{application}` | `delete` | 204 once all its stores are deleted |

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod apps;
mod batch;
mod quota;
mod storage;
mod writer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use axum::body::{Body, Bytes, HttpBody as _, to_bytes};
use axum::response::IntoResponse as _;
use coracle_api::user::UserInfo;
use coracle_apiserver::config::{Access, Mount};
use coracle_apiserver::request::Verb;
use coracle_authorization::node_access::node_of;
use coracle_client::Informers;
pub use coracle_keyvalue_protocol::KEY_VALUE_QUOTA_BYTES;
use coracle_keyvalue_protocol::{self as protocol, KEY_BYTES_MAX, Operation, PATH_PREFIX, VALUE_BYTES_MAX};
use coracle_objects::data_generation::DATA_DELETED;
use coracle_objects::keyvalue::application_name;
use coracle_objects::object::annotation;
use coracle_objects::pod::is_mirror;
use coracle_store::Kv;
use coracle_util::fair::Turns;
use coracle_util::io::guarded;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use parking_lot::RwLock;
use prost::Message as _;
use serde_json::json;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::quota::Quotas;
use self::storage::{Owner, Storage};
use self::writer::Writer;

/// The API group and resource that represent an application's stores in RBAC rules.
const RESOURCE: (&str, &str) = ("keyvalue.coracle.dev", "stores");
/// The largest request: a compare-and-swap with two values. Larger ones get 400.
const REQUEST_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + 4 * KEY_BYTES_MAX;
/// What each key that a list visits counts as, in bytes of traffic.
const VISITED_KEY_BYTES: u64 = 256;
/// How long a request's body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(15);
/// How often the data of deleted namespaces is removed.
const COLLECTION_INTERVAL: Duration = Duration::from_secs(60);

/// A status and an explanation. See the protocol for the statuses that mean that nothing was changed.
type Failure = (StatusCode, String);

/// Serves the stores.
pub struct KeyValueApi {
    storage: Storage,
    quotas: Arc<Quotas>,
    writer: Arc<Writer>,
    /// Limits concurrent lists.
    scans: Turns,
    /// Set only during [`Self::run`], because informers refer to the API server that owns this.
    informers: RwLock<Option<Informers>>,
}

/// Clears [`KeyValueApi::informers`] when dropped.
struct Running<'a>(&'a KeyValueApi);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.informers.write().take();
    }
}

impl KeyValueApi {
    /// Serves the stores in `kv`. Each namespace may hold `quota_bytes`.
    pub fn new(kv: Arc<dyn Kv>, quota_bytes: u64) -> Self {
        let storage = Storage::new(kv);
        let quotas = Arc::new(Quotas::new(quota_bytes));
        let writer = Writer::new(storage.clone(), Arc::clone(&quotas));
        Self { storage, quotas, writer, scans: Turns::new(4, 1), informers: RwLock::default() }
    }

    /// Serves requests and deletes the data of deleted namespaces, until `stop`.
    pub fn run(
        self: Arc<Self>,
        client: kube::Client,
        informers: Informers,
        stop: CancellationToken,
    ) -> BoxFuture<'static, Result<()>> {
        Box::pin(self.run_inner(client, informers, stop))
    }

    async fn run_inner(
        self: Arc<Self>,
        client: kube::Client,
        informers: Informers,
        stop: CancellationToken,
    ) -> Result<()> {
        *self.informers.write() = Some(informers);
        let _running = Running(&self);
        let collect = async {
            loop {
                tokio::time::sleep(COLLECTION_INTERVAL).await;
                if let Err(error) = self.collect_garbage(&client).await {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "failed to delete key-value data of deleted namespaces"
                    );
                }
            }
        };
        stop.run_until_cancelled(collect).await;
        Ok(())
    }

    async fn collect_garbage(&self, client: &kube::Client) -> Result<()> {
        for (owner, _) in self.storage.usage().await? {
            if self.namespace_uid(&owner.namespace).await.is_ok_and(|uid| uid == owner.namespace_uid) {
                continue;
            }
            // The informer may be behind, so only the API server's response counts.
            let namespace =
                coracle_client::Api::<Namespace>::all(client.clone()).get_opt(&owner.namespace).await?;
            if namespace.and_then(|namespace| namespace.metadata.uid).as_ref() != Some(&owner.namespace_uid) {
                self.storage.delete(&owner).await?;
            }
        }
        Ok(())
    }

    async fn route(&self, access: &dyn Access, request: Request<Body>) -> Result<Response<Body>, Failure> {
        let (head, body) = request.into_parts();
        let segments: Vec<_> =
            head.uri.path().strip_prefix(PATH_PREFIX).unwrap_or_default().split('/').collect();
        let authorize = async |verb, namespace, name| {
            let decision = access.authorize(verb, RESOURCE, Some(namespace), name).await;
            decision.map_err(|status| (StatusCode::FORBIDDEN, status.message))
        };
        match (&head.method, &segments[..]) {
            (&Method::POST, [namespace, pod, uid]) => {
                let owner = self.owner_of_pod(access, namespace, pod, uid).await?;
                Ok(self.operate(owner, body).await?.into_response())
            }
            (&Method::GET, &[namespace]) => {
                authorize(Verb::List, namespace, None).await?;
                Ok(axum::Json(self.report_usage(namespace).await?).into_response())
            }
            (&Method::DELETE, &[namespace, application]) => {
                authorize(Verb::Delete, namespace, Some(application)).await?;
                let owner = self.owner(namespace, application.to_owned()).await?;
                match self.storage.delete(&owner).await.map_err(storage::write_failure)? {
                    true => Ok(StatusCode::NO_CONTENT.into_response()),
                    false => Err((
                        StatusCode::NOT_FOUND,
                        format!("application {application:?} has no key-value data"),
                    )),
                }
            }
            _ => Err((StatusCode::NOT_FOUND, "no such path".to_owned())),
        }
    }

    /// Authorizes a node to act for one of its pods. Mirror pods do not count, since nodes create them.
    async fn owner_of_pod(
        &self,
        access: &dyn Access,
        namespace: &str,
        name: &str,
        uid: &str,
    ) -> Result<Owner, Failure> {
        let forbidden = |message: &str| (StatusCode::FORBIDDEN, message.to_owned());
        let node = node_of(&access.user().name, &access.user().groups);
        let node = node.ok_or_else(|| forbidden("only nodes may use key-value stores"))?;
        let pods = self.informers()?.get::<Pod>();
        pods.synced().await;
        let is_on_node =
            |pod: &Arc<Pod>| pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()) == Some(node);
        match pods.get(Some(namespace), name).filter(is_on_node) {
            Some(pod) if is_mirror(&pod) => {
                Err(forbidden("static pods may not use the cluster's key-value stores"))
            }
            Some(pod) if annotation(&pod.metadata, DATA_DELETED).is_some() => {
                Err(forbidden("the application's data was deleted"))
            }
            Some(pod) if pod.metadata.uid.as_deref() == Some(uid) => {
                self.owner(namespace, application_name(&pod.metadata)).await
            }
            _ => Err((StatusCode::NOT_FOUND, format!("pod {namespace}/{name} is not bound to node {node}"))),
        }
    }

    async fn owner(&self, namespace: &str, application: String) -> Result<Owner, Failure> {
        Ok(Owner {
            namespace: namespace.to_owned(),
            namespace_uid: self.namespace_uid(namespace).await?,
            application,
        })
    }

    async fn namespace_uid(&self, name: &str) -> Result<String, Failure> {
        let namespaces = self.informers()?.get::<Namespace>();
        namespaces.synced().await;
        let uid = namespaces.get(None, name).and_then(|namespace| namespace.metadata.uid.clone());
        uid.ok_or_else(|| (StatusCode::NOT_FOUND, format!("namespace {name:?} not found")))
    }

    fn informers(&self) -> Result<Informers, Failure> {
        self.informers
            .read()
            .clone()
            .ok_or_else(|| (StatusCode::SERVICE_UNAVAILABLE, "the server is not ready".to_owned()))
    }

    async fn report_usage(&self, namespace: &str) -> Result<serde_json::Value, Failure> {
        let uid = self.namespace_uid(namespace).await?;
        let usage = self.storage.usage().await.map_err(storage::read_failure)?;
        let own = usage.into_iter().filter(|(owner, _)| owner.namespace_uid == uid);
        let applications: Vec<_> =
            own.map(|(owner, bytes)| json!({"name": owner.application, "bytes": bytes})).collect();
        Ok(json!({"quotaBytes": self.quotas.namespace_bytes_max(), "applications": applications}))
    }

    async fn list(&self, owner: &Owner, store: &str, first: &str) -> Result<protocol::Response, Failure> {
        let _turn = self.scans.wait(&owner.namespace).await;
        // The scans before this one may have used up the namespace's rate.
        self.quotas.admit(&owner.namespace, 0)?;
        let (page, visited) = self.storage.list(owner, store, first).await.map_err(storage::read_failure)?;
        self.quotas.charge_work(&owner.namespace, visited * VISITED_KEY_BYTES);
        Ok(page)
    }

    /// Executes a node's request and returns the encoded response.
    async fn operate(&self, owner: Owner, body: Body) -> Result<Bytes, Failure> {
        let bytes = body
            .size_hint()
            .exact()
            .map_or(REQUEST_BYTES_MAX, |bytes| bytes.min(REQUEST_BYTES_MAX as u64) as usize);
        let mut in_flight = self.quotas.admit(&owner.namespace, bytes)?;
        let (store, key, operation) = read_request(body).await?;
        if operation.is_write() {
            self.quotas.charge_write(
                &owner.namespace,
                key.len() + operation.value_bytes(),
                Instant::now(),
            )?;
            let response =
                self.writer.write(owner.clone(), owner.key(&store, &key), operation, in_flight).await?;
            return Ok(response.encode_to_vec().into());
        }
        let response = match operation {
            Operation::List(()) => Ok(self.list(&owner, &store, &key).await?),
            Operation::Exists(()) => self.storage.exists(owner.key(&store, &key)).await,
            _ => self.storage.get(owner.key(&store, &key)).await,
        };
        let response = response.map_err(storage::read_failure)?;
        in_flight.add_response(response.encoded_len())?;
        Ok(guarded(response.encode_to_vec(), in_flight))
    }
}

/// Returns the store, the key and the operation.
async fn read_request(body: Body) -> Result<(String, String, Operation), Failure> {
    let invalid =
        |problem: &dyn std::fmt::Display| (StatusCode::BAD_REQUEST, format!("invalid request: {problem}"));
    let body =
        timeout(BODY_TIMEOUT, to_bytes(body, REQUEST_BYTES_MAX)).await.map_err(|error| invalid(&error))?;
    let protocol::Request { store, key, operation } =
        protocol::Request::decode(body.map_err(|error| invalid(&error))?).map_err(|error| invalid(&error))?;
    let operation = operation.ok_or_else(|| invalid(&"this server does not support the operation"))?;
    if !protocol::is_valid_name(&store)
        || key.len() > KEY_BYTES_MAX
        || operation.value_bytes() > VALUE_BYTES_MAX
    {
        return Err(invalid(&"the store name, key or value exceeds its limit"));
    }
    Ok((store, key, operation))
}

impl Mount for KeyValueApi {
    fn serves(&self, path: &str) -> bool {
        path.starts_with(PATH_PREFIX)
    }

    /// The data operations of applications would flood the audit log.
    fn is_audited(&self, user: &UserInfo, method: &Method) -> bool {
        method != Method::POST || node_of(&user.name, &user.groups).is_none()
    }

    fn handle<'a>(&'a self, access: &'a dyn Access, request: Request<Body>) -> BoxFuture<'a, Response<Body>> {
        async move { self.route(access, request).await.into_response() }.boxed()
    }

    fn unauthorized(&self) -> Response<Body> {
        (StatusCode::UNAUTHORIZED, "invalid credentials").into_response()
    }
}

#[cfg(test)]
mod tests {
    use coracle_store::{Embedded, EmbeddedConfig};
    use coracle_test_support::fake_api::FakeApi;

    use super::*;

    #[tokio::test]
    async fn deletes_only_the_data_of_deleted_namespaces() {
        let api = KeyValueApi::new(Embedded::open(EmbeddedConfig::default()).await.unwrap(), 256 << 20);
        let owners = [("kept", "uid-1"), ("recreated", "old"), ("deleted", "old")].map(|(namespace, uid)| {
            Owner { namespace: namespace.into(), namespace_uid: uid.into(), application: "web".into() }
        });
        let set = Some(Operation::Set("value".into()));
        let request = protocol::Request { store: "default".into(), key: "key".into(), operation: set };
        for owner in &owners {
            api.operate(owner.clone(), request.encode_to_vec().into()).await.unwrap();
        }
        let have_data = async || {
            let reads = owners.iter().map(|owner| api.storage.exists(owner.key("default", "key")));
            let responses = futures::future::try_join_all(reads).await.unwrap();
            responses.into_iter().map(|response| response.is_true).collect::<Vec<_>>()
        };
        // The server numbers UIDs from `uid-1`.
        let server = FakeApi::default();
        server.put("namespaces", json!({"metadata": {"name": "kept"}}));
        server.put("namespaces", json!({"metadata": {"name": "recreated"}}));

        server.set_unavailable("offline", true);
        api.collect_garbage(&server.client("offline")).await.unwrap_err();
        assert_eq!(have_data().await, [true, true, true]);
        api.collect_garbage(&server.client("online")).await.unwrap();
        assert_eq!(have_data().await, [true, false, false]);
        assert_eq!(api.storage.usage().await.unwrap().len(), 1);
    }
}

//! Requests to the API server on behalf of the user who called the applications API.

use std::convert::Infallible;
use std::ops::Deref;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apps_types::{App, GROUP, names};
use coracle_client::{ObjectKey, await_condition};
use coracle_json::{FromJson, ToJson};
use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{Request, Response, request};
use http_body_util::{BodyExt as _, Limited};
use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::ObjectList;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::id::AppId;
use crate::shared::Shared;

/// Maximum size of a response from the API server, in bytes. A larger one fails the request.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// Objects per page of a list, so that even the largest ones fit in a response.
pub(crate) const PAGE_OBJECTS: u32 = 64;
const AGENT: &str = "coracle-apps";

/// The API server as a function. A request is authenticated by its [`UserInfo`] extension.
pub type Handler =
    Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Infallible>> + Send + Sync>;

/// The server that has authenticated a request.
pub trait ApiServer: Send + Sync {
    /// The user who sent the request.
    fn user(&self) -> &UserInfo;

    /// Checks that the user may use `verb` on a resource, given as group and plural; 403 if not. The plural can
    /// include a subresource, as in `apps/run`.
    fn authorize<'a>(
        &'a self,
        verb: &'static str,
        resource: (&'a str, &'a str),
        namespace: &'a str,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), Status>>;

    /// Serves requests with normal authorization, admission and auditing.
    fn handler(&self) -> Handler;

    /// Serves requests with admission and auditing, but without authorization.
    fn authorized_handler(&self) -> Handler;

    /// Checks that the runtime can run a module: 422 with the problem if not. Returns whether it can serve
    /// HTTP. Memory and time are bounded.
    fn validate(&self, module: Bytes) -> BoxFuture<'_, Result<bool, Status>>;

    /// Describes a module and what it can do in the runtime: 422 if it is malformed. Memory and time are bounded.
    fn describe(&self, module: Bytes) -> BoxFuture<'_, Result<Value, Status>>;

    /// Canceled when the server stops.
    fn stopping(&self) -> CancellationToken;
}

/// The user of a request. Dereferences to a [`Client`] for that user.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) server: Arc<dyn ApiServer>,
    pub(crate) shared: Arc<Shared>,
    client: Client,
}

/// A user's connection to the API server, which can outlive the request.
#[derive(Clone)]
pub(crate) struct Client {
    handler: Handler,
    user: UserInfo,
}

impl Caller {
    pub(crate) fn new(server: Arc<dyn ApiServer>, shared: Arc<Shared>) -> Self {
        let client = Client { handler: server.handler(), user: server.user().clone() };
        Self { server, shared, client }
    }

    /// A client whose requests are admitted and audited as the user's, but not authorized. Authorize them first.
    pub(crate) fn authorized(&self) -> Client {
        Client { handler: self.server.authorized_handler(), user: self.client.user.clone() }
    }

    /// Checks a permission in advance; 403 if it is missing.
    pub(crate) async fn may<K: Resource>(
        &self,
        verb: &'static str,
        namespace: &str,
        name: Option<&str>,
    ) -> Result<(), Status> {
        self.server.authorize(verb, (K::GROUP, K::URL_PATH_SEGMENT), namespace, name).await
    }

    /// Checks a permission on an application. `resource` is `apps` or one of its subresources.
    ///
    /// A permission on an application also applies to its previews, and one to change it allows creating and deleting
    /// them.
    pub(crate) async fn may_use(&self, verb: &'static str, resource: &str, id: &AppId) -> Result<(), Status> {
        let resource_name = (GROUP, resource);
        let denial = match self.server.authorize(verb, resource_name, &id.namespace, Some(&id.name)).await {
            Ok(()) => return Ok(()),
            Err(denial) => denial,
        };
        let Some(original) = names::original_of(&id.name) else { return Err(denial) };
        let verb = if resource == "apps" && verb != "get" { "patch" } else { verb };
        self.server.authorize(verb, resource_name, &id.namespace, Some(original)).await
    }

    /// Checks that the user may change the application, which includes access to its data.
    pub(crate) async fn may_change(&self, id: &AppId) -> Result<(), Status> {
        self.may_use("patch", "apps", id).await
    }

    /// Completes when the user's ServiceAccount is deleted, which revokes its tokens. Never for other users.
    pub(crate) async fn revoked(&self) {
        let user = self.server.user();
        let (Some((namespace, name)), false) = (user.service_account(), user.uid.is_empty()) else {
            return std::future::pending().await;
        };

        let is_gone = |account: Option<&ServiceAccount>| {
            account.is_none_or(|account| account.metadata.uid.as_ref() != Some(&user.uid))
        };
        // A failed watch cannot show that the token is still valid.
        let _ = await_condition(self.privileged().client(), ObjectKey::new(namespace, name), is_gone).await;
    }

    /// Reads an App, if the user may; 404 if there is none.
    pub(crate) async fn app(&self, id: &AppId) -> Result<App, Status> {
        self.may_use("get", "apps", id).await?;
        crate::application::get(&self.privileged(), id).await
    }
}

impl Deref for Caller {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Client {
    /// A client with all permissions.
    pub(crate) fn system(handler: Handler) -> Self {
        Self { handler, user: UserInfo::new("system:apps-api", [UserInfo::MASTERS]) }
    }

    /// A client with all permissions. Authorize the user before returning what it reads.
    pub(crate) fn privileged(&self) -> Self {
        Self::system(self.handler.clone())
    }

    /// A client for watches.
    pub(crate) fn client(&self) -> kube::Client {
        coracle_client::in_process(self.handler.clone(), self.user.clone(), AGENT)
    }

    /// Reads the object with the application's name; `None` if there is none.
    pub(crate) async fn get<K: Resource + FromJson>(&self, id: &AppId) -> Result<Option<K>, Status> {
        self.read(&object_path::<K>(id)).await
    }

    /// Reads the object at a path; `None` if there is none.
    pub(crate) async fn read<K: FromJson>(&self, path: &str) -> Result<Option<K>, Status> {
        match self.send(Request::get(path), Body::empty()).await {
            Ok(body) => decode(&body).map(Some),
            Err(status) if status.code == 404 => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Lists the objects that match a label selector, in one namespace or all.
    pub(crate) async fn list<K: Resource + FromJson + Clone>(
        &self,
        namespace: Option<&str>,
        labels: &str,
    ) -> Result<Vec<Arc<K>>, Status> {
        let labels: String = form_urlencoded::byte_serialize(labels.as_bytes()).collect();
        let request = Request::get(format!("{}?labelSelector={labels}", collection_path::<K>(namespace)));
        let list: ObjectList<K> = decode(&self.send(request, Body::empty()).await?)?;
        Ok(list.items.into_iter().map(Arc::new).collect())
    }

    /// Like [`Client::list`], but reads page by page, and keeps only what `select` takes from the objects.
    pub(crate) async fn find<K: Resource + FromJson + Clone, T>(
        &self,
        namespace: Option<&str>,
        labels: &str,
        select: impl Fn(K) -> Option<T>,
    ) -> Result<Vec<T>, Status> {
        let labels: String = form_urlencoded::byte_serialize(labels.as_bytes()).collect();
        let collection = collection_path::<K>(namespace);
        let mut found = Vec::new();
        let mut token = String::new();
        loop {
            let path = format!("{collection}?labelSelector={labels}&limit={PAGE_OBJECTS}&continue={token}");
            let page: ObjectList<K> = decode(&self.send(Request::get(path), Body::empty()).await?)?;
            found.extend(page.items.into_iter().filter_map(&select));
            match page.metadata.continue_.filter(|next| !next.is_empty()) {
                Some(next) => token = form_urlencoded::byte_serialize(next.as_bytes()).collect(),
                None => return Ok(found),
            }
        }
    }

    /// Creates an object in a namespace, and returns the result.
    pub(crate) async fn create<K: Resource + FromJson + ToJson>(
        &self,
        namespace: &str,
        object: &K,
    ) -> Result<K, Status> {
        let request =
            Request::post(collection_path::<K>(Some(namespace))).header(CONTENT_TYPE, "application/json");
        decode(&self.send(request, object.to_json().map_err(Status::internal)?.into()).await?)
    }

    /// Applies a JSON merge patch to the object at a path.
    pub(crate) async fn patch(&self, path: &str, patch: &Value) -> Result<(), Status> {
        let request = Request::patch(path).header(CONTENT_TYPE, "application/merge-patch+json");
        self.send(request, patch.to_string().into()).await.map(drop)
    }

    /// Deletes the object at a path, if it has this UID. Returns whether it existed.
    pub(crate) async fn delete(&self, path: &str, uid: Option<&str>) -> Result<bool, Status> {
        let request = Request::delete(path).header(CONTENT_TYPE, "application/json");
        let options = json!({"preconditions": {"uid": uid}, "propagationPolicy": "Background"});
        match self.send(request, options.to_string().into()).await {
            Err(status) if status.code == 404 => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Sends a request and returns the response's body.
    pub(crate) async fn send(&self, request: request::Builder, body: Body) -> Result<Bytes, Status> {
        collect(self.open(request, body).await?).await
    }

    /// Sends a request and returns the response's body as a stream. An error response becomes a [`Status`].
    pub(crate) async fn open(&self, request: request::Builder, body: Body) -> Result<Body, Status> {
        Ok(self.exchange(request, body).await?.into_body())
    }

    /// Like [`Client::open`], but returns the whole response, which can also be an upgrade.
    pub(crate) async fn exchange(
        &self,
        request: request::Builder,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        let request = request.header(USER_AGENT, AGENT).extension(self.user.clone());
        let Ok(response) = (self.handler)(request.body(body).map_err(Status::internal)?).await;
        if response.status().is_success() || response.status().is_informational() {
            return Ok(response);
        }
        let (parts, body) = response.into_parts();
        let body = collect(body).await?;
        Err(serde_json::from_slice(&body).unwrap_or_else(|_| {
            // The registry uses the error format of the OCI distribution API.
            let value: Value = serde_json::from_slice(&body).unwrap_or_default();
            let text = String::from_utf8_lossy(&body);
            let reason = parts.status.canonical_reason().unwrap_or_default().replace(' ', "");
            Status::failure(
                parts.status.as_u16(),
                &reason,
                value["errors"][0]["message"].as_str().unwrap_or(text.trim()),
            )
        }))
    }
}

/// The path of the object with the application's name.
pub(crate) fn object_path<K: Resource>(id: &AppId) -> String {
    named_path::<K>(id, &id.name)
}

/// The path of an object in the application's namespace.
pub(crate) fn named_path<K: Resource>(id: &AppId, name: &str) -> String {
    format!("{}/{name}", collection_path::<K>(Some(&id.namespace)))
}

/// The path of a resource, in one namespace or all.
pub(crate) fn collection_path<K: Resource>(namespace: Option<&str>) -> String {
    let root = if K::GROUP.is_empty() { "api" } else { "apis" };
    let scope = namespace.map(|namespace| format!("/namespaces/{namespace}")).unwrap_or_default();
    format!("/{root}/{}{scope}/{}", K::API_VERSION, K::URL_PATH_SEGMENT)
}

async fn collect(body: Body) -> Result<Bytes, Status> {
    Ok(Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(Status::internal)?.to_bytes())
}

pub(crate) fn decode<T: FromJson>(body: &[u8]) -> Result<T, Status> {
    T::from_slice(body).map_err(Status::internal)
}

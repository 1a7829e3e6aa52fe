//! The loopback client: the server's own requests to its registry, on the normal code path but without HTTP.
//!
//! Used for bootstrap, for token and log lookups, and to watch roles. It acts as `system:apiserver`, which
//! distinguishes its writes from users'.

mod drift;
mod encoder;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api_semantics::decode;
use coracle_api_semantics::decode::FieldValidation;
use http::Method;
use serde_json::Value;

pub(crate) use drift::DriftWatch;

use crate::loopback::encoder::JsonEncoder;
use crate::registry::{Frames, Payload, Registry};
use crate::request::{Call, MANAGER, ObjectFormat, Query, RequestInfo, Verb, loopback_user};
use crate::resources::failure;
use crate::storage::OnCorrupt;

/// A resource or one object of it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResourcePath<'a> {
    /// API group; empty is core.
    pub(crate) group: &'a str,
    /// Version.
    pub(crate) version: &'a str,
    /// Plural.
    pub(crate) plural: &'a str,
    /// Namespace, for namespaced resources.
    pub(crate) namespace: Option<&'a str>,
    /// Name, for one object.
    pub(crate) name: Option<&'a str>,
    /// The subresource, such as `status`.
    pub(crate) subresource: Option<&'a str>,
}

impl<'a> ResourcePath<'a> {
    /// A collection of the core group.
    pub(crate) const fn core(plural: &'a str) -> Self {
        Self::v1("", plural)
    }

    /// A collection of version `v1` of a group.
    pub(crate) const fn v1(group: &'a str, plural: &'a str) -> Self {
        Self { group, version: "v1", plural, namespace: None, name: None, subresource: None }
    }

    /// Sets the namespace.
    pub(crate) const fn in_namespace(mut self, namespace: &'a str) -> Self {
        self.namespace = Some(namespace);
        self
    }

    /// Sets the object name.
    pub(crate) const fn named(mut self, name: &'a str) -> Self {
        self.name = Some(name);
        self
    }

    /// Sets the subresource.
    pub(crate) const fn subresource(mut self, subresource: &'a str) -> Self {
        self.subresource = Some(subresource);
        self
    }

    /// Whether the resource is served.
    pub(crate) fn is_served(self, registry: &Registry) -> bool {
        registry.resources().find(self.group, self.version, self.plural).is_some()
    }

    fn info(self, verb: Verb, method: Method, query: &str) -> RequestInfo {
        RequestInfo {
            method,
            path: String::new(),
            query: Query::parse(query),
            is_resource: true,
            verb,
            group: self.group.to_owned(),
            version: self.version.to_owned(),
            namespace: self.namespace.map(str::to_owned),
            plural: self.plural.to_owned(),
            subresource: self.subresource.map(str::to_owned),
            name: self.name.map(str::to_owned),
            rest: Vec::new(),
        }
    }
}

/// Reads one object.
///
/// # Errors
/// The registry's error, such as 404.
pub(crate) async fn get(registry: &Registry, path: ResourcePath<'_>) -> Result<Value, Status> {
    request_object(registry, path.info(Verb::Get, Method::GET, ""), Bytes::new()).await
}

/// Creates an object.
///
/// # Errors
/// The registry's error, such as 409 `AlreadyExists`.
pub(crate) async fn create(
    registry: &Registry,
    path: ResourcePath<'_>,
    value: &Value,
) -> Result<Value, Status> {
    create_as(registry, path, value, MANAGER).await
}

/// Creates an object as the field manager `manager`.
///
/// # Errors
/// As [`create`].
pub(crate) async fn create_as(
    registry: &Registry,
    path: ResourcePath<'_>,
    value: &Value,
    manager: &str,
) -> Result<Value, Status> {
    write(registry, path.info(Verb::Create, Method::POST, ""), value, manager).await
}

/// Replaces an object. Its resourceVersion, if set, is a precondition.
///
/// # Errors
/// The registry's error, such as 409 `Conflict`.
pub(crate) async fn update(
    registry: &Registry,
    path: ResourcePath<'_>,
    value: &Value,
) -> Result<Value, Status> {
    update_as(registry, path, value, MANAGER).await
}

/// Replaces an object as the field manager `manager`.
///
/// # Errors
/// As [`update`].
pub(crate) async fn update_as(
    registry: &Registry,
    path: ResourcePath<'_>,
    value: &Value,
    manager: &str,
) -> Result<Value, Status> {
    write(registry, path.info(Verb::Update, Method::PUT, ""), value, manager).await
}

async fn write(
    registry: &Registry,
    info: RequestInfo,
    value: &Value,
    manager: &str,
) -> Result<Value, Status> {
    let call = call(info, Bytes::from(serde_json::to_vec(value).map_err(Status::internal)?));
    send(registry, Call { field_manager: manager.to_owned(), ..call }).await
}

/// Deletes an object.
///
/// # Errors
/// The registry's error, such as 404.
pub(crate) async fn delete(registry: &Registry, path: ResourcePath<'_>) -> Result<(), Status> {
    request_object(registry, path.info(Verb::Delete, Method::DELETE, ""), Bytes::new()).await.map(drop)
}

/// Watches a collection: initial events, then a bookmark, then changes.
///
/// # Errors
/// The registry's error.
pub(crate) async fn watch(registry: &Registry, path: ResourcePath<'_>) -> Result<Frames, Status> {
    let query = "watch=true&allowWatchBookmarks=true&sendInitialEvents=true\
                 &resourceVersionMatch=NotOlderThan&timeoutSeconds=86400";
    open_watch(registry, path, query).await
}

/// Watches a collection or one object, without initial events.
///
/// # Errors
/// The registry's error.
pub(crate) async fn watch_from_now(registry: &Registry, path: ResourcePath<'_>) -> Result<Frames, Status> {
    let query = "watch=true&sendInitialEvents=false&resourceVersionMatch=NotOlderThan&timeoutSeconds=86400";
    open_watch(registry, path, query).await
}

/// Omits corrupt objects, so that the server starts and can be repaired. A corrupt role or binding grants nothing.
async fn open_watch(registry: &Registry, path: ResourcePath<'_>, query: &str) -> Result<Frames, Status> {
    let index = registry.resources();
    let row = index.find(path.group, path.version, path.plural).ok_or_else(failure::resource_not_found)?;
    let call = call(path.info(Verb::Watch, Method::GET, query), Bytes::new());
    Ok(registry.open_watch(row, &call, OnCorrupt::Skip).await?.into_frames(JsonEncoder))
}

async fn request_object(registry: &Registry, info: RequestInfo, body: Bytes) -> Result<Value, Status> {
    send(registry, call(info, body)).await
}

async fn send(registry: &Registry, call: Call) -> Result<Value, Status> {
    let json = match registry.handle(&call).await?.payload {
        Payload::Object(row, json) => row.served_json(json)?,
        Payload::Cached(row, object) => row.served(&object)?.body(),
        Payload::Scale(_, value) | Payload::Virtual(_, value) | Payload::Status(value) => return Ok(value),
        Payload::List(..) | Payload::VirtualList(..) | Payload::Watch(_) => {
            return Err(Status::internal(
                "unexpected response: expected an object, got a list or watch stream",
            ));
        }
    };
    decode::stored(&json).map_err(Status::internal)
}

fn call(info: RequestInfo, body: Bytes) -> Call {
    Call {
        info,
        user: loopback_user(),
        format: ObjectFormat::default(),
        content_type: Some("application/json".to_owned()),
        field_manager: MANAGER.to_owned(),
        field_validation: FieldValidation::Ignore,
        dry_run: false,
        ignores_quota_usage: false,
        create_denial: None,
        user_agent: MANAGER.to_owned(),
        body,
    }
}

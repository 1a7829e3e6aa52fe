//! Routes an authorized request to its handler.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_api_semantics::decode::{self, FieldValidation, Format};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use serde_json::Value;

use super::call::{build_call, read_body};
use super::{HandlerChain, is_long_running, object_metrics, proxy, scrape_targets, streams};
use crate::aggregator::resource_metrics;
use crate::audit::{AuditContext, Level};
use crate::endpoints::discovery::{self, Catalog};
use crate::endpoints::negotiate::{self, Representations};
use crate::endpoints::rendered::Rendered;
use crate::endpoints::respond;
use crate::endpoints::transform::transform_reply;
use crate::endpoints::virtual_resources::VirtualResource;
use crate::registry::catch_up_definitions;
use crate::request::{Call, Encoding, RequestInfo, Verb};
use crate::resources::{ResourceIndex, ResourceRow};
use crate::server::config::Extension;

/// The media type of protobuf bodies.
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

impl HandlerChain {
    pub(super) async fn dispatch(
        &self,
        parts: &Parts,
        info: &RequestInfo,
        user: UserInfo,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        // A group version that this server serves itself takes precedence over an APIService.
        if let Some(extensions) = Some(self.aggregation.current()).filter(|known| !known.all.is_empty())
            && let Some((group, version)) = proxy::group_version(info)
            && let Some(extension) = extensions.find(group, version)
            && !self.registry.resources().serves(group, version)
            && (extension.server.is_some() || info.is_resource)
        {
            if extension.server.is_none() {
                let format = negotiate::resource_format(&parts.headers, info, Representations::Text)?;
                let metrics = resource_metrics::handle(&self.registry, info).await?;
                return Ok(respond::object(StatusCode::OK, &metrics, format));
            }
            return Box::pin(proxy::proxy_to_extension(&self.registry, extension, parts, &user, body)).await;
        }

        if !info.is_resource {
            return match self.config.extensions.iter().find(|e| e.path() == info.path) {
                Some(extension) => {
                    let body = read_body(parts, body, self.body_bytes_max(&user)).await?;
                    call_extension(&**extension, parts, info, user, body).await
                }
                None if info.path == object_metrics::PATH => {
                    Box::pin(self.serve_object_metrics(parts, info, &user)).await
                }
                None if matches!(&*info.path, scrape_targets::NODES_PATH | scrape_targets::PODS_PATH) => {
                    Box::pin(self.serve_scrape_targets(parts, info, &user)).await
                }
                None => self.serve_non_resource(parts, info).await,
            };
        }

        let mut index = self.registry.resources();
        if index.find(&info.group, &info.version, &info.plural).is_none() {
            // Another server may have written the definition just now.
            catch_up_definitions(&self.registry).await;
            let lister = self.registry.lister();
            Box::pin(lister.check_definition_readable(&info.group, &info.version, &info.plural)).await?;
            index = self.registry.resources();
        }
        if !index.serves(&info.group, &info.version) {
            return self.unserved_group_version(&index, info);
        }

        let row = index.find(&info.group, &info.version, &info.plural);
        if let Some(row) = row.filter(|row| is_scope_mismatch(row, info)) {
            return if row.is_custom() { Ok(respond::page_not_found()) } else { Err(Status::no_such_path()) };
        }
        if row.is_none() && is_custom_group(&index, &info.group) {
            return Ok(respond::page_not_found());
        }

        if streams::is_stream_request(info) || proxy::is_proxy_request(info) {
            return Box::pin(self.serve_from_node(parts, info, &user, body)).await;
        }

        if info.method == Method::HEAD && row.is_some_and(|row| !row.is_custom()) {
            return Err(Status::method_unknown());
        }
        if info.verb == Verb::Watch && !matches!(info.method, Method::GET | Method::HEAD) {
            return Err(Status::method_unknown());
        }

        // No memory is reserved for the body of a long-running request, and no handler below needs it.
        let body = if is_long_running(info) { Body::empty() } else { body };
        if let Some(resource) = VirtualResource::find(info) {
            let body = read_body(parts, body, self.body_bytes_max(&user)).await?;
            let call =
                build_call(parts, info, user, body, negotiate::plain_format(&parts.headers, &info.query)?)?;
            // Boxed, since few requests come here, and some lead to nodes or other servers.
            return Box::pin(self.virtual_resources.handle(resource, &call)).await;
        }

        let format = negotiate::resource_format(&parts.headers, info, representations(row, info))?;
        let body = read_body(parts, body, self.body_bytes_max(&user)).await?;
        let mut call = build_call(parts, info, user, body, format)?;
        let audit = AuditContext::from_parts(parts);
        audit_request(audit, &call, row);
        if matches!(info.verb, Verb::Update | Verb::Patch) && info.subresource.is_none() {
            // Either may create a missing object.
            let as_create = RequestInfo { verb: Verb::Create, ..info.clone() };
            call.create_denial = self.authorize(&call.user, &as_create).await.err().map(Box::new);
        }

        let reply = transform_reply(self.registry.handle(&call).await?, format)?;
        audit_response(audit, &reply, row);

        let bytes = if let Rendered::Object { body, .. } = &reply { body.len() } else { 0 };
        let response = respond::reply(reply, format, negotiate::compression(&parts.headers, info));
        self.charge_response(parts, &call.user, bytes, response)
    }

    /// An unknown group gets a plain 404; an unknown version of a built-in group gets a `Status`.
    fn unserved_group_version(
        &self,
        index: &ResourceIndex,
        info: &RequestInfo,
    ) -> Result<Response<Body>, Status> {
        let extensions = self.aggregation.current();
        let catalog = Catalog { index, extensions: &extensions };
        let is_ours = !is_custom_group(index, &info.group);
        if is_ours && (info.group.is_empty() || discovery::serves_group(catalog, &info.group)) {
            Err(Status::no_such_path())
        } else {
            Ok(respond::page_not_found())
        }
    }

    /// Handles requests that are proxied to a node, pod or Service.
    async fn serve_from_node(
        &self,
        parts: &Parts,
        info: &RequestInfo,
        user: &UserInfo,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        let is_stream = streams::is_stream_request(info);
        let needed =
            if is_stream { streams::extra_authorization(info) } else { proxy::extra_authorization(info) };
        if let Some(needed) = needed {
            self.authorize(user, &needed).await?;
        }

        if is_stream {
            streams::open(&self.config, &self.registry, parts, info, user).await
        } else {
            proxy::serve(&self.registry, parts, info, user, body).await
        }
    }
}

/// Custom resources have no protobuf representation, except for their `scale` subresource.
fn representations(row: Option<&Arc<ResourceRow>>, info: &RequestInfo) -> Representations {
    let custom = row.is_some_and(|row| row.is_custom()) && info.subresource.as_deref() != Some("scale");
    if custom { Representations::Text } else { Representations::All }
}

/// Records the request body if the audit level includes it.
fn audit_request(audit: Option<&Arc<AuditContext>>, call: &Call, row: Option<&Arc<ResourceRow>>) {
    if let Some(audit) = audit.filter(|audit| audit.is_enabled(Level::Request) && !call.body.is_empty()) {
        audit.set_request(decode_for_audit(&call.body, call.content_type.as_deref(), row));
    }
}

/// Records the response body if the audit level includes it.
fn audit_response(audit: Option<&Arc<AuditContext>>, reply: &Rendered, row: Option<&Arc<ResourceRow>>) {
    if let Some(audit) = audit.filter(|audit| audit.is_enabled(Level::RequestResponse))
        && let Rendered::Object { body, encoding, .. } = reply
    {
        let media_type = if *encoding == Encoding::Protobuf { PROTOBUF } else { "application/json" };
        audit.set_response(decode_for_audit(&body.clone().into_bytes(), Some(media_type), row));
    }
}

/// Decodes a body for the audit log; null if that fails.
fn decode_for_audit(body: &[u8], content_type: Option<&str>, row: Option<&Arc<ResourceRow>>) -> Value {
    // Patches are JSON or YAML, whatever their media type.
    if content_type != Some(PROTOBUF) {
        return serde_json::from_slice(body).or_else(|_| decode::yaml(body)).unwrap_or_default();
    }
    let schema = row.and_then(|row| row.schema.get().ok());
    let decoded =
        schema.map(|schema| decode::object(body, Format::Protobuf, schema, FieldValidation::Ignore));
    decoded.and_then(Result::ok).map(|decoded| decoded.value).unwrap_or_default()
}

/// Whether a path does not fit the resource's scope: a cluster-scoped resource under a namespace, which would
/// match all its objects; a namespaced custom object without a namespace (built-in kinds reject that by
/// method); or a create-only resource such as a review, by name or across namespaces.
fn is_scope_mismatch(row: &ResourceRow, info: &RequestInfo) -> bool {
    let is_namespaced = row.resource.is_namespaced();
    if !row.resource.has_verb("get") && (info.name.is_some() || (is_namespaced && info.namespace.is_none())) {
        return true;
    }
    match (is_namespaced, &info.namespace) {
        // A Namespace's own path has its name as the namespace.
        (false, Some(_)) => !(info.is_namespace() && info.name == info.namespace),
        (true, None) => row.is_custom() && !matches!(info.verb, Verb::List | Verb::Watch),
        _ => false,
    }
}

/// Whether a group has nothing but custom resources.
pub(super) fn is_custom_group(index: &ResourceIndex, group: &str) -> bool {
    let mut rows = index.rows().filter(|row| row.resource.group == group).peekable();
    rows.peek().is_some() && rows.all(|row| row.is_custom())
}

/// Handles a request to an extension's path.
async fn call_extension(
    extension: &dyn Extension,
    parts: &Parts,
    info: &RequestInfo,
    user: UserInfo,
    body: Bytes,
) -> Result<Response<Body>, Status> {
    let format = negotiate::plain_format(&parts.headers, &info.query)?;
    let body = if body.is_empty() {
        Value::Null
    } else {
        serde_json::from_slice(&body)
            .map_err(|e| Status::bad_request(format!("request body is not valid JSON: {e}")))?
    };
    let (code, response) = extension.handle(parts.method.clone(), user, body).await?;
    Ok(respond::object(code, &response, format))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_not_found_where_they_are_not_served() {
        let index = ResourceIndex::builtin();
        let rows = [
            ("/api/v1/persistentvolumes", false),
            ("/api/v1/namespaces/n/persistentvolumes", true),
            ("/api/v1/namespaces/n/nodes/a/proxy/metrics", true),
            ("/apis/rbac.authorization.k8s.io/v1/namespaces/n/clusterroles/a", true),
            ("/api/v1/namespaces/n", false),
            ("/api/v1/namespaces/n/finalize", false),
            ("/api/v1/watch/namespaces/n", false),
            ("/api/v1/namespaces/n/namespaces", true),
            ("/api/v1/namespaces/n/configmaps", false),
            ("/api/v1/configmaps", false),
            ("/api/v1/namespaces/n/bindings", false),
            ("/api/v1/namespaces/n/bindings/a", true),
            ("/apis/authentication.k8s.io/v1/tokenreviews", false),
            ("/apis/authentication.k8s.io/v1/tokenreviews/a", true),
            ("/apis/authorization.k8s.io/v1/localsubjectaccessreviews", true),
        ];
        for (path, want) in rows {
            let info = RequestInfo::parse(&Method::DELETE, path, None);
            let row = index.find(&info.group, &info.version, &info.plural).unwrap();
            assert_eq!(is_scope_mismatch(row, &info), want, "{path}");
        }
    }
}

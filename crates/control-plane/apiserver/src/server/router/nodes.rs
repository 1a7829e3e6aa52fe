//! Restrictions on nodes beyond RBAC. A node impersonates `system:kube-proxy` for routing, NetworkPolicies
//! and its gateway, so roles cannot tell nodes apart. Therefore:
//!
//! - pods are redacted to what NetworkPolicies need: no environment, commands or annotations;
//! - gateway certificates go only to nodes whose labels allow it;
//! - a device writes only its own load reports;
//! - a node's watches end once its Node is deleted or it loses access to those certificates;
//! - its watch of a Secret or ConfigMap ends once none of its pods uses the object.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_authorization::node_access::node_of;
use coracle_authorization::redaction::redact_pod;
use coracle_objects::autonomy::{GATEWAY_CERTIFICATES, gets_gateway_certificates};
use coracle_objects::device;
use futures::{StreamExt as _, future};
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_LENGTH, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode};
use serde_json::value::{RawValue, to_raw_value};

use super::HandlerChain;
use crate::authentication::{BOUND_NODE_UID, BoundNode};
use crate::endpoints::respond::json_line;
use crate::request::{PROXY, Peer, RequestInfo, Verb};
use crate::storage::Object;

impl HandlerChain {
    /// [`HandlerChain::dispatch`], with the restrictions applied if the client is a node.
    pub(super) async fn dispatch_with_node_restrictions(
        &self,
        parts: &Parts,
        info: &RequestInfo,
        mut user: UserInfo,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        let certificate = parts.extensions.get::<Peer>().and_then(|peer| peer.certificate.as_deref());
        let node = certificate.and_then(|own| node_of(&own.name, &own.groups));
        let reads =
            |plural| node.is_some() && user.name == PROXY && info.group.is_empty() && info.plural == plural;
        let reads_pods = reads("pods");
        let reads_secrets = reads("secrets");
        if reads_secrets {
            let own = self
                .registry
                .lister()
                .get_cached_or_latest("", "nodes", "", node.unwrap_or_default())
                .await?;
            if !own.is_some_and(|own| has_certificates(&own)) {
                let message = format!(
                    "this node may not read gateway certificates; see the label {GATEWAY_CERTIFICATES}"
                );
                return Err(Status::forbidden("", "secrets", "", message));
            }
        }
        if let Some(node) = node
            && user.name == PROXY
            && info.plural == "leases"
        {
            self.check_load_report(node, info.name.as_deref().unwrap_or_default()).await?;
        }
        let bound = BoundNode::of(parts);
        if let Some(bound) = &bound
            && info.plural == "nodes"
        {
            user.extra.insert(BOUND_NODE_UID.to_owned(), vec![bound.uid().to_owned()]);
        }
        let watcher = node.filter(|_| info.verb == Verb::Watch);
        let is_confidential = info.group.is_empty() && matches!(&*info.plural, "secrets" | "configmaps");
        let request = (watcher.is_some() && is_confidential).then(|| Arc::new((user.clone(), info.clone())));
        let plain = reads_pods.then(|| for_plain_json(parts));
        let mut response = self.dispatch(plain.as_ref().unwrap_or(parts), info, user, body).await?;
        if reads_pods && response.status() == StatusCode::OK {
            response = Box::pin(redact(response, info.verb == Verb::Watch)).await?;
        }
        if let Some(request) = request {
            response = response.map(|body| self.while_authorized(body, request));
        }
        Ok(match watcher.filter(|_| bound.is_some() || reads_secrets) {
            Some(name) => {
                response.map(|body| self.until_revoked(body, name.to_owned(), bound, reads_secrets))
            }
            None => response,
        })
    }

    /// Keeps a device from erasing the load that other nodes report, which would scale their workloads to zero.
    async fn check_load_report(&self, node: &str, lease: &str) -> Result<(), Status> {
        if device::is_own_load_report(node, lease) {
            return Ok(());
        }
        let own = self.registry.lister().get_cached_or_latest("", "nodes", "", node).await?;
        if own.is_some_and(|own| own.attributes.label(device::LABEL) == Some("true")) {
            let message = "a device can only write its own load reports";
            return Err(Status::forbidden("coordination.k8s.io", "leases", lease, message));
        }
        Ok(())
    }

    /// Authorizes a watch again before each chunk, because the client chooses how long it lasts.
    fn while_authorized(&self, body: Body, request: Arc<(UserInfo, RequestInfo)>) -> Body {
        let authorizer = self.authorizer.clone();
        Body::from_stream(body.into_data_stream().take_while(move |_| {
            let authorizer = authorizer.clone();
            let request = Arc::clone(&request);
            // Boxed, so that an idle watch does not hold the space for this future.
            Box::pin(async move { authorizer.authorize(&request.0, &request.1).await.is_ok() })
        }))
    }

    /// Ends a stream when the node loses access. Checked before each chunk, so idle streams cost nothing.
    fn until_revoked(
        &self,
        body: Body,
        name: String,
        bound: Option<BoundNode>,
        needs_certificates: bool,
    ) -> Body {
        let relations = self.authorizer.relations().cloned();
        let mut checked_revision = None;
        let mut is_allowed = move || {
            let own = relations.as_ref().and_then(|relations| relations.node(&name));
            own.is_some_and(|own| {
                checked_revision.replace(own.revision) == Some(own.revision)
                    || (bound.as_ref().is_none_or(|binding| binding.matches(&own))
                        && (!needs_certificates || has_certificates(&own)))
            })
        };
        Body::from_stream(body.into_data_stream().take_while(move |_| future::ready(is_allowed())))
    }
}

fn has_certificates(node: &Object) -> bool {
    gets_gateway_certificates(|key| node.attributes.label(key))
}

/// The same request for uncompressed JSON: no Table, no protobuf.
fn for_plain_json(parts: &Parts) -> Parts {
    let mut parts = parts.clone();
    parts.headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    parts.headers.remove(ACCEPT_ENCODING);
    parts
}

/// Redacts a pod list or watch stream. Invalid JSON fails the response.
async fn redact(response: Response<Body>, is_watch: bool) -> Result<Response<Body>, Status> {
    let (mut head, body) = response.into_parts();
    head.headers.remove(CONTENT_LENGTH);
    if !is_watch {
        // No size limit: this is our own response, which is already in memory.
        let whole = axum::body::to_bytes(body, usize::MAX).await.map_err(Status::internal)?;
        return Ok(Response::from_parts(head, redact_list(&whole).map_err(Status::internal)?.into()));
    }
    let mut rest = Vec::new();
    let events = body.into_data_stream().map(move |chunk| {
        rest.extend_from_slice(&chunk?);
        let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let events = redact_events(&rest[..whole]).map_err(axum::Error::new);
        rest.drain(..whole);
        rest.shrink_to_fit();
        events
    });
    Ok(Response::from_parts(head, Body::from_stream(events)))
}

fn redact_list(json: &[u8]) -> serde_json::Result<Vec<u8>> {
    let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(json)?;
    let Some(items) = fields.get_mut("items") else {
        return json_line(&redact_pod(serde_json::from_slice::<&RawValue>(json)?)?);
    };
    let pods: Vec<&RawValue> = serde_json::from_str(items.get())?;
    let pods = pods.into_iter().map(redact_pod).collect::<serde_json::Result<Vec<_>>>()?;
    *items = to_raw_value(&pods)?;
    json_line(&fields)
}

fn redact_events(lines: &[u8]) -> serde_json::Result<Bytes> {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Event {
        /// Serialized first, since informers need the type to decode the object.
        #[serde(rename = "type")]
        kind: String,
        object: Box<RawValue>,
    }
    let mut out = Vec::new();
    for event in serde_json::Deserializer::from_slice(lines).into_iter::<Event>() {
        let mut event = event?;
        if event.kind != "ERROR" {
            event.object = redact_pod(&event.object)?;
        }
        serde_json::to_writer(&mut out, &event)?;
        out.push(b'\n');
    }
    Ok(out.into())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn redacts_pods_in_every_form_of_response() {
        let pod = |container: Value| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": [container]}});
        let full = pod(json!({"name": "c", "args": ["secret"]}));
        let redacted = pod(json!({"name": "c"}));
        let parse = |json: &[u8]| serde_json::from_slice::<Value>(json).unwrap();
        let read = |body: &Value| redact_list(body.to_string().as_bytes()).map(|json| parse(&json));
        let list = |pod: &Value| json!({"kind": "PodList", "metadata": {"continue": "c"}, "items": [pod]});
        assert_eq!(read(&full).unwrap(), redacted);
        assert_eq!(read(&list(&full)).unwrap(), list(&redacted));
        assert!(read(&list(&json!({"spec": 1}))).is_err());

        let watch = |event: &Value| parse(&redact_events(event.to_string().as_bytes()).unwrap());
        let added = |pod: &Value| json!({"type": "ADDED", "object": pod});
        assert_eq!(watch(&added(&full)), added(&redacted));
        let error = json!({"type": "ERROR", "object": {"kind": "Status", "code": 410}});
        assert_eq!(watch(&error), error);
    }
}

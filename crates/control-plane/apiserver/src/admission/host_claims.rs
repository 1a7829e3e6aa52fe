//! HostClaims: records when Ingresses and Gateway API objects name a host, so that the gateway can tell which
//! namespace was first. Whatever a client writes to the annotation is discarded.

use coracle_api::meta;
use coracle_api::status::Status;
use coracle_host_ownership::claim_times::CLAIMED_AT;
use coracle_host_ownership::claims;
use coracle_objects::gateway::{CONTROLLER, GROUP};
use futures::future::BoxFuture;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, get_or_insert};

const NETWORKING: &str = "networking.k8s.io";
/// The resources of the Gateway API that have host names.
const GATEWAY_API: [&str; 5] = ["gateways", "listenersets", "httproutes", "grpcroutes", "tlsroutes"];

/// The plugin.
pub(super) struct HostClaims;

impl Plugin for HostClaims {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        matches!(attributes.operation, Operation::Create | Operation::Update)
            && attributes.subresource.is_empty()
            && (attributes.row.is(NETWORKING, "ingresses")
                || GATEWAY_API.iter().any(|plural| attributes.row.is(GROUP, plural)))
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let is_ingress = attributes.row.is(NETWORKING, "ingresses");
            let is_ours =
                if is_ingress { is_served(object, handles).await? } else { has_class(handles).await? };
            let times = match is_ours {
                true => claims::claimed_at(object, attributes.old, is_ingress, crate::clock::now()),
                false => attributes.old.and_then(|old| meta::annotation(old, CLAIMED_AT)).map(str::to_owned),
            };
            if meta::annotation(object, CLAIMED_AT) != times.as_deref()
                && let Some(metadata) = get_or_insert(object, "metadata", json!({}))
                && let Some(Value::Object(annotations)) = get_or_insert(metadata, "annotations", json!({}))
            {
                match times {
                    Some(times) => annotations.insert(CLAIMED_AT.to_owned(), times.into()),
                    None => annotations.remove(CLAIMED_AT),
                };
            }
            Ok(())
        })
    }
}

/// Whether Coracle's gateway serves an Ingress.
async fn is_served(object: &Value, handles: &Handles) -> Result<bool, Status> {
    let classes = handles.lister.list(NETWORKING, "ingressclasses").await?;
    Ok(claims::is_served(object, classes.iter().filter_map(|class| class.value())))
}

/// Whether Coracle's gateway has a GatewayClass.
async fn has_class(handles: &Handles) -> Result<bool, Status> {
    let classes = handles.lister.list(GROUP, "gatewayclasses").await?;
    let mut classes = classes.iter().filter_map(|class| class.value());
    Ok(classes.any(|class| class["spec"]["controllerName"] == CONTROLLER))
}

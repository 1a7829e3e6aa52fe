//! `resource.k8s.io`: authorizes admin access to devices (KEP-5018) and updates of a claim's allocation.

use std::collections::{BTreeSet, HashSet};

use coracle_api::field::{FieldError, FieldErrors};
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_authorization::rbac::Target;
use serde_json::{Value, json};

use crate::registry::Registry;
use crate::registry::strategy::{FieldAuthorization, ObjectPart, Strategy, WriteRequest};

const GROUP: &str = "resource.k8s.io";
/// The label that allows admin access in a namespace.
const ADMIN_LABEL: &str = "resource.kubernetes.io/admin-access";
/// The user `extra` key with the node that a ServiceAccount token is bound to.
const NODE_NAME_KEY: &str = "authentication.kubernetes.io/node-name";

pub(crate) struct ResourceClaimStrategy;

impl Strategy for ResourceClaimStrategy {
    fn authorize_fields<'a>(
        &self,
        registry: &'a Registry,
        write: &'a WriteRequest<'a>,
        _is_valid: bool,
    ) -> Option<FieldAuthorization<'a>> {
        match write.old {
            None => Some(Box::pin(check_admin_requests(registry, write, "/spec/devices/requests"))),
            Some(old) if write.part == ObjectPart::Status => Some(Box::pin(async move {
                let mut errors = check_admin_results(registry, write, old).await?;
                errors.extend(authorize_status(registry, write).await);
                Ok(errors)
            })),
            Some(_) => None,
        }
    }
}

pub(crate) struct ResourceClaimTemplateStrategy;

impl Strategy for ResourceClaimTemplateStrategy {
    fn authorize_fields<'a>(
        &self,
        registry: &'a Registry,
        write: &'a WriteRequest<'a>,
        _is_valid: bool,
    ) -> Option<FieldAuthorization<'a>> {
        if write.old.is_some() {
            return None;
        }
        Some(Box::pin(check_admin_requests(registry, write, "/spec/spec/devices/requests")))
    }
}

fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

fn is_admin(object: &Value) -> bool {
    object.get("adminAccess").and_then(Value::as_bool).unwrap_or_default()
}

/// Checks admin access in the requests at `pointer`. They are immutable, so only a create needs this.
async fn check_admin_requests(
    registry: &Registry,
    write: &WriteRequest<'_>,
    pointer: &str,
) -> Result<FieldErrors, Status> {
    let requests = items(write.new, pointer);
    let admin_index = requests.iter().position(|request| request.get("exactly").is_some_and(is_admin));
    match admin_index {
        // Templates report the same field path.
        Some(i) => {
            require_admin_namespace(registry, write, format!("spec.devices.requests[{i}].adminAccess")).await
        }
        None => Ok(FieldErrors::new()),
    }
}

async fn check_admin_results(
    registry: &Registry,
    write: &WriteRequest<'_>,
    old: &Value,
) -> Result<FieldErrors, Status> {
    let results = |claim| items(claim, "/status/allocation/devices/results").iter().position(is_admin);
    match results(write.new).filter(|_| results(old).is_none()) {
        Some(i) => {
            require_admin_namespace(
                registry,
                write,
                format!("status.allocation.devices.results[{i}].adminAccess"),
            )
            .await
        }
        None => Ok(FieldErrors::new()),
    }
}

/// Requires the admin access label on the namespace; otherwise returns an error for the field `target`.
async fn require_admin_namespace(
    registry: &Registry,
    write: &WriteRequest<'_>,
    target: String,
) -> Result<FieldErrors, Status> {
    let namespace = registry.lister().get_cached_or_latest("", "namespaces", "", write.namespace).await?;
    let namespace = namespace.and_then(|namespace| namespace.value());
    let label = namespace.as_ref().and_then(|namespace| meta::labels(namespace)?.get(ADMIN_LABEL)?.as_str());
    if label == Some("true") {
        return Ok(FieldErrors::new());
    }
    let detail = format!(
        "admin access to devices requires the `{ADMIN_LABEL}: true` label on the containing namespace"
    );
    Ok(vec![FieldError::forbidden(target, detail)])
}

/// Changing `allocation` or `reservedFor` needs `resourceclaims/binding`. Changing a driver's device status
/// needs `resourceclaims/driver`, for any node or for the user's own.
async fn authorize_status(registry: &Registry, write: &WriteRequest<'_>) -> FieldErrors {
    let verb = write.verb.as_str();
    let mut errors = FieldErrors::new();
    let binds = write.changes("/status/allocation") || write.changes("/status/reservedFor");
    if binds && !write.is_authorized(registry, verb, claim_subresource("binding", None)).await {
        let detail = format!(
            "changing status.allocation or status.reservedFor requires {verb} permission on resourceclaims/binding"
        );
        errors.push(FieldError::forbidden("status.allocation", detail));
    }
    let before = write.old.map(|old| items(old, "/status/devices")).unwrap_or_default();
    let before: HashSet<&Value> = before.iter().collect();
    let after: HashSet<&Value> = items(write.new, "/status/devices").iter().collect();
    let changed = before.symmetric_difference(&after);
    let drivers: BTreeSet<&str> = changed.map(|device| meta::text(device, "driver")).collect();
    let is_associated = is_on_own_node(write);
    for driver in drivers {
        let arbitrary = format!("arbitrary-node:{verb}");
        let associated = format!("associated-node:{verb}");
        let target = claim_subresource("driver", Some(driver));
        let is_allowed = write.is_authorized(registry, &arbitrary, target).await
            || (is_associated && write.is_authorized(registry, &associated, target).await);
        if !is_allowed {
            let detail = format!(
                "changing status.devices requires {verb} permission on resourceclaims/driver for {driver:?}"
            );
            errors.push(FieldError::forbidden("status.devices", detail));
        }
    }
    errors
}

/// A synthetic claim subresource that exists only for authorization.
fn claim_subresource<'a>(subresource: &'a str, name: Option<&'a str>) -> Target<'a> {
    Target::Resource {
        group: GROUP,
        plural: "resourceclaims",
        subresource: Some(subresource),
        namespace: None,
        name,
    }
}

/// Whether the claim is allocated on the node that the user's token is bound to.
fn is_on_own_node(write: &WriteRequest<'_>) -> bool {
    let Some([own]) = write.user.extra.get(NODE_NAME_KEY).map(Vec::as_slice) else { return false };
    let terms = items(write.new, "/status/allocation/nodeSelector/nodeSelectorTerms");
    terms
        .iter()
        .flat_map(|term| items(term, "/matchFields"))
        .any(|field| meta::text(field, "key") == "metadata.name" && items(field, "/values") == [json!(own)])
}

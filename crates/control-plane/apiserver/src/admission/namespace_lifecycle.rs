//! NamespaceLifecycle: rejects creates in a missing or terminating namespace, and protects the system
//! namespaces from deletion. It also ties node-local key-value stores to the namespace's UID.

use coracle_api::status::Status;
use coracle_keyvalue_scope::{self as keyvalue, NAMESPACE_UID};
use futures::future::BoxFuture;
use serde_json::Value;

use crate::admission::{Attributes, Handles, Operation, Plugin};

/// Namespaces that may not be deleted.
const IMMORTAL: &[&str] = &["default", "kube-system", "kube-public"];

/// The plugin.
pub(super) struct NamespaceLifecycle;

impl Plugin for NamespaceLifecycle {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(Operation::Delete, "", "namespaces")
            || attributes.is(Operation::Update, "", "pods")
            // Access reviews are not stored, so they may refer to a missing namespace.
            || (attributes.operation == Operation::Create
                && !attributes.namespace.is_empty()
                && attributes.row.resource.is_stored())
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if attributes.operation == Operation::Delete {
                if IMMORTAL.contains(&attributes.name) {
                    return Err(attributes.forbidden("this namespace may not be deleted"));
                }
                return Ok(());
            }
            let is_update = attributes.operation == Operation::Update;
            let has_node_stores = attributes.is(attributes.operation, "", "pods")
                && coracle_api::meta::annotation(object, keyvalue::STORE) == Some("node");
            if is_update && !has_node_stores {
                return Ok(());
            }
            let name = attributes.namespace;
            let Some(namespace) = handles.lister.get_cached_or_latest("", "namespaces", "", name).await?
            else {
                return if is_update { Ok(()) } else { Err(Status::not_found("", "namespaces", name)) };
            };
            if has_node_stores {
                object["metadata"]["annotations"][NAMESPACE_UID] = namespace.uid().into();
            }
            let terminating = match namespace.attributes.field("status.phase") {
                Some(phase) => phase == "Terminating",
                None => namespace.value().is_some_and(|value| coracle_api::meta::is_deleting(&value)),
            };
            if terminating && !is_update {
                let message = format!(
                    "unable to create new content in namespace {name} because it is being terminated"
                );
                let cause = format!("namespace {name} is being terminated");
                return Err(attributes.forbidden(message).with_cause(
                    "NamespaceTerminating",
                    cause,
                    "metadata.namespace",
                ));
            }
            Ok(())
        })
    }
}

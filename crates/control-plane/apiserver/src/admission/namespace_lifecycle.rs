//! NamespaceLifecycle: rejects creates in a missing or terminating namespace, and protects the system
//! namespaces from deletion. It also ties node-local key-value stores to the namespace's UID, and to the generation of the
//! application's data.

use coracle_api::status::Status;
use coracle_keyvalue_scope::{self as keyvalue, NAMESPACE_UID};
use coracle_objects::data_generation::{self, NODE_STORES};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize as _;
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
                let scope = store_scope(object, attributes.old, &namespace.uid(), handles).await?;
                object["metadata"]["annotations"][NAMESPACE_UID] = scope.into();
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

/// The value of [`NAMESPACE_UID`] for a pod with node-local stores.
async fn store_scope(
    pod: &Value,
    old: Option<&Value>,
    namespace_uid: &str,
    handles: &Handles,
) -> Result<String, Status> {
    let application = application_of(pod)?;
    // An update must not move a pod to the stores of a later application.
    if let Some(old) = old
        && coracle_api::meta::annotation(old, keyvalue::STORE) == Some("node")
        && let Some(scope) = coracle_api::meta::annotation(old, NAMESPACE_UID)
        && application_of(old)? == application
    {
        return Ok(scope.to_owned());
    }
    // No App can have such a name.
    if !coracle_api::names::dns1123_label(&application).is_empty() {
        return Ok(namespace_uid.to_owned());
    }

    let name = data_generation::record_name(namespace_uid, &application);
    let record = match handles.lister.get_latest("", "configmaps", data_generation::NAMESPACE, &name).await {
        Ok(stored) => serde_json::from_slice::<ConfigMap>(stored.json()).map_err(Status::internal)?,
        Err(status) if status.code == 404 => ConfigMap::default(),
        Err(status) => return Err(status),
    };
    Ok(match data_generation::read(&record, NODE_STORES).map_err(Status::internal)? {
        Some(generation) => format!("{namespace_uid}.{generation}"),
        None => namespace_uid.to_owned(),
    })
}

fn application_of(pod: &Value) -> Result<String, Status> {
    let metadata = ObjectMeta::deserialize(&pod["metadata"]).map_err(Status::internal)?;
    Ok(keyvalue::application_name(&metadata))
}

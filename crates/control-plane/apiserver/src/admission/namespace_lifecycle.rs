//! NamespaceLifecycle: rejects creates in a missing or terminating namespace, and protects the system
//! namespaces from deletion. It also ties cached private images and node-local key-value stores to the namespace's UID,
//! and the stores to the generation of the application's data.

use coracle_api::status::Status;
use coracle_objects::data_generation::{self, NODE_STORES};
use coracle_objects::keyvalue::{self, NAMESPACE_UID};
use coracle_objects::well_known::IMAGE_NAMESPACE_UID;
use coracle_util::image::{Digest, Reference};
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
            let is_pod = attributes.is(attributes.operation, "", "pods");
            let needs_uid = is_pod && needs_uid_for_images(object, attributes.old, attributes.namespace);
            let has_node_stores =
                is_pod && coracle_api::meta::annotation(object, keyvalue::STORE) == Some("node");
            if is_update && !has_node_stores && !needs_uid {
                return Ok(());
            }
            let name = attributes.namespace;
            let Some(namespace) = handles.lister.get_cached_or_latest("", "namespaces", "", name).await?
            else {
                return if is_update { Ok(()) } else { Err(Status::not_found("", "namespaces", name)) };
            };
            if needs_uid {
                object["metadata"]["annotations"][IMAGE_NAMESPACE_UID] = namespace.uid().into();
            }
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

/// Whether to set [`IMAGE_NAMESPACE_UID`]. A pod from an earlier version gets it only with new images, because its node
/// has no record of the current ones, and may be offline when it next needs them.
fn needs_uid_for_images(pod: &Value, old: Option<&Value>, namespace: &str) -> bool {
    let may_be_private = |image: &str| {
        image.parse::<Digest>().is_ok()
            || image.parse::<Reference>().is_ok_and(|name| name.owner() == Some(namespace))
    };
    let images = images_of(pod);
    if !images.iter().copied().any(may_be_private) {
        return false;
    }
    old.is_none_or(|old| {
        coracle_api::meta::annotation(old, IMAGE_NAMESPACE_UID).is_some() || images_of(old) != images
    })
}

/// The images of a pod's containers and volumes.
fn images_of(pod: &Value) -> Vec<&str> {
    let items = |field: &str| pod["spec"][field].as_array().into_iter().flatten();
    let containers = items("initContainers").chain(items("containers")).map(|container| &container["image"]);
    let volumes = items("volumes").map(|volume| &volume["image"]["reference"]);
    containers.chain(volumes).filter_map(Value::as_str).collect()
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PRIVATE: &str = "coracle.local/team/app:v1";

    fn pod(image: &str) -> Value {
        json!({"spec": {"containers": [{"image": image}]}})
    }

    #[test]
    fn pods_that_may_name_a_private_image_get_the_namespace_uid() {
        let id = Digest::of(b"").to_string();
        let volume = json!({"spec": {"volumes": [{"emptyDir": {}}, {"image": {"reference": PRIVATE}}]}});
        for (new, expected) in [
            (pod(PRIVATE), true),
            (pod(&id), true),
            (volume, true),
            (pod("coracle.local/app"), false),
            (pod("registry.example/team/app"), false),
        ] {
            assert_eq!(needs_uid_for_images(&new, None, "team"), expected, "{new}");
        }
    }

    #[test]
    fn update_keeps_the_namespace_uid_and_adds_it_only_for_new_images() {
        let mut annotated = pod(PRIVATE);
        annotated["metadata"]["annotations"][IMAGE_NAMESPACE_UID] = "uid".into();
        for (old, expected) in [(annotated, true), (pod("public"), true), (pod(PRIVATE), false)] {
            assert_eq!(needs_uid_for_images(&pod(PRIVATE), Some(&old), "team"), expected, "{old}");
        }
    }
}

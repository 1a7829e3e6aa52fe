//! OwnerReferencesPermissionEnforcement: owner references give no control over deletion that the user lacks.
//!
//! Changing an object's owners can get it garbage collected, so it needs `delete` on the object. Setting
//! `blockOwnerDeletion` delays the owner's deletion, so it needs `update` on the owner's `finalizers`.

use std::collections::HashSet;

use coracle_api::meta::{self, text};
use coracle_api::resource::split_api_version;
use coracle_api::status::Status;
use coracle_authorization::rbac::Target;
use futures::future::BoxFuture;
use serde_json::Value;

use crate::admission::{Attributes, Handles, Operation, Plugin, items};

/// The plugin's name in kube-apiserver's flags.
pub(super) const NAME: &str = "OwnerReferencesPermissionEnforcement";
/// kube-apiserver appends the authorizer's reason and error, both of which RBAC leaves empty.
const NO_REASON: &str = ", <nil>";

/// The plugin.
pub(super) struct OwnerReferencesPermissionEnforcement;

impl Plugin for OwnerReferencesPermissionEnforcement {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        // Kubelets may send back outdated owners with a status.
        let is_pod_status = attributes.row.is("", "pods") && attributes.subresource == "status";
        matches!(attributes.operation, Operation::Create | Operation::Update) && !is_pod_status
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let new = owners(object);
            let old = attributes.old.map(owners).unwrap_or_default();
            if new == old {
                return Ok(());
            }
            if attributes.operation == Operation::Update {
                require_delete(attributes, handles).await?;
            }
            let blocked: HashSet<&str> = blocking(old).map(|owner| text(owner, "uid")).collect();
            let added: Vec<&Value> =
                blocking(new).filter(|owner| !blocked.contains(text(owner, "uid"))).collect();
            // Such a user may also refer to kinds that are not served yet.
            if added.is_empty() || may_finalize(attributes, handles, ("*", "*"), None, "*").await {
                return Ok(());
            }
            for owner in added {
                require_finalize(attributes, handles, owner).await?;
            }
            Ok(())
        })
    }
}

fn owners(object: &Value) -> &[Value] {
    items(&object["metadata"], "ownerReferences")
}

fn blocking(owners: &[Value]) -> impl Iterator<Item = &Value> {
    owners.iter().filter(|owner| owner["blockOwnerDeletion"] == true)
}

async fn require_delete(attributes: &Attributes<'_>, handles: &Handles) -> Result<(), Status> {
    let target = Target::Resource {
        group: &attributes.row.resource.group,
        plural: &attributes.row.resource.plural,
        subresource: Some(attributes.subresource).filter(|name| !name.is_empty()),
        namespace: Some(attributes.namespace).filter(|name| !name.is_empty()),
        name: Some(attributes.name),
    };
    handles.authorizer.require(attributes.user, "delete", target).await.map_err(|_| {
        attributes.forbidden(format!("cannot set an ownerRef on a resource you can't delete: {NO_REASON}"))
    })
}

async fn require_finalize(
    attributes: &Attributes<'_>,
    handles: &Handles,
    owner: &Value,
) -> Result<(), Status> {
    let api_version = meta::api_version(owner);
    let kind = meta::kind(owner);
    let index = handles.lister.resources();
    let row = split_api_version(api_version).and_then(|(group, version)| index.by_kind(group, version, kind));
    let Some(resource) = row.map(|row| &row.resource) else {
        return Err(attributes.forbidden(format!(
            "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion \
             {api_version} Kind {kind}: no matches for kind {kind:?} in version {api_version:?}"
        )));
    };
    let namespace = Some(attributes.namespace).filter(|name| resource.is_namespaced() && !name.is_empty());
    let name = text(owner, "name");
    if may_finalize(attributes, handles, (&resource.group, &resource.plural), namespace, name).await {
        return Ok(());
    }
    Err(attributes.forbidden(format!(
        "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on: \
         {NO_REASON}"
    )))
}

async fn may_finalize(
    attributes: &Attributes<'_>,
    handles: &Handles,
    (group, plural): (&str, &str),
    namespace: Option<&str>,
    name: &str,
) -> bool {
    let target =
        Target::Resource { group, plural, subresource: Some("finalizers"), namespace, name: Some(name) };
    handles.authorizer.require(attributes.user, "update", target).await.is_ok()
}

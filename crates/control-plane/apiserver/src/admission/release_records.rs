//! ReleaseRecords: writing the record of an application's release requires permission on its Deployment.
//!
//! Records are ConfigMaps, and the applications API deploys their content with the permissions of its next caller.
//! Deleting one makes an earlier release current.

use coracle_api::meta::text;
use coracle_api::status::Status;
use coracle_authorization::rbac::Target;
use futures::future::BoxFuture;
use serde_json::Value;

use crate::admission::{Attributes, Handles, Operation, Plugin};

/// The labels by which the applications API selects an application's records.
const RELEASE_LABEL: &str = "apps.coracle.dev/release";
const NAME_LABEL: &str = "app.kubernetes.io/name";

/// The plugin.
pub(super) struct ReleaseRecords;

impl Plugin for ReleaseRecords {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.row.is("", "configmaps")
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            check(attributes, object, handles).await?;
            match attributes.old {
                Some(old) => check(attributes, old, handles).await,
                None => Ok(()),
            }
        })
    }
}

async fn check(attributes: &Attributes<'_>, object: &Value, handles: &Handles) -> Result<(), Status> {
    let labels = &object["metadata"]["labels"];
    if labels[RELEASE_LABEL].is_null() {
        return Ok(());
    }
    let name = text(labels, NAME_LABEL);
    // The namespace controller can delete Deployments, but not patch them.
    let verbs: &[&str] =
        if attributes.operation == Operation::Delete { &["patch", "delete"] } else { &["patch"] };
    for &verb in verbs {
        let target = Target::Resource {
            group: "apps",
            plural: "deployments",
            subresource: None,
            namespace: Some(attributes.namespace),
            name: Some(name),
        };
        if handles.authorizer.require(attributes.user, verb, target).await.is_ok() {
            return Ok(());
        }
    }
    Err(attributes
        .forbidden(format!("writing a release record requires permission to patch Deployment {name:?}")))
}

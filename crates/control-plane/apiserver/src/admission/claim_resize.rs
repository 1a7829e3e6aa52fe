//! PersistentVolumeClaimResize: a claim may grow only if its StorageClass allows volume expansion.

use coracle_api::meta::{self, text};
use coracle_api::quantity::Quantity;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::Value;

use crate::admission::{Attributes, Handles, Operation, Plugin, default_storage_class};

/// The plugin.
pub(super) struct PersistentVolumeClaimResize;

impl Plugin for PersistentVolumeClaimResize {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(Operation::Update, "", "persistentvolumeclaims")
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        claim: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(old) = attributes.old.filter(|old| size(claim) > size(old)) else { return Ok(()) };
            let class = class(claim);
            let found = if class.is_empty() || class != self::class(old) {
                None
            } else {
                handles.lister.get_cached_or_latest("storage.k8s.io", "storageclasses", "", class).await?
            };
            let class = found.and_then(|class| class.value()).unwrap_or_default();
            if class.get("allowVolumeExpansion") == Some(&Value::Bool(true)) {
                return Ok(());
            }
            Err(attributes.forbidden(
            "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize",
        ))
        })
    }
}

fn size(claim: &Value) -> Option<Quantity> {
    Quantity::from_value(claim.pointer("/spec/resources/requests/storage")?).ok()
}

fn class(claim: &Value) -> &str {
    let named = claim.get("spec").map(|spec| text(spec, "storageClassName"));
    meta::annotation(claim, default_storage_class::CLASS_ANNOTATION).or(named).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn beta_storage_class_annotation_takes_precedence() {
        let mut claim = json!({"spec": {"storageClassName": "new"}});
        assert_eq!(class(&claim), "new");
        claim["metadata"] = json!({"annotations": { default_storage_class::CLASS_ANNOTATION: "old" }});
        assert_eq!(class(&claim), "old");
    }
}

//! DefaultStorageClass: a claim with no class set gets the default class. An explicitly empty class is left
//! unchanged.

use coracle_api::meta;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, default_class, get_or_insert};

/// The annotation that marks the default class.
const DEFAULT_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";
/// The legacy annotation that preceded `spec.storageClassName`.
pub(super) const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// The plugin.
pub(super) struct DefaultStorageClass;

impl Plugin for DefaultStorageClass {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(Operation::Create, "", "persistentvolumeclaims")
    }

    fn admit<'a>(
        &'a self,
        _attributes: &'a Attributes<'_>,
        claim: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let named = claim.pointer("/spec/storageClassName").is_some_and(|name| !name.is_null());
            if named || meta::annotation(claim, CLASS_ANNOTATION).is_some() {
                return Ok(());
            }
            if let Some(name) =
                default_class(handles, "storage.k8s.io", "storageclasses", DEFAULT_ANNOTATION).await?
                && let Some(spec) = get_or_insert(claim, "spec", json!({}))
            {
                spec["storageClassName"] = json!(name);
            }
            Ok(())
        })
    }
}

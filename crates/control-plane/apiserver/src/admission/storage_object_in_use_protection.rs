//! StorageObjectInUseProtection: new volumes, claims and attribute classes get the finalizer that keeps them while they are in use.
//! The volume protection controller removes it.

use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, get_or_insert};

/// The plugin.
pub(super) struct StorageObjectInUseProtection;

impl Plugin for StorageObjectInUseProtection {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        finalizer(attributes).is_some()
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        _: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let finalizers = get_or_insert(object, "metadata", json!({}))
                .and_then(|metadata| get_or_insert(metadata, "finalizers", json!([])));
            if let (Some(Value::Array(finalizers)), Some(name)) = (finalizers, finalizer(attributes))
                && !finalizers.iter().any(|one| one == name)
            {
                finalizers.push(name.into());
            }
            Ok(())
        })
    }
}

fn finalizer(attributes: &Attributes<'_>) -> Option<&'static str> {
    [
        ("", "persistentvolumes", "kubernetes.io/pv-protection"),
        ("", "persistentvolumeclaims", "kubernetes.io/pvc-protection"),
        ("storage.k8s.io", "volumeattributesclasses", "kubernetes.io/vac-protection"),
    ]
    .into_iter()
    .find_map(|(group, plural, name)| attributes.is(Operation::Create, group, plural).then_some(name))
}

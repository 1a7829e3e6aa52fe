//! Builders of claims and volumes that keep the rows of table tests short.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::{Value, json};

use crate::controllers::testing::meta;

/// A claim of 1 GiB in namespace `ns`, with additional spec fields.
pub(crate) fn claim(name: &str, more: Value) -> PersistentVolumeClaim {
    let mut spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    extend(&mut spec, more);
    let mut claim: PersistentVolumeClaim = serde_json::from_value(json!({ "spec": spec })).unwrap();
    claim.metadata = meta(name);
    claim
}

/// An available volume, with additional spec fields.
pub(crate) fn volume(name: &str, size: &str, more: Value) -> PersistentVolume {
    let mut spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": size},
        "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": "/x"}});
    extend(&mut spec, more);
    let volume = json!({ "spec": spec, "status": {"phase": "Available"} });
    let mut volume: PersistentVolume = serde_json::from_value(volume).unwrap();
    volume.metadata = meta(name);
    volume.metadata.namespace = None;
    volume
}

fn extend(spec: &mut Value, more: Value) {
    let Value::Object(more) = more else { panic!("{more}") };
    spec.as_object_mut().unwrap().extend(more);
}

//! `coordination.k8s.io/v1 Lease`.

use coracle_api::{FieldErrors, FieldPath};
use serde_json::Value;

use super::{Kind, check};
use crate::view::{at, object_mut};

/// The fields of coordinated leader election. The feature is disabled, so they are dropped.
const COORDINATED: [&str; 2] = ["strategy", "preferredHolder"];

/// `coordination.k8s.io/v1 Lease`.
pub(super) struct Lease;

impl Kind for Lease {
    fn prepare_create(&self, object: &mut Value) {
        if let Some(spec) = object_mut(object, "spec") {
            COORDINATED.iter().for_each(|name| drop(spec.remove(*name)));
        }
    }

    fn prepare_update(&self, new: &mut Value, _old: &Value) {
        self.prepare_create(new);
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        check::positive(spec, "leaseDurationSeconds", &path, errors);
        check::not_negative(spec, "leaseTransitions", &path, errors);
    }
}

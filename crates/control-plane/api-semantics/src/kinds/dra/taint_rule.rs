//! `resource.k8s.io/v1 DeviceTaintRule`.

use coracle_api::{FieldErrors, FieldPath, names};
use serde_json::Value;

use super::super::{Kind, check, counts, naming};
use super::{limit_items, slice, taint};
use crate::view::{at, list};

/// Maximum number of conditions in the status.
const CONDITIONS_MAX: usize = 8;

/// `DeviceTaintRule`.
pub(in crate::kinds) struct DeviceTaintRule;

impl Kind for DeviceTaintRule {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let path = FieldPath::new("spec.deviceSelector");
        let selected = |name: &str| at(object, "spec.deviceSelector").get(name).and_then(Value::as_str);
        if let Some(driver) = selected("driver") {
            naming::validate_csi_driver(driver, &path.child("driver"), errors);
        }
        if let Some(pool) = selected("pool") {
            slice::validate_pool_name(pool, &path.child("pool"), errors);
        }
        if let Some(device) = selected("device") {
            check::report_invalid(device, names::dns1123_label(device), &path.child("device"), errors);
        }
        taint::validate(at(object, "spec.taint"), &FieldPath::new("spec.taint"), errors);
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        let path = FieldPath::new("status.conditions");
        let conditions = limit_items(list(new, "status.conditions"), CONDITIONS_MAX, &path, errors);
        counts::validate_conditions(conditions, &path, errors);
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn validates_selector_and_taint() {
        let reported = |spec: Value| {
            let mut errors = FieldErrors::new();
            DeviceTaintRule.validate(&json!({ "spec": spec }), &mut errors);
            errors.into_iter().map(|error| error.path).collect::<Vec<_>>()
        };
        assert!(reported(json!({"taint": {"key": "a", "effect": "NoExecute"}})).is_empty());
        let spec =
            json!({"deviceSelector": {"driver": "-", "pool": "A", "device": "a.b"}, "taint": {"key": "a"}});
        let fields =
            ["deviceSelector.driver", "deviceSelector.pool", "deviceSelector.device", "taint.effect"];
        assert_eq!(reported(spec), fields.map(|field| format!("spec.{field}")));
    }
}

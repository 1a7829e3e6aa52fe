//! The parts of a pod that are written on their own: its ephemeral containers, and the resources of
//! its containers. Whatever else such a write says is passed over.

use std::collections::HashMap;

use coracle_api::{FieldError, FieldErrors, meta};
use serde_json::Value;

use super::{MIRROR, resize};
use crate::view::{at, list, restore_field, text};

/// The part with the ephemeral containers.
pub(super) const EPHEMERAL: &str = "ephemeralcontainers";
/// The part with the resources.
pub(super) const RESIZE: &str = "resize";

/// Takes from `new` what the part is about, and all else from `old`.
pub(super) fn prepare(subresource: &str, new: &mut Value, old: &Value) {
    let requested = std::mem::replace(new, old.clone());
    match subresource {
        EPHEMERAL => {
            if let Some(spec) = new.get_mut("spec") {
                restore_field(spec, at(&requested, "spec"), "ephemeralContainers");
            }
        }
        RESIZE => resize::prepare(new, &requested),
        _ => {}
    }
}

/// Finds new ephemeral containers that take the place of old ones, and old ones that are gone.
pub(super) fn validate_ephemeral(new: &Value, old: &Value, errors: &mut FieldErrors) {
    if meta::annotation(old, MIRROR).is_some() {
        *errors = vec![FieldError::forbidden("[]", "static pods do not support ephemeral containers")];
        return;
    }
    let path = "spec.ephemeralContainers";
    let kept: HashMap<&str, &Value> =
        list(new, path).iter().map(|container| (text(container, "name"), container)).collect();
    for container in list(old, path) {
        let name = text(container, "name");
        let detail = match kept.get(name) {
            None => "removed\n",
            Some(new) if *new != container => "changed\n",
            Some(_) => continue,
        };
        let detail = format!("existing ephemeral containers {name:?} may not be {detail}");
        errors.push(FieldError::forbidden(path, detail));
    }
}

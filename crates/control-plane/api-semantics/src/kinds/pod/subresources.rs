//! The pod subresources `ephemeralcontainers` and `resize`. An update through one of them ignores all other
//! fields.

use std::collections::HashMap;

use coracle_api::{FieldError, FieldErrors, meta};
use serde_json::Value;

use super::{MIRROR, resize};
use crate::view::{at, list, restore_field, text};

/// The subresource that adds ephemeral containers.
pub(super) const EPHEMERAL: &str = "ephemeralcontainers";
/// The subresource that resizes a pod in place.
pub(super) const RESIZE: &str = "resize";

/// Keeps the subresource's fields from `new`, and everything else from `old`.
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

/// Rejects changes to existing ephemeral containers, and their removal.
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

//! Empty lists and maps that are not the same as absent ones.
//!
//! Decoding normally drops them, as Go does when it serializes an object. A few rules of kube-apiserver run before that
//! and can tell the difference, so decoding retains the fields that those rules read.

use coracle_api::FieldPath;
use coracle_api::schema::Schema;
use serde_json::Value;

use super::is_omitted;

/// The fields that are forbidden even if they are empty. Validation rejects them, so none is stored.
const FORBIDDEN: [&str; 14] = [
    ".dependencies",
    "spec.metadata.finalizers",
    "spec.metadata.managedFields",
    "spec.metadata.ownerReferences",
    "volumeClaimTemplate.metadata.finalizers",
    "volumeClaimTemplate.metadata.managedFields",
    "volumeClaimTemplate.metadata.ownerReferences",
    "spec.resources.claims",
    "spec.ephemeralContainers.ports",
    "spec.ephemeralContainers.resizePolicy",
    "spec.ephemeralContainers.restartPolicyRules",
    "spec.ephemeralContainers.resources.claims",
    "spec.ephemeralContainers.resources.limits",
    "spec.ephemeralContainers.resources.requests",
];

/// An empty list or map that was removed from an object.
pub struct EmptyField {
    /// The JSON pointer of the object that had it.
    parent: String,
    name: String,
    value: Value,
}

/// Removes the empty fields that an update is compared by. They are neither owned, shown to webhooks, nor stored.
pub fn take_empty_fields(object: &mut Value, schema: &Schema) -> Vec<EmptyField> {
    let mut taken = Vec::new();
    if compared_field(schema).is_some() {
        take(object, schema, "", &mut taken);
    }
    taken
}

/// Undoes [`take_empty_fields`], except for fields that have since got a default.
pub fn restore_empty_fields(object: &mut Value, fields: &[EmptyField]) {
    for field in fields {
        if let Some(Value::Object(parent)) = object.pointer_mut(&field.parent) {
            parent.entry(&field.name).or_insert_with(|| field.value.clone());
        }
    }
}

/// Whether decoding retains an empty list or map at `path` in an object with the schema `root`.
pub(super) fn is_retained(root: &Schema, path: &FieldPath<'_>) -> bool {
    let path = path.without_subscripts();
    match compared_field(root) {
        Some(field) => path.split('.').next() == Some(field),
        None => FORBIDDEN.iter().any(|suffix| path.ends_with(suffix)),
    }
}

/// The top-level field in which an empty value counts as a change, for immutability or for the generation.
fn compared_field(root: &Schema) -> Option<&'static str> {
    match root.short_definition() {
        _ if root.from_crd => None,
        "ConfigMap" => Some("binaryData"),
        "Secret" => Some("data"),
        "StorageClass" => Some("parameters"),
        "NetworkPolicy" => Some("spec"),
        "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => Some("webhooks"),
        _ => None,
    }
}

fn take(value: &mut Value, schema: &Schema, pointer: &str, taken: &mut Vec<EmptyField>) {
    match value {
        Value::Object(members) => members.retain(|name, member| {
            if name == "metadata" || !(member.is_array() || member.is_object()) {
                return true;
            }
            let Some(field) = schema.field(name) else { return true };
            if is_omitted(member, field) {
                taken.push(EmptyField {
                    parent: pointer.to_owned(),
                    name: name.clone(),
                    value: member.take(),
                });
                return false;
            }
            take(member, field.schema(), &format!("{pointer}/{name}"), taken);
            true
        }),
        Value::Array(items) => {
            let Some(schema) = schema.item() else { return };
            for (index, item) in items.iter_mut().enumerate().filter(|(_, item)| item.is_object()) {
                take(item, schema, &format!("{pointer}/{index}"), taken);
            }
        }
        _ => {}
    }
}

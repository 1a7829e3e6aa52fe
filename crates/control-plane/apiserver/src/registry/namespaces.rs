//! Namespaces: their phase, and `spec.finalizers`, which the `finalize` subresource removes.

use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api::time;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::registry::Registry;
use crate::registry::strategy::{DeleteAction, ObjectPart, Reservation, Strategy};

pub(super) struct NamespaceStrategy;

impl Strategy for NamespaceStrategy {
    /// Blocks the removal of a namespace while a corrupt definition hides a resource from discovery. Objects of
    /// that resource would otherwise survive into the next namespace of the same name.
    fn reserve<'a>(
        &'a self,
        registry: &'a Registry,
        _: Option<&'a Value>,
        new: Option<&'a mut Value>,
        _: bool,
    ) -> BoxFuture<'a, Result<Option<Box<dyn Reservation>>, Status>> {
        Box::pin(async move {
            if new.is_none() {
                registry.lister().list("apiextensions.k8s.io", "customresourcedefinitions").await?;
                registry.lister().list("apiregistration.k8s.io", "apiservices").await?;
            }
            Ok(None)
        })
    }

    fn prepare_for_update(&self, part: ObjectPart, new: &mut Value, old: &Value) {
        if part == ObjectPart::Subresource("finalize") {
            prepare_finalize(new, old);
        }
    }

    /// A namespace only turns Terminating; its controller empties it and takes the finalizers
    /// off.
    fn begin_delete(&self, namespace: &mut Value, now: Timestamp) -> Option<DeleteAction> {
        if !has_finalizers(namespace) {
            return None;
        }
        if meta::is_deleting(namespace) {
            return Some(DeleteAction::Unchanged);
        }
        meta::set(namespace, "deletionTimestamp", time::format_seconds(now));
        set_phase(namespace, "Terminating");
        Some(DeleteAction::Mark(namespace.take()))
    }

    fn is_finalized(&self, namespace: &Value) -> bool {
        !has_finalizers(namespace)
    }
}

/// Whether the namespace's spec still has finalizers.
fn has_finalizers(namespace: &Value) -> bool {
    namespace.pointer("/spec/finalizers").and_then(Value::as_array).is_some_and(|all| !all.is_empty())
}

/// Sets `status.phase`.
fn set_phase(namespace: &mut Value, phase: &str) {
    if !namespace.get("status").is_some_and(Value::is_object) {
        namespace["status"] = json!({});
    }
    namespace["status"]["phase"] = json!(phase);
}

/// Restricts a `finalize` update to `spec.finalizers` and `metadata.finalizers`.
fn prepare_finalize(new: &mut Value, old: &Value) {
    let finalizers = new.pointer("/spec/finalizers").cloned().unwrap_or_else(|| json!([]));
    let metadata_finalizers = meta::finalizers(new).into_iter().map(str::to_owned).collect::<Vec<_>>();
    let mut kept = old.clone();
    if !kept.get("spec").is_some_and(Value::is_object) {
        kept["spec"] = json!({});
    }
    let empty = finalizers.as_array().is_none_or(Vec::is_empty);
    if empty {
        if let Some(spec) = kept["spec"].as_object_mut() {
            spec.remove("finalizers");
        }
    } else {
        kept["spec"]["finalizers"] = finalizers;
    }
    let value = if metadata_finalizers.is_empty() { Value::Null } else { json!(metadata_finalizers) };
    meta::set(&mut kept, "finalizers", value);
    *new = kept;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finalize_changes_only_finalizers() {
        let old = json!({"metadata": {"name": "n"}, "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Terminating"}});
        let mut new = json!({"metadata": {"name": "n", "labels": {"a": "b"}}, "spec": {"finalizers": []}, "status": {"phase": "Active"}});
        prepare_finalize(&mut new, &old);
        assert!(!has_finalizers(&new) && meta::labels(&new).is_none());
        assert_eq!(new["status"]["phase"], "Terminating");
    }
}

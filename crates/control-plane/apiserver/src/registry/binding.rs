//! Binding: assigns a pod to a node, once.

use std::sync::Arc;

use coracle_api::FieldError;
use coracle_api::meta;
use coracle_api::meta::text;
use coracle_api::resource::Subresource;
use coracle_api::status::Status;
use coracle_api_semantics::decode::Decoded;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::registry::conditions::set_condition;
use crate::registry::create::created_status;
use crate::registry::guaranteed_update::{ObjectUpdate, UpdateTarget, UpdatedObject};
use crate::registry::strategy::Strategy;
use crate::registry::unstored::posted_attributes;
use crate::registry::{Registry, Reply, bodies};
use crate::request::Call;
use crate::resources::{ResourceRow, failure};

/// The namespaced `bindings` resource. The pod strategy handles `pods/binding`.
pub(super) struct BindingStrategy;

impl Strategy for BindingStrategy {
    fn handle_virtual<'a>(
        &self,
        registry: &'a Registry,
        row: &'a Arc<ResourceRow>,
        _: Option<&'a Subresource>,
        call: &'a Call,
    ) -> Option<BoxFuture<'a, Result<Reply, Status>>> {
        Some(Box::pin(async move {
            let index = registry.resources();
            let pods = index.find("", "v1", "pods").ok_or_else(failure::resource_not_found)?;
            let subresource = pods.resource.subresource("binding").ok_or_else(failure::resource_not_found)?;
            bind(registry, row, subresource, call).await
        }))
    }
}

/// Puts a pod on a node.
struct Bind {
    binding: Value,
    now: Timestamp,
}

impl ObjectUpdate for Bind {
    fn apply(&self, stored: &Value) -> Result<UpdatedObject, Status> {
        let name = meta::name(stored);
        let conflict = |message: String| Err(Status::conflict("", "pods/binding", name, message));
        let node = text(&stored["spec"], "nodeName");
        let uid = meta::uid(&self.binding);
        if !uid.is_empty() && uid != meta::uid(stored) {
            return conflict(format!(
                "Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
                meta::uid(stored)
            ));
        }
        if meta::is_deleting(stored) {
            return conflict(format!("pod {name} is being deleted, cannot be assigned to a host"));
        }
        if !node.is_empty() {
            return conflict(format!("pod {name} is already assigned to node {node:?}"));
        }
        if stored["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty()) {
            return conflict(format!("pod {name} has non-empty .spec.schedulingGates"));
        }
        let mut pod = stored.clone();
        pod["spec"]["nodeName"] = self.binding["target"]["name"].clone();
        for key in ["annotations", "labels"] {
            let given = self
                .binding
                .get("metadata")
                .and_then(|metadata| metadata.get(key))
                .and_then(Value::as_object);
            for (name, value) in given.into_iter().flatten() {
                pod["metadata"][key][name.as_str()] = value.clone();
            }
        }
        let scheduled = json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null});
        set_condition(&mut pod, scheduled, self.now);
        // The nomination from preemption is obsolete once the pod is bound.
        if let Some(status) = pod.get_mut("status").and_then(Value::as_object_mut) {
            status.remove("nominatedNodeName");
        }
        Ok(pod.into())
    }
}

/// POST of a Binding, to a pod's subresource or to `bindings`.
pub(super) async fn bind(
    registry: &Registry,
    row: &Arc<ResourceRow>,
    subresource: &Subresource,
    call: &Call,
) -> Result<Reply, Status> {
    let Decoded { value: mut binding, warnings } = bodies::decode_subresource(row, subresource, call, None)?;
    let namespace = call.info.namespace.as_deref().unwrap_or_default();
    bodies::ensure_namespace(&mut binding, namespace)?;
    let body_name = meta::name(&binding).to_owned();
    let name = call.info.name.as_deref().unwrap_or(&body_name);
    let index = registry.resources();
    let pods = index.find("", "v1", "pods").ok_or_else(failure::resource_not_found)?;
    let options = call.write_options();
    // A Binding is not stored, but admission sees who wrote it.
    let managed_fields = json!([{
        "manager": call.field_manager,
        "operation": "Update",
        "apiVersion": "v1",
        "time": coracle_api::time::format_seconds(crate::clock::now()),
        "fieldsType": "FieldsV1",
        "fieldsV1": {"f:target": {}},
        "subresource": "binding",
    }]);
    let attributes = posted_attributes(pods, "binding", name, call, &options);
    let attributes = crate::admission::Attributes { managed_fields: &managed_fields, ..attributes };
    registry.0.admission.admit(&attributes, &mut binding).await?;
    if meta::name(&binding) != name {
        return Err(Status::bad_request("name in URL does not match name in Binding object"));
    }
    check_target(&binding)?;
    if name.is_empty() {
        return Err(Status::bad_request("Name parameter required."));
    }
    let key = pods.key(namespace, name)?;
    let target = UpdateTarget::for_server(pods, &key, &call.user, call.dry_run);
    registry.0.admission.validate(&attributes, &binding).await?;
    registry.guaranteed_update(&target, &Bind { binding, now: crate::clock::now() }).await?;
    Ok(created_status().with_warnings(warnings).with_warnings(attributes.output.into_warnings()))
}

/// Validates `target`. As in kube-apiserver, errors appear only in the message, not as causes.
fn check_target(binding: &Value) -> Result<(), Status> {
    let target = binding.get("target").unwrap_or(&Value::Null);
    let kind = text(target, "kind");
    let mut errors = Vec::new();
    if !matches!(kind, "" | "Node") {
        errors.push(FieldError::not_supported("target.kind", kind, &["Node", "<empty>"]).to_string());
    }
    if text(target, "name").is_empty() {
        errors.push(FieldError::required("target.name", "").to_string());
    }
    match errors.as_slice() {
        [] => Ok(()),
        [one] => Err(failure::internal_without_reason(one.as_str())),
        all => Err(failure::internal_without_reason(format!("[{}]", all.join(", ")))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_bound_once() {
        let bind = Bind {
            binding: json!({"metadata": {"name": "p", "annotations": {"by": "me"}}, "target": {"name": "n"}}),
            now: Timestamp::UNIX_EPOCH,
        };
        let pod = json!({"metadata": {"name": "p"}, "spec": {},
            "status": {"phase": "Pending", "nominatedNodeName": "m"}});
        let bound = bind.apply(&pod).map(|desired| desired.object).unwrap();
        assert_eq!(
            (&bound["spec"]["nodeName"], &bound["metadata"]["annotations"]["by"]),
            (&json!("n"), &json!("me"))
        );
        assert_eq!(bound["status"]["conditions"][0]["type"], "PodScheduled");
        assert!(bound["status"].get("nominatedNodeName").is_none());
        let again = bind.apply(&bound).err().unwrap();
        assert_eq!(
            again.message,
            "Operation cannot be fulfilled on pods/binding \"p\": pod p is already assigned to node \"n\""
        );
    }

    #[test]
    fn binding_requires_a_target_node() {
        let rows = [
            (json!({"kind": "Node", "name": "n"}), None),
            (json!({}), Some("target.name: Required value")),
            (
                json!({"kind": "Foo"}),
                Some(
                    "[target.kind: Unsupported value: \"Foo\": supported values: \"Node\", \"<empty>\", target.name: Required value]",
                ),
            ),
        ];
        for (target, message) in rows {
            let rejected = check_target(&json!({ "target": target })).err();
            assert_eq!(rejected.as_ref().map(|status| status.message.as_str()), message);
            assert!(rejected.is_none_or(|status| status.code == 500 && status.reason.is_empty()));
        }
    }
}

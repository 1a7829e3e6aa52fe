//! `core/v1 Pod`, and the pod specs inside templates.
//!
//! Defaults that need other objects (service account, priority, tolerations) are admission's.

use std::borrow::Cow;

use coracle_api::quantity::Quantity;
use coracle_api::{FieldErrors, FieldPath, meta, names};
use serde_json::{Value, json};

use super::{Kind, ValidationStep};
use crate::view::{at, flag, has, list, map, text};

mod certificates;
mod containers;
mod defaults;
mod disks;
mod env;
mod handlers;
mod image;
mod label_keys;
mod mounts;
mod overlaps;
mod profiles;
mod resize;
mod resources;
mod scheduling;
mod security;
mod sources;
mod spec;
mod status;
mod subresources;
mod update;
mod volumes;
mod warnings;
mod windows;

pub(super) use defaults::{default_spec, drop_stop_signals};
pub(super) use disks::{PORTAL_BYTES_MAX, PORTAL_TOO_LONG};
pub(super) use resources::validate_container as container_resources;
pub(super) use scheduling::{validate_node_selector, validate_tolerations};
pub(super) use sources::validate_volume_source;
pub(super) use spec::{Owner, validate_annotations, validate_spec};
pub(super) use warnings::{DEPRECATED_VOLUMES, label_deprecation, node_term_warnings, warnings};

/// The annotation that marks the mirror pod of a static pod.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// `core/v1 Pod`.
pub(super) struct Pod;

impl Kind for Pod {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec") {
            defaults::default_pod_spec(spec);
            // Only for pods: templates keep a negative value, and get a warning.
            let grace = spec.get_mut("terminationGracePeriodSeconds");
            if let Some(grace) = grace.filter(|grace| grace.as_i64().is_some_and(i64::is_negative)) {
                *grace = 1.into();
            }
        }
        if let Some(status) = object.get_mut("status") {
            defaults::default_status(status);
        }
    }

    fn emulate_create(&self, object: &mut Value, release: coracle_api::Version) {
        // Earlier releases ignore the containers even if the pod's own resources are empty.
        let resources = at(object, "spec.resources");
        if release < coracle_api::Version::v1(37)
            && resources.as_object().is_some_and(serde_json::Map::is_empty)
        {
            object["status"]["qosClass"] = "BestEffort".into();
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        let class = qos_class(at(object, "spec"));
        let mut status = json!({"phase": "Pending", "qosClass": class});
        if !list(object, "spec.schedulingGates").is_empty() {
            status["conditions"] = json!([{"type": "PodScheduled", "status": "False", "lastProbeTime": null,
                "lastTransitionTime": null, "reason": "SchedulingGated",
                "message": "Scheduling is blocked due to non-empty scheduling gates"}]);
        }
        if let Some(object) = object.as_object_mut() {
            object.insert("status".to_owned(), status);
        }
        label_keys::merge_into_selectors(object);
    }

    fn derive_from_identity(&self, object: &mut Value) {
        // Only a gated pod begins with a condition.
        if !has(object, "status.conditions") {
            return;
        }
        let now = meta::creation_timestamp(object).unwrap_or_default().to_owned();
        if let Some(gated) = object.pointer_mut("/status/conditions/0/lastTransitionTime") {
            *gated = now.into();
        }
    }

    fn finish_create(&self, object: &mut Value) {
        profiles::copy_annotations_to_fields(object);
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        status::prepare(new, old);
    }

    fn prepare_subresource_update(&self, subresource: &str, new: &mut Value, old: &Value) {
        subresources::prepare(subresource, new, old);
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let metadata = FieldPath::new("metadata");
        let spec = at(object, "spec");
        validate_annotations(at(object, "metadata"), spec, &metadata.child("annotations"), errors);
        validate_spec(spec, Owner::Pod, &FieldPath::new("spec"), errors);
        spec::validate_pod_only(object, errors);
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        spec::validate_create(object, errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        update::validate(new, old, errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        status::validate(new, old, errors);
    }

    fn validate_subresource_update(
        &self,
        subresource: &str,
        new: &Value,
        old: &Value,
        errors: &mut FieldErrors,
    ) {
        self.validate(new, errors);
        match subresource {
            subresources::EPHEMERAL => {
                update::validate_annotations(new, old, errors);
                subresources::validate_ephemeral(new, old, errors);
            }
            subresources::RESIZE => resize::validate(new, old, errors),
            _ => {}
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[
            ValidationStep::MetadataChanges,
            ValidationStep::Metadata,
            ValidationStep::Fields,
            ValidationStep::Changes,
        ]
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut out = Vec::new();
        let messages = names::dns1123_label(meta::name(object));
        if !messages.is_empty() {
            out.push(format!(
                "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS label is recommended: [{}]",
                messages.join(" ")
            ));
        }
        out.extend(warnings(object, &FieldPath::ROOT));
        out
    }

    fn warnings_on_update(&self, _new: &Value, _old: &Value) -> Vec<String> {
        // Pods are updated frequently, mostly by controllers.
        Vec::new()
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn field_names(&self) -> &'static [&'static str] {
        &[
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.podIPs",
            "status.nominatedNodeName",
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        let spec = at(object, "spec");
        let status = at(object, "status");
        let ips: Vec<&str> = list(status, "podIPs").iter().map(|ip| text(ip, "ip")).collect();
        vec![
            ("spec.nodeName", text(spec, "nodeName").to_owned()),
            ("spec.restartPolicy", text(spec, "restartPolicy").to_owned()),
            ("spec.schedulerName", text(spec, "schedulerName").to_owned()),
            ("spec.serviceAccountName", text(spec, "serviceAccountName").to_owned()),
            ("spec.hostNetwork", flag(spec, "hostNetwork").to_string()),
            ("status.phase", text(status, "phase").to_owned()),
            ("status.podIP", text(status, "podIP").to_owned()),
            ("status.podIPs", ips.join(",")),
            ("status.nominatedNodeName", text(status, "nominatedNodeName").to_owned()),
        ]
    }

    /// `spec.host` is the legacy name of `spec.nodeName`.
    fn stored_field<'a>(&self, name: &'a str) -> Cow<'a, str> {
        Cow::Borrowed(if name == "spec.host" { "spec.nodeName" } else { name })
    }
}

/// The quality-of-service class of a pod with this spec: by its own resources where it has any, or
/// else by those of its containers.
fn qos_class(spec: &Value) -> &'static str {
    let own = at(spec, "resources");
    let is_given = |kind: &str| map(own, kind).is_some_and(|amounts| !amounts.is_empty());
    let all: Vec<&Value> = if is_given("limits") || is_given("requests") {
        vec![own]
    } else {
        let containers = list(spec, "containers").iter().chain(list(spec, "initContainers"));
        containers.map(|container| at(container, "resources")).collect()
    };
    let mut classes =
        all.iter().flat_map(|resources| ["cpu", "memory"].map(|name| resource_qos_class(resources, name)));
    let first = classes.next().unwrap_or("BestEffort");
    if classes.all(|class| class == first) { first } else { "Burstable" }
}

/// The QoS class by a single resource.
fn resource_qos_class(resources: &Value, name: &str) -> &'static str {
    let amount = |kind: &str| {
        let amount = at(resources, kind).get(name).and_then(|value| Quantity::from_value(value).ok());
        amount.unwrap_or(Quantity::ZERO)
    };
    let limit = amount("limits");
    let request = amount("requests");
    match (limit == request, limit.is_zero()) {
        (true, true) => "BestEffort",
        (true, false) => "Guaranteed",
        (false, _) => "Burstable",
    }
}

#[cfg(test)]
mod tests;

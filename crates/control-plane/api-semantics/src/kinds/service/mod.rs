//! `core/v1 Service`. The API server's registry allocates cluster IPs and node ports; this module has what
//! does not depend on the allocations.
//!
//! The fields that the registry fills in (IPs, families and family policy) have no field manager: they are
//! set after managed fields are tracked.

use coracle_api::{FieldErrors, FieldPath, names};
use serde_json::{Map, Value, json};

use super::{Kind, ValidationStep};
use crate::view::{at, list, list_mut, map, object_mut, set_default, text};

mod addresses;
mod audience;
mod changes;
mod rules;
mod status;
mod transition;
mod warnings;

/// `core/v1 Service`.
pub(super) struct Service;

impl Kind for Service {
    fn default(&self, object: &mut Value) {
        for port in list_mut(object, "spec.ports").iter_mut().filter_map(Value::as_object_mut) {
            let number = port.get("port").cloned().unwrap_or_default();
            let unset = matches!(port.get("targetPort"), None | Some(Value::Null))
                || port.get("targetPort") == Some(&json!(0))
                || port.get("targetPort") == Some(&json!(""));
            if unset {
                port.insert("targetPort".to_owned(), number);
            }
        }
        if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
            default_spec(spec);
        }
        for address in
            list_mut(object, "status.loadBalancer.ingress").iter_mut().filter_map(Value::as_object_mut)
        {
            if address.get("ip").and_then(Value::as_str).is_some_and(|ip| !ip.is_empty()) {
                set_default(address, "ipMode", || "VIP".into());
            }
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec") {
            addresses::default_cluster_ips(spec);
            drop_internal_traffic_policy(spec);
        }
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        if let Some(spec) = new.get_mut("spec") {
            addresses::keep_cluster_ips(spec, at(old, "spec"));
            transition::keep_node_ports(spec, at(old, "spec"));
            drop_internal_traffic_policy(spec);
        }
        transition::drop_unused(new, old);
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        rules::validate(object, &Value::Null, errors);
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        crate::check::service_name_before_1_36(
            coracle_api::meta::name(object),
            &coracle_api::FieldPath::new("metadata.name"),
            errors,
        );
    }

    fn validate_changed(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        rules::validate(new, old, errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        changes::validate(at(new, "spec"), at(old, "spec"), &FieldPath::new("spec"), errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        status::validate(new, old, errors);
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::MetadataChanges, ValidationStep::Changes, ValidationStep::Fields]
    }

    fn has_status(&self) -> bool {
        true
    }

    fn name_errors(&self, name: &str) -> Vec<String> {
        names::dns1123_label(name)
    }

    fn field_names(&self) -> &'static [&'static str] {
        &["spec.clusterIP", "spec.type", audience::FIELD]
    }

    fn field_sources(&self) -> &'static [&'static str] {
        &["spec.clusterIP", "spec.type", "spec.externalIPs", "spec.selector", "metadata.annotations"]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        let field = |path: &'static str| (path, text(object, path).to_owned());
        vec![field("spec.clusterIP"), field("spec.type"), (audience::FIELD, audience::of(object))]
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        warnings::for_spec(object)
    }

    fn warnings_on_status(&self, object: &Value) -> Vec<String> {
        warnings::for_status(object)
    }
}

/// Resolves a Service's IP families before any IP is allocated; `old` is `Null` for a new Service. `cluster`
/// lists the families of the Service ranges (`IPv4`, `IPv6`), the primary one first.
///
/// # Errors
/// If the requested cluster IPs or families are invalid or unsupported.
pub fn init_ip_families(new: &mut Value, old: &Value, cluster: &[&str]) -> Result<(), FieldErrors> {
    match new.get_mut("spec") {
        Some(spec) => addresses::init_ip_families(spec, at(old, "spec"), cluster),
        None => Ok(()),
    }
}

/// Whether a value is absent, `null`, or an empty string or list.
fn is_empty(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => true,
        Some(Value::String(text)) => text.is_empty(),
        Some(Value::Array(items)) => items.is_empty(),
        Some(_) => false,
    }
}

fn is_external_name(spec: &Value) -> bool {
    text(spec, "type") == "ExternalName"
}

fn is_load_balancer(spec: &Value) -> bool {
    text(spec, "type") == "LoadBalancer"
}

/// Whether the Service's cluster IP is `None`.
fn is_headless(spec: &Value) -> bool {
    matches!(list(spec, "clusterIPs"), [one] if one == "None")
}

/// Whether the Service is headless and has no selector, so its endpoints are managed manually.
fn is_headless_selectorless(spec: &Value) -> bool {
    text(spec, "clusterIP") == "None" && map(spec, "selector").is_none_or(Map::is_empty)
}

/// Whether the Service's type uses node ports.
fn has_node_ports(spec: &Value) -> bool {
    matches!(text(spec, "type"), "LoadBalancer" | "NodePort")
}

/// Whether the Service can be reached from outside.
fn is_exposed(spec: &Value) -> bool {
    has_node_ports(spec) || (text(spec, "type") == "ClusterIP" && !list(spec, "externalIPs").is_empty())
}

/// Whether load balancers health-check each node for local endpoints.
fn needs_health_check(spec: &Value) -> bool {
    is_load_balancer(spec) && text(spec, "externalTrafficPolicy") == "Local"
}

/// `internalTrafficPolicy` does not apply to `ExternalName`. A manager that set it keeps owning it.
fn drop_internal_traffic_policy(spec: &mut Value) {
    // Validation rejects any other value.
    if is_external_name(spec)
        && matches!(text(spec, "internalTrafficPolicy"), "Cluster" | "Local")
        && let Some(spec) = spec.as_object_mut()
    {
        spec.remove("internalTrafficPolicy");
    }
}

fn default_spec(spec: &mut Map<String, Value>) {
    let ty = spec.get("type").and_then(Value::as_str).unwrap_or("ClusterIP").to_owned();
    match spec.get("sessionAffinity").and_then(Value::as_str) {
        Some("ClientIP") => {
            let config = spec.entry("sessionAffinityConfig").or_insert_with(|| json!({}));
            if let Some(client) = object_mut(config, "clientIP") {
                set_default(client, "timeoutSeconds", || 10_800.into());
            }
        }
        None | Some("None" | "") => {
            spec.remove("sessionAffinityConfig");
        }
        Some(_) => {}
    }
    let has_external_ips = spec.get("externalIPs").is_some_and(|ips| !is_empty(Some(ips)));
    if matches!(ty.as_str(), "NodePort" | "LoadBalancer") || (ty == "ClusterIP" && has_external_ips) {
        set_default(spec, "externalTrafficPolicy", || "Cluster".into());
    }
    if ty != "ExternalName" {
        set_default(spec, "internalTrafficPolicy", || "Cluster".into());
    }
    if ty == "LoadBalancer" {
        set_default(spec, "allocateLoadBalancerNodePorts", || true.into());
    }
}

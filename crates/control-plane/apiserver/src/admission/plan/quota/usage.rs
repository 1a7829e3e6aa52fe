//! An object's quota usage by resource name, like kube-apiserver's quota evaluators.

use coracle_api::meta;
use coracle_api::quantity::{Format, Quantity};
use coracle_api::time;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::{Amounts, DEVICE_CLASS, LEGACY_COUNTS, STORAGE_CLASS, add, list, text};

/// The legacy annotation for a claim's storage class.
const STORAGE_CLASS_BETA: &str = "volume.beta.kubernetes.io/storage-class";
/// Maximum number of devices for `allocationMode: All` (`AllocationResultsMaxSize`).
const DEVICES_MAX: i64 = 32;

fn one() -> Quantity {
    Quantity::from_units(1, Format::Decimal)
}

/// Returns an object's quota usage at `now`.
pub(super) fn usage(group: &str, plural: &str, object: &Value, now: Timestamp) -> Amounts {
    let mut amounts = Amounts::new();
    let counted =
        if group.is_empty() { format!("count/{plural}") } else { format!("count/{plural}.{group}") };
    add(&mut amounts, counted, one());
    match (group, plural) {
        // A finished pod counts only toward `count/pods`.
        ("", "pods") if is_terminal(object) || is_stuck_terminating(object, now) => return amounts,
        ("", "pods") => pod(object, &mut amounts),
        ("", "services") => service(object, &mut amounts),
        ("", "persistentvolumeclaims") => claim(object, &mut amounts),
        ("resource.k8s.io", "resourceclaims") => devices(object, &mut amounts),
        _ => {}
    }
    if group.is_empty() && LEGACY_COUNTS.contains(&plural) {
        add(&mut amounts, plural, one());
    }
    amounts
}

pub(super) fn is_terminal(pod: &Value) -> bool {
    matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
}

/// Whether a pod still exists a full grace period after its `deletionTimestamp`. Its node may be lost, and
/// its replacement needs the quota.
pub(super) fn is_stuck_terminating(pod: &Value, now: Timestamp) -> bool {
    let deletion = time::parse(text(pod, "/metadata/deletionTimestamp"));
    let grace = pod.pointer("/metadata/deletionGracePeriodSeconds").and_then(Value::as_i64);
    let (Some(deletion), Some(grace)) = (deletion, grace) else { return false };
    deletion.checked_add(SignedDuration::from_secs(grace)).is_ok_and(|end| now > end)
}

fn pod(pod: &Value, amounts: &mut Amounts) {
    for (name, amount) in pod_resources(pod, "requests") {
        match name.as_str() {
            "cpu" | "memory" | "ephemeral-storage" => add(amounts, name.clone(), amount),
            name if name.starts_with("hugepages-") => add(amounts, name, amount),
            _ => {}
        }
        add(amounts, format!("requests.{name}"), amount);
    }
    for (name, amount) in pod_resources(pod, "limits") {
        if matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage") {
            add(amounts, format!("limits.{name}"), amount);
        }
    }
}

/// A pod's effective requests or limits. Concurrent containers are summed; an init container runs alongside
/// the sidecars declared before it.
fn pod_resources(pod: &Value, field: &str) -> Amounts {
    let mut sum = containers_total(pod, field);
    for (name, amount) in amounts_at(pod, &format!("/spec/resources/{field}")) {
        if matches!(name.as_str(), "cpu" | "memory") || name.starts_with("hugepages-") {
            sum.insert(name, amount);
        }
    }
    for (name, amount) in amounts_at(pod, "/spec/overhead") {
        // Overhead is only added to limits that are set.
        if field == "requests" || sum.get(&name).is_some_and(|limit| !limit.is_zero()) {
            add(&mut sum, name, amount);
        }
    }
    sum
}

/// The most that the containers need at one time, during initialization or after it.
fn containers_total(pod: &Value, field: &str) -> Amounts {
    let mut sum = Amounts::new();
    let mut sidecars = Amounts::new();
    let mut peak = Amounts::new();
    for container in list(pod, "/spec/containers") {
        add_all(&mut sum, &container_resources(pod, container, field));
    }
    for container in list(pod, "/spec/initContainers") {
        let own = container_resources(pod, container, field);
        let mut combined = sidecars.clone();
        add_all(&mut combined, &own);
        if text(container, "/restartPolicy") == "Always" {
            add_all(&mut sum, &own);
            sidecars.clone_from(&combined);
        }
        merge_max(&mut peak, combined);
    }
    merge_max(&mut sum, peak);
    sum
}

/// The greater of a container's desired and actual resources, which differ during a resize.
fn container_resources(pod: &Value, container: &Value, field: &str) -> Amounts {
    let statuses = ["/status/containerStatuses", "/status/initContainerStatuses"];
    let name = text(container, "/name");
    let status = statuses.iter().flat_map(|at| list(pod, at)).find(|status| text(status, "/name") == name);
    let conditions = list(pod, "/status/conditions").iter();
    let mut resizes = conditions.filter(|condition| text(condition, "/type") == "PodResizePending");
    let is_infeasible = resizes.any(|condition| text(condition, "/reason") == "Infeasible");

    let mut actual =
        status.map(|status| amounts_at(status, &format!("/resources/{field}"))).unwrap_or_default();
    if field == "requests" {
        merge_max(
            &mut actual,
            status.map(|status| amounts_at(status, "/allocatedResources")).unwrap_or_default(),
        );
    }
    if !is_infeasible || actual.is_empty() {
        merge_max(&mut actual, amounts_at(container, &format!("/resources/{field}")));
    }
    actual
}

fn amounts_at(object: &Value, pointer: &str) -> Amounts {
    super::amounts(object.pointer(pointer))
}

fn add_all(sum: &mut Amounts, more: &Amounts) {
    more.iter().for_each(|(name, amount)| add(sum, name.clone(), *amount));
}

fn merge_max(sum: &mut Amounts, other: Amounts) {
    for (name, amount) in other {
        let peak = sum.entry(name).or_insert(amount);
        *peak = (*peak).max(amount);
    }
}

fn service(service: &Value, amounts: &mut Amounts) {
    let ports = list(service, "/spec/ports");
    let kind = text(service, "/spec/type");
    let is_load_balancer = kind == "LoadBalancer";
    if is_load_balancer {
        add(amounts, "services.loadbalancers", one());
    }
    if !is_load_balancer && kind != "NodePort" {
        return;
    }
    let are_allocated = !is_load_balancer
        || service.pointer("/spec/allocateLoadBalancerNodePorts") != Some(&Value::Bool(false));
    let has_own = |port: &&Value| port.get("nodePort").and_then(Value::as_i64).is_some_and(|port| port != 0);
    let count = if are_allocated { ports.len() } else { ports.iter().filter(has_own).count() };
    add(amounts, "services.nodeports", Quantity::from_units(count as i64, Format::Decimal));
}

fn claim(claim: &Value, amounts: &mut Amounts) {
    let storage = |at: &str| claim.pointer(at).and_then(|value| Quantity::from_value(value).ok());
    let requested = storage("/spec/resources/requests/storage").map(whole_bytes);
    // After a failed expansion, the allocated size may exceed the current request.
    let allocated = storage("/status/allocatedResources/storage").map(whole_bytes);
    let storage =
        requested.map(|requested| allocated.map_or(requested, |allocated| allocated.max(requested)));
    let class = meta::annotation(claim, STORAGE_CLASS_BETA).unwrap_or(text(claim, "/spec/storageClassName"));
    if let Some(storage) = storage {
        add(amounts, "requests.storage", storage);
    }
    if !class.is_empty() {
        add(amounts, format!("{class}{STORAGE_CLASS}persistentvolumeclaims"), one());
        if let Some(storage) = storage {
            add(amounts, format!("{class}{STORAGE_CLASS}requests.storage"), storage);
        }
    }
}

/// Rounds up to whole bytes.
fn whole_bytes(amount: Quantity) -> Quantity {
    if amount.is_integer() {
        return amount;
    }
    Quantity::from_units(i64::try_from(amount.units()).unwrap_or(i64::MAX), amount.format())
}

/// Adds the device counts per class. For `firstAvailable`, each class is charged its maximum.
fn devices(claim: &Value, amounts: &mut Amounts) {
    let count = |request: &Value| {
        let count = match text(request, "/allocationMode") {
            "All" => DEVICES_MAX,
            "ExactCount" => request.get("count").and_then(Value::as_i64).unwrap_or(1),
            _ => 0,
        };
        let name = format!("{}{DEVICE_CLASS}", text(request, "/deviceClassName"));
        Amounts::from([(name, Quantity::from_units(count, Format::Decimal))])
    };
    for request in list(claim, "/spec/devices/requests") {
        let mut peak = Amounts::new();
        let alternatives = list(request, "/firstAvailable").iter().chain(request.get("exactly"));
        alternatives.for_each(|alternative| merge_max(&mut peak, count(alternative)));
        add_all(amounts, &peak);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// An object's usage as space-separated `name=amount` pairs.
    fn format_usage(group: &str, plural: &str, object: &Value) -> String {
        let now = "2026-01-01T01:00:00Z".parse().unwrap();
        let amounts = usage(group, plural, object, now);
        amounts.iter().map(|(name, amount)| format!("{name}={amount}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn counts_all_pods_and_charges_resources_for_active_ones() {
        let pod = |status: Value, metadata: Value| {
            format_usage(
                "",
                "pods",
                &json!({ "metadata": metadata, "status": status, "spec": { "containers": [
                { "name": "c", "resources": { "requests": { "cpu": "1" } } }] } }),
            )
        };
        let running = "count/pods=1 cpu=1 pods=1 requests.cpu=1";
        assert_eq!(pod(json!({ "phase": "Running" }), json!({})), running);
        assert_eq!(pod(json!({ "phase": "Succeeded" }), json!({})), "count/pods=1");
        assert_eq!(pod(json!({ "phase": "Failed" }), json!({})), "count/pods=1");
        let deleted = |time: &str| json!({ "deletionTimestamp": time, "deletionGracePeriodSeconds": 30 });
        assert_eq!(pod(json!({}), deleted("2026-01-01T00:59:40Z")), running);
        assert_eq!(pod(json!({}), deleted("2026-01-01T00:59:20Z")), "count/pods=1", "its node may be lost");
    }

    #[test]
    fn pod_usage_sums_concurrent_containers() {
        let pod = |spec: Value, status: Value| {
            let taken = format_usage("", "pods", &json!({ "spec": spec, "status": status }));
            taken.replace("count/pods=1 ", "").replace("pods=1 ", "")
        };
        let container = |name: &str, field: &str, memory: &str| json!({ "name": name, "resources": { field: { "memory": memory } } });
        let mut sidecar = container("s", "requests", "3");
        sidecar["restartPolicy"] = "Always".into();
        let init = container("i", "requests", "9");
        let main = container("c", "requests", "5");
        let memory = |amount: &str| format!("memory={amount} requests.memory={amount}");
        // One init container runs alongside an earlier sidecar, and one runs before any sidecar.
        let after = json!({ "containers": [main], "initContainers": [sidecar, init] });
        assert_eq!(pod(after, json!({})), memory("12"));
        let before = json!({ "containers": [main], "initContainers": [init, sidecar] });
        assert_eq!(pod(before, json!({})), memory("9"));
        let whole = json!({ "containers": [main], "resources": { "requests": { "memory": "20" } },
            "overhead": { "memory": "1" } });
        assert_eq!(pod(whole, json!({})), memory("21"));
        // During a resize the greater amount counts, unless the resize is infeasible.
        let status = |reason: &str| {
            json!({ "containerStatuses": [{ "name": "c", "allocatedResources": { "memory": "4" } }],
                "conditions": [{ "type": "PodResizePending", "reason": reason }] })
        };
        assert_eq!(pod(json!({ "containers": [main] }), status("Deferred")), memory("5"));
        assert_eq!(pod(json!({ "containers": [main] }), status("Infeasible")), memory("4"));
        let limited = json!({ "containers": [container("c", "limits", "5")], "overhead": { "memory": "1", "cpu": "1" } });
        let expected = "cpu=1 limits.memory=6 memory=1 requests.cpu=1 requests.memory=1";
        assert_eq!(pod(limited, json!({})), expected);
        let other = json!({ "containers": [{ "name": "c", "resources": {
            "requests": { "hugepages-2Mi": "2Mi", "example.com/gpu": "1" },
            "limits": { "hugepages-2Mi": "2Mi", "example.com/gpu": "1" } } }] });
        let expected = "hugepages-2Mi=2Mi requests.example.com/gpu=1 requests.hugepages-2Mi=2Mi";
        assert_eq!(pod(other, json!({})).replace("pods=1 ", ""), expected);
    }

    #[test]
    fn services_consume_node_ports() {
        let service = |kind: &str, allocate: bool| {
            format_usage(
                "",
                "services",
                &json!({ "spec": { "type": kind, "allocateLoadBalancerNodePorts": allocate,
                "ports": [{ "port": 80 }, { "port": 81, "nodePort": 30_000 }] } }),
            )
        };
        assert_eq!(service("ClusterIP", true), "count/services=1 services=1");
        assert_eq!(service("NodePort", false), "count/services=1 services=1 services.nodeports=2");
        let balanced = "count/services=1 services=1 services.loadbalancers=1 services.nodeports=";
        assert_eq!(service("LoadBalancer", true), format!("{balanced}2"));
        assert_eq!(service("LoadBalancer", false), format!("{balanced}1"));
    }

    #[test]
    fn claims_consume_storage_and_devices_by_class() {
        let claim = json!({ "spec": { "storageClassName": "gold", "resources": { "requests": { "storage": "1" } } },
            "status": { "allocatedResources": { "storage": "2500m" } } });
        assert_eq!(
            format_usage("", "persistentvolumeclaims", &claim),
            "count/persistentvolumeclaims=1 gold.storageclass.storage.k8s.io/persistentvolumeclaims=1 \
             gold.storageclass.storage.k8s.io/requests.storage=3 persistentvolumeclaims=1 requests.storage=3"
        );
        let exactly = |class: &str, count: i64| json!({ "deviceClassName": class, "allocationMode": "ExactCount", "count": count });
        let claim = json!({ "spec": { "devices": { "requests": [
            { "exactly": exactly("a", 2) },
            { "firstAvailable": [exactly("a", 1), exactly("a", 3), { "deviceClassName": "b", "allocationMode": "All" }] },
        ] } } });
        assert_eq!(
            format_usage("resource.k8s.io", "resourceclaims", &claim),
            "a.deviceclass.resource.k8s.io/devices=5 b.deviceclass.resource.k8s.io/devices=32 \
             count/resourceclaims.resource.k8s.io=1"
        );
        assert_eq!(
            format_usage("coordination.k8s.io", "leases", &json!({})),
            "count/leases.coordination.k8s.io=1"
        );
    }
}

//! Defaults of pods that depend on other fields.

use std::collections::HashMap;

use coracle_api::quantity::Quantity;
use serde_json::{Map, Value, json};

use super::image::is_latest;
use super::sources::VOLUME_SOURCES;
use crate::kinds::resource::is_huge_pages;
use crate::view::{at, entries, flag, list, list_mut, map, object_mut, set_default, text};

/// Defaults of any pod spec, in a pod or in a template.
pub(in crate::kinds) fn default_spec(spec: &mut Value) {
    let Some(spec) = spec.as_object_mut() else { return };
    for (name, value) in spec.iter_mut() {
        let default: fn(&mut Map<String, Value>) = match name.as_str() {
            "containers" | "initContainers" | "ephemeralContainers" => default_container,
            "volumes" => default_volume,
            _ => continue,
        };
        value.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut).for_each(default);
    }
    // `serviceAccount` is the deprecated alias of `serviceAccountName`, which wins.
    let given = |name: &str| spec.get(name).filter(|value| !value.is_null());
    let (name, value) = match (given("serviceAccountName"), given("serviceAccount")) {
        (Some(new), old) if old != Some(new) => ("serviceAccount", new.clone()),
        (None, Some(old)) => ("serviceAccountName", old.clone()),
        _ => return,
    };
    spec.insert(name.to_owned(), value);
}

/// Drops `stopSignal`, whose feature gate is disabled, from a pod or a template. Unlike other such fields, it takes an
/// emptied parent with it.
pub(in crate::kinds) fn drop_stop_signals(object: &mut Value) {
    let Some(spec) = crate::view::pod_spec_mut(object) else { return };
    for kind in ["containers", "initContainers", "ephemeralContainers"] {
        for container in list_mut(spec, kind).iter_mut().filter_map(Value::as_object_mut) {
            if let Some(hooks) = container.get_mut("lifecycle").and_then(Value::as_object_mut)
                && hooks.remove("stopSignal").is_some()
                && hooks.is_empty()
            {
                container.remove("lifecycle");
            }
        }
    }
}

fn default_container(container: &mut Map<String, Value>) {
    pull_policy(container, "image", "imagePullPolicy");
}

fn default_volume(volume: &mut Map<String, Value>) {
    if !volume.keys().any(|name| VOLUME_SOURCES.contains(&name.as_str())) {
        volume.insert("emptyDir".to_owned(), json!({}));
    }
    if let Some(image) = volume.get_mut("image").and_then(Value::as_object_mut) {
        pull_policy(image, "reference", "pullPolicy");
    }
}

/// Like `default_spec`, plus the defaults that apply to pods but not to templates.
pub(super) fn default_pod_spec(spec: &mut Value) {
    default_spec(spec);
    let host_network = flag(spec, "hostNetwork");
    for list in ["containers", "initContainers"] {
        for container in list_mut(spec, list) {
            requests_from_limits(container);
            if host_network {
                host_ports(container);
            }
        }
    }
    pod_resources(spec);
    if let Some(object) = spec.as_object_mut() {
        set_default(object, "enableServiceLinks", || true.into());
    }
}

/// Keeps `podIP` and `podIPs` in sync. If they differ, `podIP` wins.
pub(super) fn default_status(status: &mut Value) {
    let first = text(list(status, "podIPs").first().unwrap_or(&Value::Null), "ip").to_owned();
    let pod_ip = text(status, "podIP").to_owned();
    let Some(status) = status.as_object_mut() else { return };
    if !pod_ip.is_empty() && pod_ip != first {
        status.insert("podIPs".to_owned(), json!([{ "ip": pod_ip }]));
    } else if pod_ip.is_empty() && !first.is_empty() {
        status.insert("podIP".to_owned(), first.into());
    }
}

fn pull_policy(object: &mut Map<String, Value>, image: &str, policy: &str) {
    if object.get(policy).is_some_and(|given| !given.is_null()) {
        return;
    }
    let latest = is_latest(object.get(image).and_then(Value::as_str).unwrap_or_default());
    object.insert(policy.to_owned(), if latest { "Always" } else { "IfNotPresent" }.into());
}

/// With `hostNetwork`, `hostPort` defaults to `containerPort`.
fn host_ports(container: &mut Value) {
    for port in list_mut(container, "ports").iter_mut().filter_map(Value::as_object_mut) {
        if let Some(number) = port.get("containerPort").cloned() {
            set_default(port, "hostPort", || number);
        }
    }
}

/// A limit without a request is also the request.
fn requests_from_limits(container: &mut Value) {
    let resources = at(container, "resources");
    let requests = at(resources, "requests");
    let missing: Vec<(String, Value)> = entries(resources, "limits")
        .filter(|(name, _)| requests.get(name.as_str()).is_none())
        .map(|(name, limit)| (name.clone(), limit.clone()))
        .collect();
    if !missing.is_empty()
        && let Some(requests) = object_mut(container, "resources.requests")
    {
        requests.extend(missing);
    }
}

/// Defaults pod-level resources, if any are set. Huge page limits default to the containers' total. If there
/// are limits, requests default to the containers' total, or else to the limits.
fn pod_resources(spec: &mut Value) {
    let own = at(spec, "resources");
    let given = |kind: &str| map(own, kind).cloned().unwrap_or_default();
    let mut limits = given("limits");
    let mut requests = given("requests");
    if limits.is_empty() && requests.is_empty() {
        return;
    }
    for (name, sum) in sum_container_resources(spec, "limits") {
        if is_huge_pages(name) && !requests.contains_key(name) {
            limits.entry(name).or_insert_with(|| sum.to_string().into());
        }
    }
    if !limits.is_empty() {
        for (name, sum) in sum_container_resources(spec, "requests") {
            if matches!(name, "cpu" | "memory") {
                requests.entry(name).or_insert_with(|| sum.to_string().into());
            }
        }
        let is_kept = |name: &str| matches!(name, "cpu" | "memory") || is_huge_pages(name);
        for (name, limit) in limits.iter().filter(|(name, _)| is_kept(name)) {
            requests.entry(name.clone()).or_insert_with(|| limit.clone());
        }
    }
    let Some(resources) = spec.get_mut("resources").and_then(Value::as_object_mut) else { return };
    for (kind, amounts) in [("limits", limits), ("requests", requests)] {
        if !amounts.is_empty() {
            resources.insert(kind.to_owned(), Value::Object(amounts));
        }
    }
}

/// Aggregates the containers' `requests` or `limits` per resource. Sidecars run alongside the regular
/// containers; other init containers run before them, one at a time.
pub(super) fn sum_container_resources<'a>(spec: &'a Value, kind: &str) -> HashMap<&'a str, Quantity> {
    let mut sums: HashMap<&str, [Quantity; 3]> = HashMap::new();
    for container in list(spec, "containers") {
        for (name, amount) in amounts(container, kind) {
            let [all, ..] = sums.entry(name).or_insert([Quantity::ZERO; 3]);
            *all = all.plus(amount);
        }
    }
    for container in list(spec, "initContainers") {
        let is_sidecar = text(container, "restartPolicy") == "Always";
        for (name, amount) in amounts(container, kind) {
            let [all, sidecars, peak] = sums.entry(name).or_insert([Quantity::ZERO; 3]);
            let combined = sidecars.plus(amount);
            if is_sidecar {
                *all = all.plus(amount);
                *sidecars = combined;
            }
            *peak = (*peak).max(combined);
        }
    }
    sums.into_iter().map(|(name, [all, _, peak])| (name, all.max(peak))).collect()
}

fn amounts<'a>(container: &'a Value, kind: &str) -> impl Iterator<Item = (&'a str, Quantity)> {
    let given = entries(at(container, "resources"), kind);
    given.filter_map(|(name, value)| Some((name.as_str(), Quantity::from_value(value).ok()?)))
}

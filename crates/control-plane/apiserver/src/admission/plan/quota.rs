//! ResourceQuota accounting: computes usage and checks it against the hard limits.
//!
//! Sources: the ResourceQuota API and kube-apiserver's error messages. If `status.hard` differs from
//! `spec.hard`, the quota's usage has not been computed yet.

mod usage;

use std::collections::{BTreeMap, BTreeSet};

use coracle_api::meta;
use coracle_api::quantity::Quantity;
use coracle_api::selector::Operator;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{list, text};
use usage::usage;

/// Quantities by quota resource name.
type Amounts = BTreeMap<String, Quantity>;

/// Resources whose object count can also be limited without the `count/` prefix.
const LEGACY_COUNTS: [&str; 7] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
];

/// Follows the class name in per-StorageClass resource names.
const STORAGE_CLASS: &str = ".storageclass.storage.k8s.io/";
/// Follows the class name in per-DeviceClass resource names.
const DEVICE_CLASS: &str = ".deviceclass.resource.k8s.io/devices";

fn add(amounts: &mut Amounts, name: impl Into<String>, amount: Quantity) {
    amounts.entry(name.into()).and_modify(|sum| *sum = sum.plus(amount)).or_insert(amount);
}

/// Whether an object matches all scopes of a quota.
fn matches_scopes(quota: &Value, plural: &str, object: &Value) -> bool {
    let scopes =
        list(quota, "/spec/scopes").iter().filter_map(Value::as_str).map(|scope| (scope, "Exists", &[][..]));
    let selected = list(quota, "/spec/scopeSelector/matchExpressions").iter();
    let selected =
        selected.map(|one| (text(one, "/scopeName"), text(one, "/operator"), list(one, "/values")));
    scopes.chain(selected).all(|(scope, operator, values)| {
        let is_selected = |pointers: &[&str]| matches_class(object, pointers, operator, values);
        let has_deadline = || object.pointer("/spec/activeDeadlineSeconds").is_some_and(|s| !s.is_null());
        match (plural, scope) {
            ("pods", "Terminating") => has_deadline(),
            ("pods", "NotTerminating") => !has_deadline(),
            ("pods", "BestEffort") => is_best_effort(object),
            ("pods", "NotBestEffort") => !is_best_effort(object),
            ("pods", "PriorityClass") => is_selected(&["/spec/priorityClassName"]),
            ("pods", "CrossNamespacePodAffinity") => has_cross_namespace_affinity(object),
            ("persistentvolumeclaims", "VolumeAttributesClass") => is_selected(&VOLUME_ATTRIBUTES),
            _ => false,
        }
    })
}

/// Whether any class that the object names at `pointers` meets a scope's requirement. An object without a
/// class is matched like an absent label.
fn matches_class(object: &Value, pointers: &[&str], operator: &str, values: &[Value]) -> bool {
    let operator = Operator::from_set_based_name(operator).unwrap_or(Operator::Exists);
    let matches = |class: Option<&str>| operator.matches_iter(class, values.iter().filter_map(Value::as_str));
    let mut classes = pointers.iter().map(|pointer| text(object, pointer)).filter(|class| !class.is_empty());
    matches(classes.next()) || classes.any(|class| matches(Some(class)))
}

/// Pointers to a claim's desired, current and target VolumeAttributesClass.
const VOLUME_ATTRIBUTES: [&str; 3] = [
    "/spec/volumeAttributesClassName",
    "/status/currentVolumeAttributesClassName",
    "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
];

/// Whether neither the pod nor any container has a non-zero CPU or memory request or limit.
fn is_best_effort(pod: &Value) -> bool {
    let containers = list(pod, "/spec/containers").iter().chain(list(pod, "/spec/initContainers"));
    let mut amounts = containers.chain(pod.get("spec")).flat_map(|one| {
        ["requests/cpu", "requests/memory", "limits/cpu", "limits/memory"]
            .map(|which| one.pointer(&format!("/resources/{which}")))
    });
    !amounts.any(|amount| {
        amount.and_then(|value| Quantity::from_value(value).ok()).is_some_and(|amount| !amount.is_zero())
    })
}

/// Whether a pod affinity or anti-affinity term sets `namespaces` or `namespaceSelector`.
fn has_cross_namespace_affinity(pod: &Value) -> bool {
    ["podAffinity", "podAntiAffinity"].iter().any(|way| {
        let terms = |sort: &str| {
            list(pod, &format!("/spec/affinity/{way}/{sort}DuringSchedulingIgnoredDuringExecution"))
        };
        let weighted = terms("preferred").iter().filter_map(|term| term.get("podAffinityTerm"));
        terms("required").iter().chain(weighted).any(|term| {
            !list(term, "/namespaces").is_empty()
                || term.get("namespaceSelector").is_some_and(|one| !one.is_null())
        })
    })
}

/// Parses a resource list, skipping invalid quantities.
fn amounts(value: Option<&Value>) -> Amounts {
    let pairs = value.and_then(Value::as_object).into_iter().flatten();
    pairs.filter_map(|(name, value)| Some((name.clone(), Quantity::from_value(value).ok()?))).collect()
}

/// Whether a quota's `status.hard` equals its `spec.hard`.
#[must_use]
pub fn is_status_current(quota: &Value) -> bool {
    amounts(quota.pointer("/spec/hard")) == amounts(quota.pointer("/status/hard"))
}

/// The kinds, by group and plural, that a quota counts.
#[must_use]
pub fn counted_resources(quota: &Value) -> BTreeSet<(String, String)> {
    let kind = |name: &str| -> (String, String) {
        if let Some(counted) = name.strip_prefix("count/") {
            let (plural, group) = counted.split_once('.').unwrap_or((counted, ""));
            return (group.to_owned(), plural.to_owned());
        }
        if name.ends_with(DEVICE_CLASS) {
            return ("resource.k8s.io".to_owned(), "resourceclaims".to_owned());
        }
        let plural = match name {
            name if LEGACY_COUNTS.contains(&name) => name,
            name if name.starts_with("services.") => "services",
            name if name == "requests.storage" || name.contains(STORAGE_CLASS) => "persistentvolumeclaims",
            _ => "pods",
        };
        (String::new(), plural.to_owned())
    };
    amounts(quota.pointer("/spec/hard")).keys().map(|name| kind(name)).collect()
}

/// Computes a quota's status at `now` from `objects`, each given with its group and plural.
#[must_use]
pub fn compute_status<'a>(
    quota: &Value,
    objects: impl IntoIterator<Item = (&'a str, &'a str, &'a Value)>,
    now: Timestamp,
) -> Value {
    let hard = amounts(quota.pointer("/spec/hard"));
    if hard.is_empty() {
        return json!({});
    }
    let mut used: Amounts = hard.keys().map(|name| (name.clone(), Quantity::ZERO)).collect();
    for (group, plural, object) in objects {
        for (name, amount) in scoped_usage(quota, (group, plural), Some(object), now) {
            if let Some(sum) = used.get_mut(&name) {
                *sum = sum.plus(amount);
            }
        }
    }
    json!({ "hard": quota.pointer("/spec/hard"), "used": to_json(&used) })
}

fn to_json(amounts: &Amounts) -> Value {
    amounts.iter().map(|(name, amount)| (name.clone(), Value::from(amount.to_string()))).collect()
}

/// An object's usage against a quota; empty if it is outside the quota's scopes.
fn scoped_usage(
    quota: &Value,
    (group, plural): (&str, &str),
    object: Option<&Value>,
    now: Timestamp,
) -> Amounts {
    let object = object.filter(|object| matches_scopes(quota, plural, object));
    object.map(|object| usage(group, plural, object, now)).unwrap_or_default()
}

/// Whether an object's usage has dropped since it was written, so that quotas must be recomputed. True for an
/// unfinished pod that is stuck terminating.
#[must_use]
pub fn is_usage_stale(plural: &str, object: &Value, now: Timestamp) -> bool {
    plural == "pods" && !usage::is_terminal(object) && usage::is_stuck_terminating(object, now)
}

/// Returns a quota's status after an object changes from `old` to `new`; `None` if its usage is unchanged.
///
/// # Errors
/// kube-apiserver's message, if the quota would be exceeded or its status is unknown.
pub(crate) fn status_after_change(
    quota: &Value,
    kind: (&str, &str),
    old: Option<&Value>,
    new: Option<&Value>,
    now: Timestamp,
) -> Result<Option<Value>, String> {
    let hard = amounts(quota.pointer("/spec/hard"));
    let mut delta = scoped_usage(quota, kind, new, now);
    for (name, amount) in scoped_usage(quota, kind, old, now) {
        let left = delta.get(&name).copied().unwrap_or(Quantity::ZERO).minus(amount);
        delta.insert(name, left);
    }
    delta.retain(|name, amount| hard.contains_key(name) && !amount.is_zero());
    if delta.is_empty() {
        return Ok(None);
    }
    let name = meta::name(quota);
    let known = amounts(quota.pointer("/status/hard"));
    let mut used = amounts(quota.pointer("/status/used"));
    let grown = || delta.iter().filter(|(_, amount)| !amount.is_negative());
    let unknown: Vec<&str> =
        grown().filter(|(name, _)| !known.contains_key(*name)).map(|(name, _)| name.as_str()).collect();
    if !unknown.is_empty() {
        return Err(format!("status unknown for quota: {name}, resources: {}", unknown.join(",")));
    }
    let of = |amounts: &Amounts, name: &str| amounts.get(name).copied().unwrap_or(Quantity::ZERO);
    let over: Vec<&String> = grown()
        .filter(|(name, amount)| of(&used, name).plus(**amount) > of(&hard, name))
        .map(|(name, _)| name)
        .collect();
    if !over.is_empty() {
        let shown = |amounts: &Amounts| {
            let pairs = over.iter().map(|name| format!("{name}={}", of(amounts, name)));
            pairs.collect::<Vec<_>>().join(",")
        };
        let requested = shown(&delta);
        let used = shown(&used);
        let limited = shown(&hard);
        return Err(format!(
            "exceeded quota: {name}, requested: {requested}, used: {used}, limited: {limited}"
        ));
    }
    delta.into_iter().for_each(|(name, amount)| add(&mut used, name, amount));
    Ok(Some(json!({ "hard": quota.pointer("/status/hard"), "used": to_json(&used) })))
}

/// Returns the rejection message if a new object of `kind` (group and plural) omits what the quota constrains.
/// Only pods can: they must specify the CPU and memory requests and limits that it counts.
#[must_use]
pub fn missing_requirements(quota: &Value, kind: (&str, &str), object: &Value) -> Option<String> {
    if kind == ("", "pods") { missing_pod_requirements(quota, object) } else { None }
}

fn missing_pod_requirements(quota: &Value, pod: &Value) -> Option<String> {
    let pod_level = ["/spec/resources/requests", "/spec/resources/limits"];
    let has_pod_level = pod_level.iter().any(|at| !amounts(pod.pointer(at)).is_empty());
    if has_pod_level || !matches_scopes(quota, "pods", pod) {
        return None;
    }
    let hard = amounts(quota.pointer("/spec/hard"));
    let mut missing: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for resource in hard.keys() {
        let (sort, name) = match resource.split_once('.') {
            Some((sort @ ("requests" | "limits"), name)) => (sort, name),
            None if matches!(resource.as_str(), "cpu" | "memory") => ("requests", resource.as_str()),
            _ => continue,
        };
        if !matches!(name, "cpu" | "memory") {
            continue;
        }
        for container in list(pod, "/spec/containers").iter().chain(list(pod, "/spec/initContainers")) {
            if container.pointer(&format!("/resources/{sort}/{name}")).is_none() {
                missing.entry(resource.clone()).or_default().insert(text(container, "/name"));
            }
        }
    }
    let names = |containers: &BTreeSet<&str>| containers.iter().copied().collect::<Vec<_>>().join(",");
    let details: Vec<String> =
        missing.iter().map(|(name, containers)| format!("{name} for: {}", names(containers))).collect();
    (!details.is_empty())
        .then(|| format!("failed quota: {}: must specify {}", meta::name(quota), details.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn now() -> Timestamp {
        "2026-01-01T00:00:00Z".parse().unwrap()
    }

    fn pod(cpu: &str) -> Value {
        json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}})
    }

    #[test]
    fn charges_and_releases_quota() {
        let mut quota =
            json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "2", "requests.cpu": "300m"}}});
        let pods = ("", "pods");
        assert!(!is_status_current(&quota));
        assert_eq!(counted_resources(&quota).len(), 1);
        let unknown = status_after_change(&quota, pods, None, Some(&pod("200m")), now()).unwrap_err();
        assert_eq!(unknown, "status unknown for quota: q, resources: pods,requests.cpu");
        quota["status"] = compute_status(&quota, [("", "pods", &pod("200m"))], now());
        assert!(is_status_current(&quota));
        assert_eq!(quota["status"]["used"], json!({"pods": "1", "requests.cpu": "200m"}));
        assert_eq!(
            status_after_change(&quota, pods, None, Some(&pod("200m")), now()).unwrap_err(),
            "exceeded quota: q, requested: requests.cpu=200m, used: requests.cpu=200m, limited: requests.cpu=300m"
        );
        quota["status"] =
            status_after_change(&quota, pods, None, Some(&pod("100m")), now()).unwrap().unwrap();
        assert_eq!(quota["status"]["used"], json!({"pods": "2", "requests.cpu": "300m"}));
        assert_eq!(
            status_after_change(&quota, pods, Some(&pod("100m")), Some(&pod("100m")), now()),
            Ok(None)
        );
        assert_eq!(status_after_change(&quota, ("", "secrets"), None, Some(&json!({})), now()), Ok(None));
        let mut ended = pod("100m");
        ended["status"] = json!({"phase": "Failed"});
        let freed =
            status_after_change(&quota, pods, Some(&pod("100m")), Some(&ended), now()).unwrap().unwrap();
        assert_eq!(freed["used"], json!({"pods": "1", "requests.cpu": "200m"}));
        assert_eq!(missing_requirements(&quota, pods, &pod("1")), None);
        let silent = json!({"spec": {"containers": [{"name": "c"}]}});
        assert_eq!(missing_requirements(&quota, ("example.com", "pods"), &silent), None);
        assert_eq!(
            missing_requirements(&quota, pods, &silent).unwrap(),
            "failed quota: q: must specify requests.cpu for: c"
        );
    }

    #[test]
    fn scopes_filter_usage() {
        let service = json!({"spec": {"type": "NodePort", "ports": [{"port": 80}]}});
        let scoped = json!({"spec": {"scopes": ["BestEffort"]}});
        assert!(
            !matches_scopes(&scoped, "pods", &pod("1"))
                && matches_scopes(&scoped, "pods", &json!({"spec": {"containers": [{}]}}))
        );
        assert!(matches_scopes(&scoped, "pods", &pod("0")));
        assert!(!matches_scopes(&scoped, "services", &service));
    }

    #[test]
    fn matches_classes_by_name() {
        let covers = |plural: &str, scope: &str, operator: &str, object: Value| {
            let selector =
                json!({"matchExpressions": [{"scopeName": scope, "operator": operator, "values": ["a"]}]});
            matches_scopes(&json!({"spec": {"scopeSelector": selector}}), plural, &object)
        };
        // In, NotIn, Exists, DoesNotExist.
        let of = |plural: &str, scope: &str, object: Value| {
            ["In", "NotIn", "Exists", "DoesNotExist"]
                .map(|operator| covers(plural, scope, operator, object.clone()))
        };
        let pod = |class: &str| json!({"spec": {"priorityClassName": class}});
        assert_eq!(of("pods", "PriorityClass", pod("a")), [true, false, true, false]);
        assert_eq!(of("pods", "PriorityClass", pod("b")), [false, true, true, false]);
        assert_eq!(of("pods", "PriorityClass", json!({})), [false, true, false, true]);
        let claim = json!({"spec": {"volumeAttributesClassName": "a"},
            "status": {"currentVolumeAttributesClassName": "b"}});
        let claims = "persistentvolumeclaims";
        assert_eq!(of(claims, "VolumeAttributesClass", claim), [true, true, true, false]);
        assert_eq!(of(claims, "PriorityClass", json!({})), [false; 4]);
    }

    #[test]
    fn maps_quota_names_to_resources() {
        let kinds = |name: &str| {
            let quota = json!({"spec": {"hard": {name: "1"}}});
            counted_resources(&quota)
                .into_iter()
                .map(|(group, plural)| format!("{plural}.{group}"))
                .collect::<String>()
        };
        let table = [
            ("count/pods", "pods."),
            ("count/jobs.batch", "jobs.batch"),
            ("requests.cpu", "pods."),
            ("requests.example.com/gpu", "pods."),
            ("services.nodeports", "services."),
            ("gold.storageclass.storage.k8s.io/requests.storage", "persistentvolumeclaims."),
            ("gpu.deviceclass.resource.k8s.io/devices", "resourceclaims.resource.k8s.io"),
        ];
        for (name, kind) in table {
            assert_eq!(kinds(name), kind, "{name}");
        }
    }
}

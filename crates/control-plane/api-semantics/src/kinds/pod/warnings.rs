//! Warnings about pods and pod templates: deprecated fields, and values that are valid but probably
//! unintended.

use std::collections::{BTreeMap, HashSet};

use coracle_api::quantity::Quantity;
use coracle_api::{FieldPath, names};
use serde_json::Value;

use super::sources::VOLUME_SOURCES;
use super::{containers, overlaps, profiles};
use crate::check;
use crate::kinds::persistentvolumeclaim;
use crate::view::{at, entries, has, int, list, present_fields, text};

/// Deprecated node labels.
const DEPRECATED_LABELS: [(&str, &str); 5] = [
    ("beta.kubernetes.io/arch", "deprecated since v1.14; use \"kubernetes.io/arch\" instead"),
    (
        "beta.kubernetes.io/instance-type",
        "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead",
    ),
    ("beta.kubernetes.io/os", "deprecated since v1.14; use \"kubernetes.io/os\" instead"),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead",
    ),
];
/// Annotations that have become fields.
const DEPRECATED_ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];
/// Deprecated and removed volume sources.
pub(in crate::kinds) const DEPRECATED_VOLUMES: [(&str, &str); 9] = [
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
];
/// Pairwise comparisons stop at this many warnings, which is more than a client is sent.
pub(super) const WARNINGS_MAX: usize = 100;
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
const NO_SELECTOR: &str = "a null labelSelector results in matching no pod";

/// Returns the deprecation message for a node label, if it is deprecated.
pub(in crate::kinds) fn label_deprecation(label: &str) -> Option<&'static str> {
    DEPRECATED_LABELS.iter().find(|(old, _)| *old == label).map(|(_, message)| *message)
}

/// Returns the warnings for the pod or template at `path`.
pub(in crate::kinds) fn warnings(pod: &Value, path: &FieldPath<'_>) -> Vec<String> {
    let mut out = Vec::new();
    let spec = at(pod, "spec");
    let at_spec = path.child("spec");
    labels(spec, &at_spec, &mut out);
    let metadata = path.child("metadata");
    let annotations = metadata.child("annotations");
    let annotated = at(pod, "metadata.annotations");
    for (old, message) in DEPRECATED_ANNOTATIONS {
        if annotated.get(old).is_some() {
            out.push(format!("{}: {message}", annotations.key(old)));
        }
    }
    volumes(spec, &at_spec, &mut out);
    overlaps::warnings(spec, &mut out);
    duplicates(spec, &at_spec, &mut out);
    let overhead = at_spec.child("overhead");
    fractional_bytes(at(spec, "overhead"), &overhead, &mut out);
    profiles::pod_warnings(pod, &annotations, &mut out);
    let has_profiles = profiles::is_annotated(pod);
    containers::for_each(spec, &at_spec, &mut |container, path| {
        if has_profiles {
            profiles::container_warnings(pod, container, &annotations, &mut out);
        }
        let resources = at(container, "resources");
        let at_resources = path.child("resources");
        for kind in ["limits", "requests"] {
            fractional_bytes(at(resources, kind), &at_resources.child(kind), &mut out);
        }
        variables(container, path, &mut out);
    });
    ports(spec, &at_spec, &mut out);
    if int(spec, "terminationGracePeriodSeconds").is_some_and(|grace| grace < 0) {
        let message = "must be >= 0; negative values are invalid and will be treated as 1";
        out.push(format!("{}: {message}", at_spec.child("terminationGracePeriodSeconds")));
    }
    pod_affinity(at(spec, "affinity"), &at_spec.child("affinity"), &mut out);
    out
}

fn labels(spec: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    if present_fields(spec, &["affinity", "nodeSelector", "topologySpreadConstraints"]).is_empty() {
        return;
    }
    let selector = path.child("nodeSelector");
    for (label, _) in entries(spec, "nodeSelector") {
        if let Some(message) = label_deprecation(label) {
            out.push(format!("{}: {message}", selector.key(label)));
        }
    }
    let affinity = path.child("affinity");
    node_affinity(at(spec, "affinity.nodeAffinity"), &affinity.child("nodeAffinity"), out);
    let spread = path.child("topologySpreadConstraints");
    for (i, constraint) in list(spec, "topologySpreadConstraints").iter().enumerate() {
        let item = spread.index(i);
        let key = text(constraint, "topologyKey");
        if let Some(message) = label_deprecation(key) {
            out.push(format!("{}: {key} is {message}", item.child("topologyKey")));
        }
        if !has(constraint, "labelSelector") {
            out.push(format!("{}: {NO_SELECTOR}", item.child("labelSelector")));
        }
    }
}

fn node_affinity(affinity: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    let required = path.child(REQUIRED);
    let terms = required.child("nodeSelectorTerms");
    for (i, term) in list(at(affinity, REQUIRED), "nodeSelectorTerms").iter().enumerate() {
        node_term_warnings(term, &terms.index(i), out);
    }
    let preferred = path.child(PREFERRED);
    for (i, term) in list(affinity, PREFERRED).iter().enumerate() {
        let item = preferred.index(i);
        let preference = item.child("preference");
        node_term_warnings(at(term, "preference"), &preference, out);
        label_values(at(term, "preference"), &preference, out);
    }
}

/// Warns about deprecated labels in a node selector term.
pub(in crate::kinds) fn node_term_warnings(term: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    let expressions = path.child("matchExpressions");
    for (i, expression) in list(term, "matchExpressions").iter().enumerate() {
        let key = text(expression, "key");
        if let Some(message) = label_deprecation(key) {
            let item = expressions.index(i);
            out.push(format!("{}: {key} is {message}", item.child("key")));
        }
    }
}

/// Warns about invalid label values, which preferred terms may have.
fn label_values(term: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    let expressions = path.child("matchExpressions");
    for (i, expression) in list(term, "matchExpressions").iter().enumerate() {
        let item = expressions.index(i);
        let values = item.child("values");
        for (j, value) in list(expression, "values").iter().enumerate() {
            let value = value.as_str().unwrap_or_default();
            let messages = names::label_value(value).into_iter();
            out.extend(messages.map(|message| format!("{}: {value} is invalid, {message}", values.index(j))));
        }
    }
}

fn volumes(spec: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    let volumes = path.child("volumes");
    for (i, volume) in list(spec, "volumes").iter().enumerate() {
        let item = volumes.index(i);
        for kind in present_fields(volume, &VOLUME_SOURCES) {
            if let Some((_, message)) = DEPRECATED_VOLUMES.iter().find(|(old, _)| *old == kind) {
                out.push(format!("{}: {message}", item.child(kind)));
            }
        }
        let claim = "ephemeral.volumeClaimTemplate.spec";
        out.extend(persistentvolumeclaim::fractional_byte_warnings(at(volume, claim), item.child(claim)));
    }
}

fn duplicates(spec: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    for kind in present_fields(spec, &["hostAliases", "imagePullSecrets"]) {
        let key = if kind == "hostAliases" { "ip" } else { "name" };
        let lists = path.child(kind);
        let items = list(spec, kind);
        for i in check::duplicate_indices(items.iter().map(|item| text(item, key))) {
            out.push(format!("{}: duplicate {key} {:?}", lists.index(i).child(key), text(&items[i], key)));
        }
        for (i, _) in items.iter().enumerate().filter(|(_, item)| key == "name" && text(item, key).is_empty())
        {
            let field_path = lists.index(i);
            out.push(format!("{}: invalid empty name \"\"", field_path.child(key)));
        }
    }
}

fn fractional_bytes(amounts: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    for name in ["memory", "ephemeral-storage"] {
        let amount = amounts.get(name).and_then(|value| Quantity::from_value(value).ok());
        if let Some(amount) = amount.filter(|amount| !amount.is_integer()) {
            let field_path = path.key(name);
            out.push(format!(
                "{field_path}: fractional byte value \"{amount}\" is invalid, must be an integer"
            ));
        }
    }
}

/// Warns about a duplicate environment variable, unless it extends the earlier value.
fn variables(container: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    let all = list(container, "env");
    let at_env = path.child("env");
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, variable) in all.iter().enumerate() {
        let name = text(variable, "name");
        let value = text(variable, "value");
        if !seen.contains(&name) {
            seen.insert(name);
            continue;
        }
        let reference = format!("$({name})");
        if has(variable, "valueFrom") || value == reference || !value.contains(&reference) {
            let message = format!("hides previous definition of {name:?}, which may be unexpected");
            out.push(format!("{}: {message}", at_env.index(i)));
        }
    }
}

/// A container port and its field path.
struct Port<'a> {
    field_path: String,
    host_ip: &'a str,
    host_port: i64,
}

fn ports(spec: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    let mut known: BTreeMap<(i64, &str), Vec<Port<'_>>> = BTreeMap::new();
    let mut named: BTreeMap<&str, String> = BTreeMap::new();
    for kind in present_fields(spec, &["initContainers", "containers", "ephemeralContainers"]) {
        let lists = path.child(kind);
        for (i, container) in list(spec, kind).iter().enumerate() {
            let item = lists.index(i);
            let at_ports = item.child("ports");
            for (j, port) in list(container, "ports").iter().enumerate() {
                if out.len() >= WARNINGS_MAX {
                    return;
                }
                let key = (int(port, "containerPort").unwrap_or_default(), text(port, "protocol"));
                let name = text(port, "name");
                let field_path = at_ports.index(j).to_string();
                if let Some(first) = named.get(name) {
                    let message = format!("services and probes that select ports by name will use {first}");
                    out.push(format!("{field_path}: duplicate port name {name:?} with {first}, {message}"));
                } else if !name.is_empty() {
                    named.insert(name, field_path.clone());
                }
                let port = Port {
                    field_path,
                    host_ip: text(port, "hostIP"),
                    host_port: int(port, "hostPort").unwrap_or_default(),
                };
                if !port.host_ip.is_empty() && port.host_port == 0 {
                    out.push(format!("{}: hostIP set without hostPort: {}", port.field_path, port.host_ip));
                }
                let others = known.entry(key).or_default();
                out.extend(others.iter().filter_map(|other| port_conflict(&port, other)));
                others.push(port);
            }
        }
    }
}

fn port_conflict(port: &Port<'_>, other: &Port<'_>) -> Option<String> {
    let how = if port.host_ip == other.host_ip && port.host_port == other.host_port {
        "duplicate"
    } else if port.host_port == 0 || other.host_port == 0 {
        "overlapping"
    } else if port.host_port == other.host_port && port.host_ip.is_empty() != other.host_ip.is_empty() {
        "dangerously ambiguous"
    } else {
        return None;
    };
    Some(format!("{}: {how} port definition with {}", port.field_path, other.field_path))
}

fn pod_affinity(affinity: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    if affinity.is_null() {
        return;
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        let pods = at(affinity, kind);
        let at_pods = path.child(kind);
        let required = at_pods.child(REQUIRED);
        for (i, term) in list(pods, REQUIRED).iter().enumerate() {
            if !has(term, "labelSelector") {
                let item = required.index(i);
                out.push(format!("{}: {NO_SELECTOR}", item.child("labelSelector")));
            }
        }
        let preferred = at_pods.child(PREFERRED);
        for (i, term) in list(pods, PREFERRED).iter().enumerate() {
            if !has(term, "podAffinityTerm.labelSelector") {
                let item = preferred.index(i);
                let field_path = item.child("podAffinityTerm");
                out.push(format!("{}: {NO_SELECTOR}", field_path.child("labelSelector")));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn warnings_of(spec: Value) -> Vec<String> {
        warnings(&json!({ "spec": spec }), &FieldPath::ROOT)
    }

    #[test]
    fn warns_about_questionable_specs() {
        let container = |extra: Value| {
            let mut base = json!({"name": "a"});
            base.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            json!({"containers": [base]})
        };
        let ports = json!({"ports": [{"containerPort": 80, "protocol": "TCP"}, {"containerPort": 80, "protocol": "TCP"},
            {"containerPort": 80, "protocol": "UDP"}]});
        let env = json!({"env": [{"name": "A", "value": "1"}, {"name": "A", "value": "$(A):2"}, {"name": "A", "value": "3"}]});
        let rows = [
            (
                container(ports),
                vec![
                    "spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]",
                ],
            ),
            (
                container(env),
                vec![
                    "spec.containers[0].env[2]: hides previous definition of \"A\", which may be unexpected",
                ],
            ),
            (
                json!({"nodeSelector": {"beta.kubernetes.io/os": "linux"}}),
                vec![
                    "spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use \"kubernetes.io/os\" instead",
                ],
            ),
            (
                container(json!({"resources": {"limits": {"memory": "1500m"}}})),
                vec![
                    "spec.containers[0].resources.limits[memory]: fractional byte value \"1500m\" is invalid, must be an integer",
                ],
            ),
            (
                json!({"terminationGracePeriodSeconds": -1, "imagePullSecrets": [{"name": ""}]}),
                vec![
                    "spec.imagePullSecrets[0].name: invalid empty name \"\"",
                    "spec.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be treated as 1",
                ],
            ),
        ];
        for (spec, expected) in rows {
            assert_eq!(warnings_of(spec.clone()), expected, "{spec}");
        }
    }
}

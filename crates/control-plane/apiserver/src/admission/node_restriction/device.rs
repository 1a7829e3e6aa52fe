//! Further restrictions on a [device], whose key may be in the hands of an attacker. It can write only what is listed
//! here, so that fields that gain a meaning later are protected too.

use std::net::IpAddr;

use coracle_api::meta::{self, text};
use coracle_api::status::Status;
use coracle_objects::gateway::nodes::PORTS;
use coracle_objects::well_known::{CERTIFICATE_ISSUER, CLIENT_KEY_SHA256, TUNNEL_ADDRESS, UPLINK};
use coracle_objects::{autonomy, device};
use ipnet::IpNet;
use serde_json::{Map, Value};

use crate::admission::{Handles, items};
use crate::storage::KeyScope;

/// The Node annotations that an agent reports.
const REPORTED_ANNOTATIONS: [&str; 7] = [
    CERTIFICATE_ISSUER,
    CLIENT_KEY_SHA256,
    PORTS,
    TUNNEL_ADDRESS,
    UPLINK,
    "coracle.dev/workload-confinement",
    "storage.coracle.dev/local-path",
];

/// The mirror pods of one device, which no quota bounds. Further static pods run without a mirror pod.
const MIRROR_PODS_MAX: usize = 32;

/// Returns why a device may not make this change to its Node. The rules for all nodes cover taints.
pub(super) fn node_denial(name: &str, old: &Value, new: &Value) -> Option<String> {
    let is_reported_label = |key: &str| {
        device::PLATFORM_LABELS.contains(&key)
            || key == autonomy::LABEL
            || (key == device::HOSTNAME_LABEL && new["metadata"]["labels"][key] == name)
    };
    let forbidden = [
        ("label", changed_keys(&old["metadata"]["labels"], &new["metadata"]["labels"], &is_reported_label)),
        (
            "annotation",
            changed_keys(&old["metadata"]["annotations"], &new["metadata"]["annotations"], &|key| {
                REPORTED_ANNOTATIONS.contains(&key)
            }),
        ),
        ("spec field", changed_keys(&old["spec"], &new["spec"], &|key| key == "taints")),
    ];
    let (kind, keys) = forbidden.into_iter().find(|(_, keys)| !keys.is_empty())?;
    Some(format!("device {name:?} is not allowed to modify the {kind} {}", keys.join(", ")))
}

/// Returns why a device may not write this status of one of its pods.
pub(super) fn status_denial(node: &Value, old: &Value, new: &Value) -> Option<String> {
    let name = meta::name(node);
    if let Some(field) = ["annotations", "finalizers"]
        .into_iter()
        .find(|field| old["metadata"][field] != new["metadata"][field])
    {
        return Some(format!("device {name:?} cannot update {field} through pod status"));
    }
    // NetworkPolicies ignore such a pod, and the EndpointSlice controller checks its address.
    if old["spec"]["hostNetwork"] == true {
        return None;
    }

    let ranges: Vec<IpNet> =
        items(&node["spec"], "podCIDRs").iter().filter_map(|range| range.as_str()?.parse().ok()).collect();
    let is_own = |address: &str| {
        address.parse().is_ok_and(|address: IpAddr| ranges.iter().any(|range| range.contains(&address)))
    };
    let known = pod_addresses(old);
    let foreign =
        pod_addresses(new).into_iter().find(|address| !known.contains(address) && !is_own(address))?;
    Some(format!("device {name:?} cannot report the pod IP {foreign}, which is outside its pod CIDRs"))
}

/// Returns why a device may not create a mirror pod in `namespace`, where the pod would be a peer for NetworkPolicies.
///
/// # Errors
/// If quotas or StatefulSets cannot be read.
pub(super) async fn mirror_denial(
    node: &Value,
    namespace: &str,
    pod_name: &str,
    handles: &Handles,
) -> Result<Option<String>, Status> {
    let name = meta::name(node);
    if !meta::annotation(node, device::NAMESPACES).is_some_and(|list| device::is_listed(list, namespace)) {
        let key = device::NAMESPACES;
        return Ok(Some(format!(
            "device {name:?} can only create mirror pods in the namespaces listed in {key}"
        )));
    }

    if let Some(denial) = mirror_name_denial(name, pod_name) {
        return Ok(Some(denial));
    }
    // Names such as `edge-1` are common, and also make every mirror pod look like a StatefulSet's pod.
    if let Some((set, ordinal)) = pod_name.rsplit_once('-')
        && is_ordinal(ordinal)
        && handles.lister.get_cached_or_latest("apps", "statefulsets", namespace, set).await?.is_some()
    {
        return Ok(Some(format!("device {name:?} cannot use a pod name of StatefulSet {set:?}")));
    }

    // The device could use up the quota, and so block pods on other nodes.
    let scope = KeyScope::Namespace(namespace.to_owned());
    if !handles.lister.list_scope("", "resourcequotas", &scope).await?.is_empty() {
        return Ok(Some(format!(
            "device {name:?} cannot create mirror pods in a namespace with a ResourceQuota"
        )));
    }

    let count = handles.authorizer.relations().map_or(0, |relations| relations.count_mirror_pods(name));
    Ok((count >= MIRROR_PODS_MAX)
        .then(|| format!("device {name:?} cannot have more than {MIRROR_PODS_MAX} mirror pods")))
}

/// Returns why a mirror pod may not have its name, which could be one that a controller needs.
fn mirror_name_denial(node: &str, pod: &str) -> Option<String> {
    if is_ordinal(node) {
        return Some(format!("device {node:?} cannot create mirror pods, because its name is a number"));
    }
    if !pod.ends_with(&format!("-{node}")) {
        return Some(format!("device {node:?} can only create mirror pods whose names end in \"-{node}\""));
    }
    None
}

fn is_ordinal(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Removes the fields with which a mirror pod could join a Service, repel other pods, or block the deletion of its
/// namespace.
pub(super) fn strip_mirror_pod(pod: &mut Value) {
    for (part, field) in [("metadata", "labels"), ("metadata", "finalizers"), ("spec", "affinity")] {
        if let Some(fields) = pod.get_mut(part).and_then(Value::as_object_mut) {
            fields.remove(field);
        }
    }
}

/// The keys whose values differ between two objects, except the allowed ones.
fn changed_keys(old: &Value, new: &Value, is_allowed: &dyn Fn(&str) -> bool) -> Vec<String> {
    let keys = [old, new].into_iter().filter_map(Value::as_object).flat_map(Map::keys);
    let mut changed: Vec<String> =
        keys.filter(|key| old[key] != new[key] && !is_allowed(key)).cloned().collect();
    changed.sort_unstable();
    changed.dedup();
    changed
}

fn pod_addresses(pod: &Value) -> Vec<&str> {
    let listed = items(&pod["status"], "podIPs").iter().map(|entry| text(entry, "ip"));
    listed.chain([text(&pod["status"], "podIP")]).filter(|address| !address.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Static pods of devices
    #[test]
    fn mirror_pod_names_end_in_the_node_name() {
        for (node, pod, is_allowed) in [
            ("edge-1", "web-edge-1", true),
            ("edge-1", "db-0", false),
            ("edge-1", "hedge-1", false),
            ("edge-1", "", false),
            ("0", "db-0", false),
        ] {
            assert_eq!(mirror_name_denial(node, pod).is_none(), is_allowed, "{node} {pod}");
        }
    }
}

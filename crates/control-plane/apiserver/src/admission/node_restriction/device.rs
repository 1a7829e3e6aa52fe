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
const REPORTED_ANNOTATIONS: [&str; 8] = [
    CERTIFICATE_ISSUER,
    CLIENT_KEY_SHA256,
    PORTS,
    TUNNEL_ADDRESS,
    UPLINK,
    "coracle.dev/workload-confinement",
    "storage.coracle.dev/local-path",
    "upgrade.coracle.dev/report",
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
/// If quotas cannot be read.
pub(super) async fn mirror_denial(
    node: &Value,
    namespace: &str,
    handles: &Handles,
) -> Result<Option<String>, Status> {
    let name = meta::name(node);
    if !meta::annotation(node, device::NAMESPACES).is_some_and(|list| device::is_listed(list, namespace)) {
        let key = device::NAMESPACES;
        return Ok(Some(format!(
            "device {name:?} can only create mirror pods in the namespaces listed in {key}"
        )));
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

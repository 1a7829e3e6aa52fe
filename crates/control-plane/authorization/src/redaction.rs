//! What a node may see of other nodes' pods.

use coracle_json::{FromJson as _, ToJson as _};
use coracle_objects::well_known::MIRROR;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::value::RawValue;

/// Strips a pod down to the fields that NetworkPolicies depend on (`coracle_routing::networkpolicy::Pod`). Accepts
/// the object of any pod watch event but an error, and preserves bookmark data.
///
/// # Errors
/// If the JSON is not a pod.
pub fn redact_pod(pod: &RawValue) -> serde_json::Result<Box<RawValue>> {
    RawValue::from_string(redacted(core::Pod::from_json(pod.get())?).to_json()?)
}

fn redacted(pod: core::Pod) -> core::Pod {
    let ObjectMeta { name, namespace, uid, resource_version, labels, mut annotations, .. } = pod.metadata;
    if let Some(all) = &mut annotations {
        all.retain(|key, _| key == MIRROR || key == "k8s.io/initial-events-end");
    }
    let container = |one: core::Container| core::Container {
        name: one.name,
        ports: one.ports,
        restart_policy: one.restart_policy,
        ..core::Container::default()
    };
    core::Pod {
        metadata: ObjectMeta {
            name,
            namespace,
            uid,
            resource_version,
            labels,
            annotations,
            ..ObjectMeta::default()
        },
        spec: pod.spec.map(|spec| core::PodSpec {
            node_name: spec.node_name,
            host_network: spec.host_network,
            containers: spec.containers.into_iter().map(container).collect(),
            init_containers: spec.init_containers.map(|all| all.into_iter().map(container).collect()),
            ..core::PodSpec::default()
        }),
        status: pod.status.map(|status| core::PodStatus {
            phase: status.phase,
            pod_ip: status.pod_ip,
            pod_ips: status.pod_ips,
            ..core::PodStatus::default()
        }),
    }
}

//! Limits on the lists of a pod that the scheduler or the kubelet multiplies with something else.
//!
//! The API server accepts a pod beyond these limits, as kube-apiserver does. The scheduler leaves it pending,
//! and a kubelet rejects it.

use k8s_openapi::api::core::v1::{Container, PodSpec};

use crate::work::decoded_size;

/// Each container has its own environment, mounts and status, and every status change rewrites all statuses.
const CONTAINERS_MAX: usize = 128;
/// Each volume is a directory, and possibly a request to the API server every minute.
const VOLUMES_MAX: usize = 512;
/// Of all containers together. Each is looked up among the volumes, and may create directories.
const MOUNTS_MAX: usize = 2048;
/// Of all projected volumes together. Each may be a request for a token.
const PROJECTIONS_MAX: usize = 512;
/// Each is fetched and parsed for every image.
const PULL_SECRETS_MAX: usize = 64;
/// The decoded size of the host aliases, which the runtime reports whenever it lists its pods.
const HOST_ALIASES_BYTES_MAX: usize = 256 << 10;
/// Of one container. Each is added up over all containers, and compared on every node.
const RESOURCES_MAX: usize = 64;
/// Each is compared with all host ports of a node.
const HOST_PORTS_MAX: usize = 1024;
/// Pod affinity terms and topology spread constraints. Each is evaluated for all pods of the cluster.
pub const TOPOLOGY_TERMS_MAX: usize = 64;
/// The [decoded size](decoded_size) of everything that is evaluated for each node, or for each pod of the cluster.
const PLACEMENT_BYTES_MAX: usize = 256 << 10;

/// Describes the first limit that `spec` exceeds.
#[must_use]
pub fn exceeded(spec: &PodSpec) -> Option<String> {
    let containers = || spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mounts = |container: &Container| len(container.volume_mounts.as_deref());
    let resources = |container: &Container| Some(container.resources.as_ref()?.requests.as_ref()?.len());
    let projected = spec.volumes.iter().flatten().filter_map(|volume| volume.projected.as_ref());
    let ports = containers().flat_map(|container| container.ports.iter().flatten());
    let placement =
        (&spec.affinity, &spec.topology_spread_constraints, &spec.node_selector, &spec.tolerations);
    let limits = [
        ("containers", containers().count(), CONTAINERS_MAX),
        ("volumes", len(spec.volumes.as_deref()), VOLUMES_MAX),
        ("volume mounts", containers().map(mounts).sum(), MOUNTS_MAX),
        (
            "projected volume sources",
            projected.map(|volume| len(volume.sources.as_deref())).sum(),
            PROJECTIONS_MAX,
        ),
        ("image pull secrets", len(spec.image_pull_secrets.as_deref()), PULL_SECRETS_MAX),
        ("bytes of host aliases", decoded_size(&spec.host_aliases), HOST_ALIASES_BYTES_MAX),
        ("resources in a container", containers().filter_map(resources).max().unwrap_or(0), RESOURCES_MAX),
        ("host ports", ports.filter(|port| port.host_port.is_some()).count(), HOST_PORTS_MAX),
        ("pod affinity terms and topology spread constraints", topology_terms(spec), TOPOLOGY_TERMS_MAX),
        ("bytes of scheduling constraints", decoded_size(&placement), PLACEMENT_BYTES_MAX),
    ];
    let (what, count, limit) = limits.into_iter().find(|(_, count, limit)| count > limit)?;
    Some(format!("the pod has {count} {what}, but the limit is {limit}"))
}

fn topology_terms(spec: &PodSpec) -> usize {
    let affinity = spec.affinity.as_ref();
    let near = affinity.and_then(|all| all.pod_affinity.as_ref()).map_or(0, |terms| {
        len(terms.required_during_scheduling_ignored_during_execution.as_deref())
            + len(terms.preferred_during_scheduling_ignored_during_execution.as_deref())
    });
    let away = affinity.and_then(|all| all.pod_anti_affinity.as_ref()).map_or(0, |terms| {
        len(terms.required_during_scheduling_ignored_during_execution.as_deref())
            + len(terms.preferred_during_scheduling_ignored_during_execution.as_deref())
    });
    near + away + len(spec.topology_spread_constraints.as_deref())
}

fn len<T>(list: Option<&[T]>) -> usize {
    list.map_or(0, <[T]>::len)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn reports_oversized_lists() {
        let check = |spec: Value| exceeded(&serde_json::from_value(spec).unwrap());
        let named = |count| vec![json!({"name": "a"}); count];
        assert_eq!(check(json!({"containers": named(CONTAINERS_MAX)})), None);
        let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": vec![json!({}); 65]});
        for (spec, expected) in [
            (json!({"containers": named(100), "initContainers": named(29)}), "129 containers"),
            (json!({"volumes": named(513)}), "513 volumes"),
            (json!({"containers": vec![json!({"volumeMounts": named(700)}); 3]}), "2100 volume mounts"),
            (json!({"affinity": {"podAntiAffinity": terms}}), "65 pod affinity terms"),
            (json!({"tolerations": vec![json!({}); 1000]}), "bytes of scheduling constraints"),
        ] {
            assert!(check(spec).is_some_and(|message| message.contains(expected)), "{expected}");
        }
    }
}

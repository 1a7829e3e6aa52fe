//! Kubelet admission: whether a new pod fits on its node. Pods that set `nodeName` bypass the scheduler's
//! checks.

use coracle_objects::node_selector::matches_required;
use coracle_objects::pod::resources::Resources;
use coracle_objects::pod::{HostPort, is_safe_sysctl};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};

use super::{Eviction, NodeFacts, full_name};

const OS_LABEL: &str = "kubernetes.io/os";

/// Rejects a pod if `requested` does not fit alongside `pods` other pods that request `others` in total.
/// Resources whose allocatable amount is not known yet are not checked.
#[must_use]
pub fn resource_rejection(
    requested: &Resources,
    others: &Resources,
    pods: usize,
    pods_max: usize,
    node: &NodeFacts,
) -> Option<Eviction> {
    let count = |number: usize| i128::try_from(number).unwrap_or(i128::MAX);
    let amounts = [
        ("OutOfpods", "pods", 1, count(pods), count(pods_max)),
        ("OutOfcpu", "cpu", requested.milli_cpu.into(), others.milli_cpu.into(), node.allocatable_cpu_milli),
        ("OutOfmemory", "memory", requested.memory.into(), others.memory.into(), node.allocatable_memory),
        (
            "OutOfephemeral-storage",
            "ephemeral-storage",
            requested.ephemeral_storage.into(),
            others.ephemeral_storage.into(),
            node.allocatable_ephemeral,
        ),
    ];
    let mut amounts = amounts.into_iter();
    let lacks = |(_, _, requested, used, capacity): &(_, _, i128, i128, i128)| {
        *capacity > 0 && *requested > 0 && requested + used > *capacity
    };
    amounts.find(lacks).map(|(reason, resource, requested, used, capacity)| {
        rejection(
            reason,
            &format!("Node didn't have enough resource: {resource}, requested: {requested}, used: {used}, capacity: {capacity}"),
        )
    })
}

/// Rejects a pod that exceeds the [limits](coracle_objects::pod_limits).
#[must_use]
pub fn size_rejection(spec: &PodSpec) -> Option<Eviction> {
    coracle_objects::pod_limits::exceeded(spec).map(|message| rejection("PodTooLarge", &message))
}

/// Rejects a pod whose `spec.os` or own `kubernetes.io/os` label differs from the node's label.
#[must_use]
pub fn os_rejection(pod: &Pod, node: &NodeFacts) -> Option<Eviction> {
    let node_os = node.object.as_ref()?.metadata.labels.as_ref()?.get(OS_LABEL)?;
    let label = pod.metadata.labels.as_ref().and_then(|labels| labels.get(OS_LABEL));
    if label.is_some_and(|os| os != node_os) {
        let message = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return Some(rejection("PodOSSelectorNodeLabelDoesNotMatch", message));
    }
    let message = "Failed to admit pod as the OS field doesn't match node OS";
    (pod.spec.as_ref()?.os.as_ref()?.name != *node_os).then(|| rejection("PodOSNotSupported", message))
}

/// Rejects a pod if its device request exceeds the node's remaining capacity.
#[must_use]
pub fn device_rejection(resource: &str, requested: i64, used: i64, capacity: i64) -> Option<Eviction> {
    let message = || {
        format!(
            "Node didn't have enough resource: {resource}, requested: {requested}, used: {used}, capacity: {capacity}"
        )
    };
    (requested > 0 && requested.saturating_add(used) > capacity)
        .then(|| rejection("UnexpectedAdmissionError", &message()))
}

/// Rejects a pod that sets a sysctl that is unsafe or in a namespace shared with the host.
#[must_use]
pub fn sysctl_rejection(spec: &PodSpec) -> Option<Eviction> {
    let sysctls = spec.security_context.as_ref()?.sysctls.as_ref()?;
    let message = sysctls.iter().find_map(|sysctl| {
        let name = dotted_sysctl(&sysctl.name);
        let shared = match name.split('.').next() {
            Some("kernel") => ("ipc", spec.host_ipc),
            _ => ("net", spec.host_network),
        };
        match (is_safe_sysctl(&name), shared) {
            (false, _) => Some(format!("{name:?} not allowlisted")),
            (true, (namespace, Some(true))) => {
                Some(format!("{name:?} not allowed with host {namespace} enabled"))
            }
            _ => None,
        }
    })?;
    Some(rejection("SysctlForbidden", &format!("forbidden sysctl: {message}")))
}

/// The error for a container with `runAsUser: 0` and `runAsNonRoot`.
#[must_use]
pub fn non_root_violation(pod: &Pod, container: &Container) -> Option<String> {
    (non_root_user(pod, container) == Some(Some(0))).then(|| {
        let pod = full_name(pod);
        let name = &container.name;
        format!("container's runAsUser breaks non-root policy (pod: {pod:?}, container: {name})")
    })
}

/// Whether the image's user decides if a container satisfies `runAsNonRoot`.
#[must_use]
pub fn depends_on_image_user(pod: &Pod, container: &Container) -> bool {
    non_root_user(pod, container) == Some(None)
}

/// The error for such a container if its image has this user. Most WebAssembly images have none, which is accepted.
#[must_use]
pub fn image_user_violation(
    pod: &Pod,
    container: &Container,
    uid: Option<i64>,
    username: &str,
) -> Option<String> {
    let problem = match uid {
        Some(0) => "image will run as root".to_owned(),
        None if !username.is_empty() => {
            format!("image has non-numeric user ({username}), cannot verify user is non-root")
        }
        _ => return None,
    };
    let pod = full_name(pod);
    Some(format!("container has runAsNonRoot and {problem} (pod: {pod:?}, container: {})", container.name))
}

/// The `runAsUser` of a container with `runAsNonRoot`.
fn non_root_user(pod: &Pod, container: &Container) -> Option<Option<i64>> {
    let own = container.security_context.as_ref();
    let pod_context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let non_root = own
        .and_then(|own| own.run_as_non_root)
        .or(pod_context.and_then(|pod_context| pod_context.run_as_non_root));
    let user =
        own.and_then(|own| own.run_as_user).or(pod_context.and_then(|pod_context| pod_context.run_as_user));
    (non_root == Some(true)).then_some(user)
}

/// Normalizes a sysctl name to dots. In the slash-separated form, dots and slashes are swapped.
#[must_use]
pub fn dotted_sysctl(name: &str) -> String {
    if name.find('/').is_none_or(|slash| name.find('.').is_some_and(|dot| dot < slash)) {
        return name.to_owned();
    }
    let swap = |c| match c {
        '/' => '.',
        '.' => '/',
        other => other,
    };
    name.chars().map(swap).collect()
}

/// Rejects a pod whose node affinity does not match, or whose host `ports` conflict with `taken`. Affinity is
/// not rechecked for pods that the scheduler placed.
#[must_use]
pub fn failed_predicate<'a>(
    pod: &Pod,
    ports: &[HostPort],
    mut taken: impl Iterator<Item = &'a HostPort>,
    node: &NodeFacts,
) -> Option<Eviction> {
    let matches_node = match (&pod.spec, &node.object) {
        (Some(spec), Some(node)) if !is_scheduled(pod) => matches_required(spec, node),
        _ => true,
    };
    let (reason, message) = if !matches_node {
        ("NodeAffinity", "node(s) didn't match Pod's node affinity/selector")
    } else if taken.any(|one| ports.iter().any(|port| port.conflicts(one))) {
        ("NodePorts", "node(s) didn't have free ports for the requested pod ports")
    } else {
        return None;
    };
    Some(rejection(reason, &format!("Predicate {reason} failed: {message}")))
}

fn is_scheduled(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "PodScheduled" && condition.status == "True")
}

fn rejection(reason: &'static str, message: &str) -> Eviction {
    Eviction { reason, message: format!("Pod was rejected: {message}"), grace_s: 0, is_rejection: true }
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};

    use super::*;

    #[test]
    fn reports_first_insufficient_resource() {
        let node = NodeFacts { allocatable_cpu_milli: 1000, allocatable_memory: 100, ..NodeFacts::default() };
        let requested = |milli_cpu: i64, memory: i64| Resources { milli_cpu, memory, ..Resources::default() };
        let reason = |requested: Resources, others: Resources, pods: usize| {
            resource_rejection(&requested, &others, pods, 5, &node).map(|denial| denial.reason)
        };
        assert_eq!(reason(requested(500, 50), requested(500, 50), 4), None);
        assert_eq!(reason(requested(501, 51), requested(500, 50), 4), Some("OutOfcpu"));
        assert_eq!(reason(requested(500, 51), requested(500, 50), 4), Some("OutOfmemory"));
        assert_eq!(reason(requested(0, 0), requested(0, 0), 5), Some("OutOfpods"));
        // A pod without requests fits on an overcommitted node.
        assert_eq!(reason(requested(0, 0), requested(2000, 0), 0), None);
        assert_eq!(
            resource_rejection(&requested(9999, 0), &requested(0, 0), 0, 5, &NodeFacts::default()),
            None
        );
    }

    #[test]
    fn rejects_unsafe_sysctls() {
        let cases = [
            ("net.ipv4.ip_unprivileged_port_start", false, None),
            ("net/ipv4/tcp_syncookies", false, None),
            (
                "net.ipv4.tcp_syncookies",
                true,
                Some("\"net.ipv4.tcp_syncookies\" not allowed with host net enabled"),
            ),
            ("kernel.shm_rmid_forced", true, None),
            ("kernel.msgmax", false, Some("\"kernel.msgmax\" not allowlisted")),
        ];
        for (name, host_network, expected) in cases {
            let spec = serde_json::json!({"containers": [], "hostNetwork": host_network,
                "securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
            let message =
                sysctl_rejection(&serde_json::from_value(spec).unwrap()).map(|denial| denial.message);
            let expected = expected.map(|why| format!("Pod was rejected: forbidden sysctl: {why}"));
            assert_eq!(message, expected, "{name}");
        }
    }

    #[test]
    fn run_as_non_root_needs_a_numeric_image_user() {
        for (uid, name, is_rejected) in
            [(Some(0), "", true), (None, "nonroot", true), (Some(1), "", false), (None, "", false)]
        {
            let violation = image_user_violation(&Pod::default(), &Container::default(), uid, name);
            assert_eq!(violation.is_some(), is_rejected, "{uid:?} {name}");
        }
    }

    #[test]
    fn run_as_non_root_rejects_explicit_root_user() {
        let rejected = |pod_context: serde_json::Value, own: serde_json::Value| {
            let spec = serde_json::json!({"securityContext": pod_context,
                "containers": [{"name": "c", "securityContext": own}]});
            let pod: Pod = serde_json::from_value(serde_json::json!({"metadata": {}, "spec": spec})).unwrap();
            non_root_violation(&pod, &pod.spec.as_ref().unwrap().containers[0]).is_some()
        };
        let non_root = serde_json::json!({"runAsNonRoot": true, "runAsUser": 0});
        assert!(rejected(non_root.clone(), serde_json::json!({})));
        assert!(!rejected(non_root.clone(), serde_json::json!({"runAsUser": 1000})));
        assert!(!rejected(non_root, serde_json::json!({"runAsNonRoot": false})));
        assert!(!rejected(serde_json::json!({"runAsNonRoot": true}), serde_json::json!({})));
    }

    #[test]
    fn checks_ports_and_labels_for_preassigned_pod() {
        let port = |port: i32| HostPort { ip: String::new(), protocol: "TCP".to_owned(), port };
        let node = MakeNode::new("n").label("disk", "ssd").arc();
        let node = NodeFacts { object: Some(node), ..NodeFacts::default() };
        let reason = |pod: MakePod, ports: &[HostPort]| {
            failed_predicate(&pod.obj(), ports, [port(80)].iter(), &node).map(|denial| denial.reason)
        };
        assert_eq!(reason(MakePod::new("p"), &[port(81)]), None);
        assert_eq!(reason(MakePod::new("p"), &[port(81), port(80)]), Some("NodePorts"));
        assert_eq!(reason(MakePod::new("p").node_selector("disk", "ssd"), &[]), None);
        assert_eq!(reason(MakePod::new("p").node_selector("disk", "tape"), &[]), Some("NodeAffinity"));
    }
}

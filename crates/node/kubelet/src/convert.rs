//! Conversions between pods and CRI: builds sandbox and container configs, and parses their statuses.
//!
//! Labels and annotations match the upstream kubelet's, so that another kubelet or `crictl` can read them.

use std::collections::HashMap;

use coracle_cri::runtime::v1 as cri;
use coracle_cri::{CRON_SCOPE, HOST_ALIASES, HOSTNAMES, LASTING_FILES, NAMESERVERS};
use coracle_util::clock::Clock;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};

use crate::config::Config;
use crate::identity::{PodId, fqdn, hostname, kernel_hostname};
use crate::plan::admission::dotted_sysctl;
use crate::plan::{ContainerPhase, ContainerRecord, Sandbox, quantity, spec_hash};
use crate::resolver::dns_config;
use crate::{hosts_file, security};

const POD_NAME: &str = "io.kubernetes.pod.name";
pub(crate) const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
const POD_UID: &str = "io.kubernetes.pod.uid";
const CONTAINER_NAME: &str = "io.kubernetes.container.name";
/// Annotation with the hash of the container's spec, used to detect outdated containers.
pub(crate) const CONTAINER_HASH: &str = "io.kubernetes.container.hash";
const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
const CONTAINER_PORTS: &str = "io.kubernetes.container.ports";
const TERMINATION_GRACE_PERIOD: &str = "io.kubernetes.pod.terminationGracePeriod";

/// The CPU quota period, in microseconds.
const CPU_PERIOD_US: i64 = 100_000;

/// A label selector for one pod's sandboxes or containers.
pub(crate) fn uid_selector(uid: &str) -> HashMap<String, String> {
    HashMap::from([(POD_UID.to_owned(), uid.to_owned())])
}

/// The pod UID in a sandbox's or container's labels.
pub(crate) fn uid_of(labels: &HashMap<String, String>) -> Option<&str> {
    labels.get(POD_UID).map(String::as_str)
}

/// The container name in a container's labels.
pub(crate) fn container_name(labels: &HashMap<String, String>) -> Option<&str> {
    labels.get(CONTAINER_NAME).map(String::as_str)
}

/// The CRI form of an image name.
pub(crate) fn image_spec(image: &str) -> cri::ImageSpec {
    cri::ImageSpec { image: image.to_owned(), user_specified_image: image.to_owned(), ..Default::default() }
}

/// Whether the runtime found an image by a name that is private to a namespace.
pub(crate) fn is_private_image(image: &cri::Image) -> bool {
    image.spec.as_ref().is_some_and(|spec| spec.annotations.contains_key(coracle_cri::PRIVATE_IMAGE))
}

/// Builds the CRI config of a pod's sandbox.
pub(crate) fn sandbox_config(
    config: &Config,
    id: &PodId,
    pod: &Pod,
    spec: &PodSpec,
    attempt: u32,
) -> cri::PodSandboxConfig {
    let mut labels: HashMap<String, String> =
        pod.metadata.labels.iter().flatten().map(|(k, v)| (k.clone(), v.clone())).collect();
    labels.extend(pod_labels(id));
    let mut annotations: HashMap<String, String> =
        pod.metadata.annotations.iter().flatten().map(|(k, v)| (k.clone(), v.clone())).collect();
    annotations.remove(HOST_ALIASES);
    if spec.host_aliases.as_ref().is_some_and(|aliases| !aliases.is_empty()) {
        annotations.insert(HOST_ALIASES.to_owned(), hosts_file::render_host_aliases(spec));
    }
    annotations.remove(HOSTNAMES);
    if let Some(full) = fqdn(config, id, pod) {
        annotations.insert(HOSTNAMES.to_owned(), format!("{full} {}", hostname(pod)));
    }
    annotations.entry(coracle_cri::MQTT_SESSION.to_owned()).or_insert_with(|| mqtt_session(id, pod, spec));
    if is_per_node(pod) {
        annotations.entry(CRON_SCOPE.to_owned()).or_insert_with(|| "node".to_owned());
    }
    annotations.remove(NAMESERVERS);
    if let Some(servers) = spec.dns_config.as_ref().and_then(|dns| dns.nameservers.as_ref()) {
        annotations.insert(NAMESERVERS.to_owned(), servers.join(" "));
    }
    let sysctls = spec.security_context.as_ref().and_then(|security| security.sysctls.as_ref());
    cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: id.name.clone(),
            uid: id.uid.clone(),
            namespace: id.namespace.clone(),
            attempt,
        }),
        hostname: kernel_hostname(config, id, pod),
        log_directory: id.log_dir(&config.log_dir).to_string_lossy().into_owned(),
        dns_config: Some(dns_config(config, &id.namespace, spec)),
        port_mappings: port_mappings(spec),
        labels,
        annotations,
        linux: Some(cri::LinuxPodSandboxConfig {
            resources: Some(cri::LinuxContainerResources {
                unified: pod_limits(spec),
                memory_limit_in_bytes: memory_limit_sum(spec).unwrap_or(0),
                ..Default::default()
            }),
            security_context: Some(cri::LinuxSandboxSecurityContext {
                namespace_options: Some(namespaces(spec)),
                ..Default::default()
            }),
            sysctls: sysctls
                .into_iter()
                .flatten()
                .map(|one| (dotted_sysctl(&one.name), one.value.clone()))
                .collect(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Whether the pod's workload is a separate application on each node: a DaemonSet, a static pod, or one with
/// node-local stores.
fn is_per_node(pod: &Pod) -> bool {
    let controller = coracle_objects::object::controller_of(&pod.metadata);
    controller.is_some_and(|owner| owner.kind == "DaemonSet")
        || crate::plan::static_pod::is_static(pod)
        || coracle_objects::keyvalue::is_node_local(&pod.metadata) == Ok(true)
}

/// A name that is the same for all revisions of a workload on one node.
fn mqtt_session(id: &PodId, pod: &Pod, spec: &PodSpec) -> String {
    let owner = coracle_objects::object::controller_of(&pod.metadata).map_or(&id.name, |owner| &owner.name);
    let hash = pod.metadata.labels.as_ref().and_then(|labels| labels.get("pod-template-hash"));
    let workload = hash.and_then(|hash| owner.strip_suffix(hash.as_str())).unwrap_or(owner);
    format!("{workload}@{}", spec.node_name.as_deref().unwrap_or_default())
}

/// Resolved inputs for creating a container, besides its spec.
pub(crate) struct ContainerInput {
    pub(crate) attempt: u32,
    /// The runtime's reference of the image.
    pub(crate) image_ref: String,
    pub(crate) environment: Vec<(String, String)>,
    pub(crate) command: Vec<String>,
    pub(crate) args: Vec<String>,
    /// Volume mounts.
    pub(crate) mounts: Vec<cri::Mount>,
    /// Mounts of files that the kubelet generated for the container and never replaces.
    pub(crate) managed_files: Vec<cri::Mount>,
}

/// Builds the CRI config of a container.
pub(crate) fn container_config(
    id: &PodId,
    spec: &PodSpec,
    container: &Container,
    input: ContainerInput,
) -> cri::ContainerConfig {
    let mut labels: HashMap<String, String> = pod_labels(id).into_iter().collect();
    labels.insert(CONTAINER_NAME.to_owned(), container.name.clone());
    let mut annotations = HashMap::from([
        (CONTAINER_HASH.to_owned(), spec_hash(container)),
        (RESTART_COUNT.to_owned(), input.attempt.to_string()),
    ]);
    if let Some(seconds) = spec.termination_grace_period_seconds {
        annotations.insert(TERMINATION_GRACE_PERIOD.to_owned(), seconds.to_string());
    }
    if let Some(ports) = container.ports.as_ref().filter(|ports| !ports.is_empty())
        && let Ok(json) = serde_json::to_string(ports)
    {
        annotations.insert(CONTAINER_PORTS.to_owned(), json);
    }
    annotations.extend(crate::storage::limit_annotations(spec, container, &input.environment));
    annotations.extend(security::annotations(spec, container));
    annotations.extend(lasting_files(&input.managed_files));
    let envs = input.environment.into_iter().map(|(key, value)| cri::KeyValue { key, value });
    let image = container.image.clone().unwrap_or_default();
    cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name: container.name.clone(), attempt: input.attempt }),
        image: Some(cri::ImageSpec {
            image: if input.image_ref.is_empty() { image.clone() } else { input.image_ref },
            user_specified_image: image,
            ..Default::default()
        }),
        command: input.command,
        args: input.args,
        working_dir: container.working_dir.clone().unwrap_or_default(),
        envs: envs.collect(),
        mounts: input.mounts.into_iter().chain(input.managed_files).collect(),
        labels,
        annotations,
        log_path: log_path(&container.name, input.attempt),
        stdin: container.stdin.unwrap_or(false),
        stdin_once: container.stdin_once.unwrap_or(false),
        tty: container.tty.unwrap_or(false),
        linux: Some(cri::LinuxContainerConfig {
            resources: Some(resources(spec, container)),
            security_context: Some(security::security_context(spec, container)),
        }),
        ..Default::default()
    }
}

/// The annotation that makes the runtime host runs in a container, which is the first regular one of a runner pod.
pub(crate) fn runner_annotation(pod: &Pod, container: &str) -> Option<(String, String)> {
    let (name, value) = coracle_cri::runs::ENTRY;
    let is_first = pod.spec.as_ref()?.containers.first()?.name == container;
    let is_runner = is_first && coracle_objects::object::annotation(&pod.metadata, name) == Some(value);
    is_runner.then(|| (name.to_owned(), value.to_owned()))
}

/// The annotation that marks these mounts as files that are never replaced.
fn lasting_files(mounts: &[cri::Mount]) -> Option<(String, String)> {
    let paths: Vec<&str> = mounts.iter().map(|mount| mount.container_path.as_str()).collect();
    let json = serde_json::to_string(&paths).ok().filter(|_| !paths.is_empty())?;
    Some((LASTING_FILES.to_owned(), json))
}

/// A container's log file, relative to its pod's log directory.
pub(crate) fn log_path(container: &str, attempt: u32) -> String {
    format!("{container}/{attempt}.log")
}

/// Converts a CRI sandbox status.
pub(crate) fn sandbox(status: &cri::PodSandboxStatus, clock: &Clock) -> Sandbox {
    let network = status.network.as_ref();
    let main = network.map(|n| n.ip.clone()).filter(|ip| !ip.is_empty());
    let more = network.map(|n| n.additional_ips.as_slice()).unwrap_or_default();
    Sandbox {
        id: status.id.clone(),
        attempt: status.metadata.as_ref().map_or(0, |m| m.attempt),
        ready: status.state() == cri::PodSandboxState::SandboxReady,
        created_at: from_nanos(status.created_at, clock).unwrap_or(Timestamp::UNIX_EPOCH),
        ips: main.into_iter().chain(more.iter().map(|ip| ip.ip.clone())).collect(),
    }
}

/// Converts the CRI status of a container in `sandbox_id`.
pub(crate) fn container_record(
    status: &cri::ContainerStatus,
    sandbox_id: &str,
    clock: &Clock,
) -> ContainerRecord {
    let annotation = |key: &str| status.annotations.get(key).cloned();
    let image = status.image.as_ref();
    let user_image = image.map(|i| i.user_specified_image.clone()).filter(|i| !i.is_empty());
    let metadata = status.metadata.as_ref();
    ContainerRecord {
        id: status.id.clone(),
        sandbox_id: sandbox_id.to_owned(),
        name: status
            .labels
            .get(CONTAINER_NAME)
            .cloned()
            .or_else(|| metadata.map(|m| m.name.clone()))
            .unwrap_or_default(),
        attempt: annotation(RESTART_COUNT)
            .and_then(|text| text.parse().ok())
            .or_else(|| metadata.map(|m| m.attempt))
            .unwrap_or(0),
        state: phase(status.state()),
        created_at: from_nanos(status.created_at, clock).unwrap_or(Timestamp::UNIX_EPOCH),
        started_at: from_nanos(status.started_at, clock),
        finished_at: from_nanos(status.finished_at, clock),
        exit_code: status.exit_code,
        reason: status.reason.clone(),
        message: status.message.clone(),
        image: user_image.or_else(|| image.map(|i| i.image.clone())).unwrap_or_default(),
        image_id: if status.image_ref.is_empty() {
            status.image_id.clone()
        } else {
            status.image_ref.clone()
        },
        hash: annotation(CONTAINER_HASH).unwrap_or_default(),
    }
}

/// Maps a CRI container state to the planner's phase.
pub(crate) fn phase(state: cri::ContainerState) -> ContainerPhase {
    match state {
        cri::ContainerState::ContainerCreated => ContainerPhase::Created,
        cri::ContainerState::ContainerRunning => ContainerPhase::Running,
        cri::ContainerState::ContainerExited => ContainerPhase::Exited,
        cri::ContainerState::ContainerUnknown => ContainerPhase::Unknown,
    }
}

fn pod_labels(id: &PodId) -> [(String, String); 3] {
    [
        (POD_NAME.to_owned(), id.name.clone()),
        (POD_NAMESPACE.to_owned(), id.namespace.clone()),
        (POD_UID.to_owned(), id.uid.clone()),
    ]
}

/// Converts system time in Unix nanoseconds to cluster time; `None` for 0, which means unset.
fn from_nanos(value: i64, clock: &Clock) -> Option<Timestamp> {
    (value > 0)
        .then(|| Timestamp::from_nanosecond(i128::from(value)).ok())
        .flatten()
        .map(|at| clock.convert_system_time(at))
}

fn port_mappings(spec: &PodSpec) -> Vec<cri::PortMapping> {
    if spec.host_network == Some(true) {
        // A host-network pod listens on the host's ports directly.
        return Vec::new();
    }
    let ports = spec.containers.iter().flat_map(|c| c.ports.iter().flatten());
    ports
        .map(|port| cri::PortMapping {
            protocol: match port.protocol.as_deref() {
                Some("UDP") => cri::Protocol::Udp,
                Some("SCTP") => cri::Protocol::Sctp,
                _ => cri::Protocol::Tcp,
            }
            .into(),
            container_port: port.container_port,
            host_port: port.host_port.unwrap_or(0),
            host_ip: port.host_ip.clone().unwrap_or_default(),
        })
        .collect()
}

/// The namespace modes of a pod. Its containers always share network and IPC.
fn namespaces(spec: &PodSpec) -> cri::NamespaceOption {
    let or_host =
        |shares: Option<bool>, own| if shares == Some(true) { cri::NamespaceMode::Node } else { own };
    let processes = match spec.share_process_namespace {
        Some(true) => cri::NamespaceMode::Pod,
        _ => cri::NamespaceMode::Container,
    };
    cri::NamespaceOption {
        network: or_host(spec.host_network, cri::NamespaceMode::Pod).into(),
        pid: or_host(spec.host_pid, processes).into(),
        ipc: or_host(spec.host_ipc, cri::NamespaceMode::Pod).into(),
        ..Default::default()
    }
}

/// Pod-level limits as cgroup v2 settings (KEP-2837).
fn pod_limits(spec: &PodSpec) -> HashMap<String, String> {
    let limits = spec.resources.as_ref().and_then(|resources| resources.limits.as_ref());
    let limit = |name: &str| limits.and_then(|limits| limits.get(name));
    let memory = limit("memory").and_then(quantity::units).map(|bytes| ("memory.max", bytes.to_string()));
    let cpu = limit("cpu").and_then(quantity::milli).map(|milli| {
        let quota_us = milli.saturating_mul(i128::from(CPU_PERIOD_US / 1000));
        ("cpu.max", format!("{quota_us} {CPU_PERIOD_US}"))
    });
    memory.into_iter().chain(cpu).map(|(name, value)| (name.to_owned(), value)).collect()
}

/// The most memory that a pod's containers can use at a time; `None` unless each has a limit.
fn memory_limit_sum(spec: &PodSpec) -> Option<i64> {
    let limit = |container| Some(resources(spec, container).memory_limit_in_bytes).filter(|bytes| *bytes > 0);
    let mut sidecars = 0_i64;
    let mut largest = 0_i64;
    for container in spec.init_containers.iter().flatten() {
        match container.restart_policy.as_deref() {
            Some("Always") => sidecars = sidecars.saturating_add(limit(container)?),
            _ => largest = largest.max(limit(container)?),
        }
    }
    let regular = spec
        .containers
        .iter()
        .try_fold(0_i64, |sum, container| Some(sum.saturating_add(limit(container)?)))?;
    Some(sidecars.saturating_add(largest.max(regular)))
}

/// The priority of a pod's containers for the OOM killer, with the upstream kubelet's values for each QoS class.
pub(crate) fn oom_score_adj(pod: &Pod) -> i64 {
    match pod.status.as_ref().and_then(|status| status.qos_class.as_deref()) {
        Some("Guaranteed") => -997,
        Some("BestEffort") => 1000,
        _ => 999,
    }
}

/// A container's CRI resources. Unset limits default to the pod-level limits.
pub(crate) fn resources(spec: &PodSpec, container: &Container) -> cri::LinuxContainerResources {
    let resources = container.resources.as_ref();
    let pod_limit = |name: &str| spec.resources.as_ref()?.limits.as_ref()?.get(name);
    let limit = |name: &str| resources.and_then(|r| r.limits.as_ref()?.get(name)).or_else(|| pod_limit(name));
    let request = |name: &str| resources.and_then(|r| r.requests.as_ref()?.get(name));
    let saturate = |value: i128| i64::try_from(value).unwrap_or(i64::MAX);
    let cpu_limit = limit("cpu").and_then(quantity::milli).map(saturate);
    let cpu_request = request("cpu").or(limit("cpu")).and_then(quantity::milli).map(saturate);
    cri::LinuxContainerResources {
        cpu_period: if cpu_limit.is_some() { CPU_PERIOD_US } else { 0 },
        cpu_quota: cpu_limit.map_or(0, |milli| milli.saturating_mul(CPU_PERIOD_US / 1000)),
        // 1024 shares are one core; 2 is the minimum.
        cpu_shares: cpu_request.map_or(2, |milli| (milli.saturating_mul(1024) / 1000).max(2)),
        memory_limit_in_bytes: limit("memory").and_then(quantity::units).map_or(0, saturate),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_first_container_of_a_runner_pod_hosts_runs() {
        let mut pod: Pod = serde_json::from_value(json!({
            "metadata": {"annotations": {"runtime.coracle.dev/entry": "runs"}},
            "spec": {"initContainers": [{"name": "init"}], "containers": [{"name": "job"}, {"name": "proxy"}]},
        }))
        .unwrap();
        let is_runner = ["init", "job", "proxy"].map(|name| runner_annotation(&pod, name).is_some());
        assert_eq!(is_runner, [false, true, false]);

        pod.metadata.annotations = None;
        assert_eq!(runner_annotation(&pod, "job"), None);
    }

    #[test]
    fn limits_become_quota_shares_and_bytes() {
        let container: Container = serde_json::from_value(json!({"name": "c", "resources": {
            "limits": {"cpu": "1500m", "memory": "64Mi"}, "requests": {"cpu": "500m"}}}))
        .unwrap();
        let out = resources(&PodSpec::default(), &container);
        assert_eq!((out.cpu_period, out.cpu_quota, out.cpu_shares), (100_000, 150_000, 512));
        assert_eq!(out.memory_limit_in_bytes, 64 << 20);
        let limits = json!({"containers": [], "resources": {"limits": {"memory": "1Gi", "cpu": "1"}}});
        let spec: PodSpec = serde_json::from_value(limits).unwrap();
        let out = resources(&spec, &Container::default());
        assert_eq!(
            (out.cpu_quota, out.memory_limit_in_bytes),
            (100_000, 1 << 30),
            "falls back to the pod's limits"
        );
        let together = pod_limits(&spec);
        assert_eq!((&*together["cpu.max"], &*together["memory.max"]), ("100000 100000", "1073741824"));
    }

    #[test]
    fn cri_conversion_round_trips() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "uid": "u"},
            "spec": {"containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}]}]}
        }))
        .unwrap();
        let spec = pod.spec.as_ref().unwrap();
        let id = PodId::of(&pod).unwrap();
        let input = ContainerInput {
            attempt: 3,
            image_ref: "sha256:1".into(),
            environment: Vec::new(),
            command: Vec::new(),
            args: Vec::new(),
            mounts: Vec::new(),
            managed_files: vec![cri::Mount { container_path: "/etc/hosts".into(), ..Default::default() }],
        };
        let config = container_config(&id, spec, &spec.containers[0], input);
        assert_eq!(config.annotations[CONTAINER_PORTS], r#"[{"containerPort":80}]"#);
        assert_eq!(config.annotations[LASTING_FILES], r#"["/etc/hosts"]"#);
        assert_eq!((config.mounts.len(), config.log_path.as_str()), (1, "c/3.log"));
        let status = cri::ContainerStatus {
            id: "x".into(),
            labels: config.labels.clone(),
            annotations: config.annotations.clone(),
            image: config.image.clone(),
            ..Default::default()
        };
        let record = container_record(&status, "s", &Clock::default());
        assert_eq!((record.name.as_str(), record.attempt), ("c", 3));
        assert_eq!(record.hash, spec_hash(&spec.containers[0]));
        assert_eq!(record.image, "i");
        assert_eq!(uid_of(&config.labels), Some("u"));
    }
}

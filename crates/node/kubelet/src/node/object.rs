//! Builds the Node object: labels, capacity, conditions, addresses, images.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::time::Duration;

use coracle_cri::runtime::v1 as cri;
use coracle_json::ToJson as _;
use coracle_objects::storage::local_path;
use coracle_objects::well_known::{FAKE_NODE, TUNNEL_ADDRESS, UPLINK};
use coracle_util::host::architecture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeSpec,
    NodeStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use serde_json::{Value, json};

use super::capacity::{Capacity, system_info};
use crate::config::Config;
use crate::devices;
use crate::plan::eviction::Pressures;
use crate::volumes::local_path_dir;

/// Maximum images listed in the Node, largest first; more would not help scheduling.
const IMAGES_MAX: usize = 50;
/// Labels that mark fake nodes and exclude them from load balancers, as their addresses are unreachable.
const FAKE_LABELS: [&str; 2] = [FAKE_NODE, "node.kubernetes.io/exclude-from-external-load-balancers"];
/// The annotation with the reason of the runtime's `WorkloadsConfined` condition. It is not a Node condition,
/// because tools treat every true condition except `Ready` as a problem.
const CONFINEMENT: &str = "coracle.dev/workload-confinement";

/// The condition of a node whose data directory cannot be written.
pub(super) const DISK_UNWRITABLE: &str = "coracle.dev/DiskUnwritable";
/// The condition of a node that ignores the pods of a restored cluster.
pub(super) const PODS_HELD: &str = "coracle.dev/PodsHeld";
/// The conditions of [`add_problem`].
const PROBLEMS: [&str; 2] = [DISK_UNWRITABLE, PODS_HELD];

/// Whether the node can run pods, and why not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Health {
    problem: Option<String>,
    runtime_version: Option<String>,
    confinement: Option<String>,
}

impl Health {
    /// The runtime has not been checked yet.
    pub(super) fn starting() -> Self {
        let problem = Some("the kubelet is starting".to_owned());
        Self { problem, runtime_version: None, confinement: None }
    }

    /// The runtime is unreachable or returned an error.
    pub(super) fn down(message: &str) -> Self {
        let problem = Some(format!("container runtime is down: {message}"));
        Self { problem, runtime_version: None, confinement: None }
    }

    /// The node is shutting down.
    pub(super) fn shutting_down() -> Self {
        Self { problem: Some("node is shutting down".to_owned()), runtime_version: None, confinement: None }
    }

    /// The health check timed out.
    pub(super) fn runtime_unresponsive(timeout: Duration) -> Self {
        Self::down(&format!("no response within {}s", timeout.as_secs()))
    }

    /// Derives the health from the runtime's `Status` response.
    pub(super) fn from_status(response: &cri::StatusResponse, runtime_version: Option<String>) -> Self {
        let conditions = response.status.as_ref().map(|s| s.conditions.as_slice());
        let conditions = conditions.unwrap_or_default();
        let problems: Vec<String> = ["RuntimeReady", "NetworkReady"]
            .into_iter()
            .filter_map(|required| match conditions.iter().find(|c| c.r#type == required) {
                Some(c) if c.status => None,
                Some(c) => Some(format!(
                    "container runtime not ready: {required}=false reason:{} message:{}",
                    c.reason, c.message
                )),
                None => Some(format!("container runtime does not report {required}")),
            })
            .collect();
        let problem = (!problems.is_empty()).then(|| problems.join(", "));
        let confined = conditions.iter().find(|c| c.r#type == "WorkloadsConfined");
        Self { problem, runtime_version, confinement: confined.map(|c| c.reason.clone()) }
    }

    pub(super) fn ready(&self) -> bool {
        self.problem.is_none()
    }
}

/// The images that a node has.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Images(Vec<ContainerImage>);

impl Images {
    pub(super) fn of(images: &[cri::Image]) -> Self {
        let mut list: Vec<ContainerImage> = images
            .iter()
            .map(|image| ContainerImage {
                names: Some(image.repo_digests.iter().chain(&image.repo_tags).cloned().collect()),
                size_bytes: Some(i64::try_from(image.size).unwrap_or(i64::MAX)),
            })
            .collect();
        list.sort_by(|a, b| b.size_bytes.cmp(&a.size_bytes).then_with(|| a.names.cmp(&b.names)));
        list.truncate(IMAGES_MAX);
        Self(list)
    }
}

/// The Node without its status.
pub(super) fn node(config: &Config) -> Node {
    let mut labels = config.settings.labels.clone();
    for (key, value) in [
        ("kubernetes.io/os", super::OS),
        ("kubernetes.io/arch", architecture()),
        ("kubernetes.io/hostname", config.node_name.as_str()),
        ("beta.kubernetes.io/os", super::OS),
        ("beta.kubernetes.io/arch", architecture()),
    ] {
        labels.insert(key.to_owned(), value.to_owned());
    }
    if config.settings.autonomous {
        labels.insert(coracle_objects::autonomy::LABEL.to_owned(), "true".to_owned());
    }
    let mut annotations = BTreeMap::new();
    let mut spec = NodeSpec::default();
    if let Some(fake) = &config.fake {
        labels.extend(FAKE_LABELS.map(|key| (key.to_owned(), "true".to_owned())));
        labels.extend(fake.group.labels.clone());
        spec.taints = Some(fake.group.taints.clone());
        spec.pod_cidr = Some(fake.pod_cidr.clone());
        spec.pod_cidrs = Some(vec![fake.pod_cidr.clone()]);
    }
    coracle_objects::node_registration::add_taints(&mut spec.taints, &config.settings.taints);
    let volumes = local_path_dir(config).to_string_lossy().into_owned();
    annotations.insert(local_path::DIRECTORY.to_owned(), volumes);
    if config.uplink.is_some() {
        annotations.insert(UPLINK.to_owned(), "true".to_owned());
    }
    if let Some(address) = &config.tunnel_address {
        annotations.insert(TUNNEL_ADDRESS.to_owned(), address.clone());
    }
    Node {
        metadata: ObjectMeta {
            name: Some(config.node_name.clone()),
            labels: Some(labels),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        spec: Some(spec),
        ..Node::default()
    }
}

/// The patch that brings the labels and annotations of an existing Node up to date.
pub(super) fn metadata_patch(node: &Node) -> Value {
    json!({ "metadata": {
        "labels": node.metadata.labels,
        "annotations": node.metadata.annotations,
    }})
}

/// The patch for the Node's annotations, if its confinement level differs from that of a ready runtime.
pub(super) fn confinement_patch(health: &Health, node: &Node) -> Option<Value> {
    let stored = node.metadata.annotations.as_ref().and_then(|all| all.get(CONFINEMENT));
    (health.ready() && stored != health.confinement.as_ref())
        .then(|| json!({ CONFINEMENT: health.confinement }))
}

/// Builds the Node's status, keeping the transition times of `previous`.
pub(super) fn status(
    config: &Config,
    api_address: SocketAddr,
    capacity: Capacity,
    (health, pressures): (&Health, Pressures),
    previous: Option<&NodeStatus>,
    images: &Images,
) -> NodeStatus {
    let now = whole_seconds(config.clock.now());
    let version = health.runtime_version.clone();
    let previous_version = previous.and_then(|s| s.node_info.as_ref());
    let version =
        version.or_else(|| previous_version.map(|i| i.container_runtime_version.clone())).unwrap_or_default();
    let configured = config.fake.iter().flat_map(|fake| &fake.group.capacity);
    let with_extended = |mut resources: BTreeMap<_, _>, devices: BTreeMap<_, _>| {
        resources.extend(devices);
        resources.extend(
            configured.clone().filter(|(name, _)| is_extended(name)).map(|(a, b)| (a.clone(), b.clone())),
        );
        Some(resources)
    };
    NodeStatus {
        addresses: Some(vec![
            address("InternalIP", config.node_ip.to_string()),
            address("Hostname", config.node_name.clone()),
        ]),
        capacity: with_extended(capacity.resources(), devices::capacity(&config.settings.devices)),
        allocatable: with_extended(
            capacity.allocatable(&config.settings, config.pod_memory_bytes_max).resources(),
            devices::allocatable(&config.settings.devices),
        ),
        conditions: Some(conditions(health, pressures, previous, &now)),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port: i32::from(api_address.port()) }),
        }),
        images: (!images.0.is_empty()).then(|| images.0.clone()),
        node_info: Some(system_info(config.settings.version, version)),
        ..NodeStatus::default()
    }
}

/// Adds a condition that a node has only while there is a `problem`, which is a reason and a message.
pub(super) fn add_problem(
    status: &mut NodeStatus,
    previous: Option<&NodeStatus>,
    kind: &str,
    problem: Option<(&str, String)>,
    now: Timestamp,
) {
    let Some((reason, message)) = problem else { return };
    let now = whole_seconds(now);
    let since = previous.and_then(|previous| condition(previous, kind)?.last_transition_time.clone());
    status.conditions.get_or_insert_default().push(NodeCondition {
        type_: kind.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: Some(since.unwrap_or_else(|| now.clone())),
        last_heartbeat_time: Some(now),
    });
}

fn condition<'a>(status: &'a NodeStatus, kind: &str) -> Option<&'a NodeCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

/// Copies extended resources, which administrators add to the stored Node's capacity, into `allocatable`.
pub(super) fn add_extended_allocatable(status: &mut NodeStatus, stored: Option<&NodeStatus>) {
    let reported = stored.and_then(|stored| stored.capacity.as_ref());
    let extended = reported
        .into_iter()
        .flatten()
        .filter(|(name, _)| is_extended(name) && !name.starts_with(devices::PREFIX));
    let allocatable = status.allocatable.get_or_insert_default();
    allocatable.extend(extended.map(|(name, amount)| (name.clone(), amount.clone())));
}

/// Whether `name` is an extended resource: qualified, and outside `kubernetes.io`.
fn is_extended(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/")
}

/// Hashes a status, ignoring heartbeat times.
pub(super) fn fingerprint(status: &NodeStatus) -> u64 {
    let mut status = status.clone();
    for condition in status.conditions.iter_mut().flatten() {
        condition.last_heartbeat_time = None;
    }
    let mut hasher = DefaultHasher::new();
    status.to_json().unwrap_or_default().hash(&mut hasher);
    hasher.finish()
}

/// The status of the Ready condition.
pub(super) fn readiness(status: &NodeStatus) -> Option<&str> {
    condition(status, "Ready").map(|ready| ready.status.as_str())
}

/// The strategic merge patch that replaces `stored` with `status`.
pub(super) fn status_patch(status: &NodeStatus, stored: Option<&NodeStatus>) -> serde_json::Result<Value> {
    let is_resolved = |kind: &&str| {
        condition(status, kind).is_none() && stored.is_some_and(|stored| condition(stored, kind).is_some())
    };
    let resolved: Vec<&str> = PROBLEMS.into_iter().filter(is_resolved).collect();
    let mut status = status.to_value()?;
    if let Some(conditions) = status["conditions"].as_array_mut() {
        conditions.extend(resolved.iter().map(|kind| json!({"type": kind, "$patch": "delete"})));
    }
    // Resources are merged by name, so removed ones must be set to null.
    let before = stored.and_then(|stored| stored.allocatable.as_ref()).into_iter().flatten();
    for (name, _) in before.filter(|(name, _)| is_extended(name)) {
        if let Some(allocatable) = status["allocatable"].as_object_mut() {
            allocatable.entry(name.clone()).or_insert(Value::Null);
        }
    }
    let before = stored.and_then(|stored| stored.capacity.as_ref()).into_iter().flatten();
    for (name, _) in before.filter(|(name, _)| name.starts_with(devices::PREFIX)) {
        if let Some(capacity) = status["capacity"].as_object_mut() {
            capacity.entry(name.clone()).or_insert(Value::Null);
        }
    }
    // Merging addresses by type keeps an address that the node had before only if its type
    // is still in use, which is what is wanted; nothing else here is merged but conditions.
    if let Some(fields) = status.as_object_mut() {
        fields.entry("images").or_insert(Value::Null);
    }
    Ok(json!({ "status": status }))
}

fn conditions(
    health: &Health,
    pressures: Pressures,
    previous: Option<&NodeStatus>,
    now: &Time,
) -> Vec<NodeCondition> {
    let (ready, reason, message) = match &health.problem {
        None => ("True", "KubeletReady", "kubelet is posting ready status".to_owned()),
        Some(problem) => ("False", "KubeletNotReady", problem.clone()),
    };
    let rows = [
        (
            ("MemoryPressure", pressures.memory),
            ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
            ("KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
        ),
        (
            ("DiskPressure", pressures.disk),
            ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
            ("KubeletHasDiskPressure", "kubelet has disk pressure"),
        ),
        (
            ("PIDPressure", pressures.processes),
            ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
            ("KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
        ),
    ];
    let pressures = rows.map(|((kind, holds), no, yes)| {
        let (status, (reason, message)) = if holds { ("True", yes) } else { ("False", no) };
        (kind, status, reason, message.to_owned())
    });
    pressures
        .into_iter()
        .chain([("Ready", ready, reason, message)])
        .map(|(kind, status, reason, message)| {
            let before = previous
                .and_then(|s| s.conditions.as_ref())
                .and_then(|list| list.iter().find(|c| c.type_ == kind && c.status == status));
            NodeCondition {
                type_: kind.to_owned(),
                status: status.to_owned(),
                reason: Some(reason.to_owned()),
                message: Some(message),
                last_heartbeat_time: Some(now.clone()),
                last_transition_time: before
                    .and_then(|c| c.last_transition_time.clone())
                    .or_else(|| Some(now.clone())),
            }
        })
        .collect()
}

/// Event reasons for the pressures that changed since `reported`; for all of them if it is `None`.
pub(super) fn pressure_event_reasons(
    reported: Option<Pressures>,
    now: Pressures,
) -> impl Iterator<Item = &'static str> {
    let rows = [
        (
            reported.map(|reported| reported.memory),
            now.memory,
            "NodeHasInsufficientMemory",
            "NodeHasSufficientMemory",
        ),
        (reported.map(|reported| reported.disk), now.disk, "NodeHasDiskPressure", "NodeHasNoDiskPressure"),
        (
            reported.map(|reported| reported.processes),
            now.processes,
            "NodeHasInsufficientPID",
            "NodeHasSufficientPID",
        ),
    ];
    let changed = rows.into_iter().filter(|(reported, now, ..)| *reported != Some(*now));
    changed.map(|(_, now, yes, no)| if now { yes } else { no })
}

fn address(kind: &str, address: String) -> NodeAddress {
    NodeAddress { type_: kind.to_owned(), address }
}

fn whole_seconds(now: Timestamp) -> Time {
    Time(Timestamp::from_second(now.as_second()).unwrap_or(now))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(network: bool) -> cri::StatusResponse {
        let condition = |kind: &str, status| cri::RuntimeCondition {
            r#type: kind.into(),
            status,
            reason: "NoPodCidr".into(),
            message: "no addresses yet".into(),
        };
        cri::StatusResponse {
            status: Some(cri::RuntimeStatus {
                conditions: vec![condition("RuntimeReady", true), condition("NetworkReady", network)],
            }),
            ..Default::default()
        }
    }

    fn status_with(health: &Health, previous: Option<&NodeStatus>) -> NodeStatus {
        let capacity = Capacity { cpu_milli: 1000, memory_bytes: 0, disk_bytes: 0, pods: 1 };
        let address = "127.0.0.1:10250".parse().unwrap();
        status(
            &Config::default(),
            address,
            capacity,
            (health, Pressures::default()),
            previous,
            &Images::default(),
        )
    }

    #[test]
    fn node_is_ready_when_runtime_and_network_are_ready() {
        assert!(Health::from_status(&answer(true), None).ready());
        let waiting = Health::from_status(&answer(false), None);
        assert!(!waiting.ready());
        let status = status_with(&waiting, None);
        let ready = status.conditions.unwrap().pop().unwrap();
        assert_eq!((ready.type_.as_str(), ready.status.as_str()), ("Ready", "False"));
        assert!(ready.message.unwrap().contains("NetworkReady=false reason:NoPodCidr"));
    }

    #[test]
    fn extended_resources_track_capacity() {
        let stored = |capacity: Value, allocatable: Value| -> NodeStatus {
            serde_json::from_value(json!({"capacity": capacity, "allocatable": allocatable})).unwrap()
        };
        let dongle = json!({"example.com/dongle": "4", "cpu": "9"});
        for (stored, expected) in
            [(stored(dongle.clone(), json!({})), json!("4")), (stored(json!({}), dongle), Value::Null)]
        {
            let mut status = status_with(&Health::from_status(&answer(true), None), None);
            add_extended_allocatable(&mut status, Some(&stored));
            let patch = status_patch(&status, Some(&stored)).unwrap();
            let allocatable = patch["status"]["allocatable"].as_object().unwrap();
            assert_eq!(allocatable.get("example.com/dongle"), Some(&expected));
            assert_eq!(allocatable["cpu"], "1");
        }
    }

    #[test]
    fn reports_pressure_initially_and_on_change() {
        let words = |reported, now| pressure_event_reasons(reported, now).collect::<Vec<_>>();
        let none = Pressures::default();
        let full = Pressures { disk: true, ..Pressures::default() };
        assert_eq!(
            words(None, none),
            ["NodeHasSufficientMemory", "NodeHasNoDiskPressure", "NodeHasSufficientPID"]
        );
        assert_eq!(words(Some(none), full), ["NodeHasDiskPressure"]);
        assert_eq!(words(Some(full), none), ["NodeHasNoDiskPressure"]);
        assert!(words(Some(full), full).is_empty());
    }

    #[test]
    fn writes_status_only_when_changed() {
        let ready = Health::from_status(&answer(true), Some("coracle://1".into()));
        let first = status_with(&ready, None);
        assert_eq!(fingerprint(&first), fingerprint(&status_with(&ready, Some(&first))));
        assert_ne!(fingerprint(&first), fingerprint(&status_with(&Health::down("x"), Some(&first))));
    }

    #[test]
    fn confinement_annotation_follows_the_runtime() {
        let mut response = answer(true);
        let unreported = Health::from_status(&response, None);
        response.status.as_mut().unwrap().conditions.push(cri::RuntimeCondition {
            r#type: "WorkloadsConfined".into(),
            reason: "Partial".into(),
            ..Default::default()
        });
        let partial = Health::from_status(&response, None);
        for (health, stored, expected) in [
            (&partial, None, Some(json!("Partial"))),
            (&partial, Some("Full"), Some(json!("Partial"))),
            (&partial, Some("Partial"), None),
            (&unreported, Some("Full"), Some(Value::Null)),
            (&unreported, None, None),
            (&Health::down("x"), Some("Full"), None),
        ] {
            let mut node = Node::default();
            node.metadata.annotations =
                stored.map(|level: &str| [(CONFINEMENT.to_owned(), level.to_owned())].into());
            assert_eq!(confinement_patch(health, &node), expected.map(|level| json!({ CONFINEMENT: level })));
        }
    }
}

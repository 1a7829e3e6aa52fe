//! What the state machine looks at: the pod as the API server has it, the sandboxes and
//! containers as the runtime reports them, and what the kubelet remembers between.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Node, Pod, PodSpec, PodStatus, ResourceRequirements};

use super::backoff::{CrashLoop, Failure, policy_for};
use super::probe::ContainerProbes;
use crate::scheduler::resources::Resources;

/// Everything a decision about one pod depends on.
#[derive(Debug, Clone, Copy)]
pub struct PodView<'a> {
    /// The pod as last seen.
    pub pod: &'a Pod,
    /// Its ephemeral containers, as [`ephemeral`] gives them.
    pub ephemeral: &'a [Container],
    /// What the node's other pods ask for; only needed where [`super::resize::is_wanted`].
    pub others: &'a Resources,
    /// The API server has it no more.
    pub gone: bool,
    /// The newest status known to be stored: what was last read or written.
    pub status: &'a PodStatus,
    /// The node it runs on.
    pub node: &'a NodeFacts,
    /// Every sandbox of this pod that the runtime has.
    pub sandboxes: &'a [Sandbox],
    /// Every container of this pod that the runtime has, in any of its sandboxes.
    pub containers: &'a [ContainerRecord],
    /// What the kubelet remembers about it.
    pub state: &'a PodSyncState,
    /// The time.
    pub now: Timestamp,
}

/// What pods may learn about their node, and what statuses repeat of it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeFacts {
    /// Its name.
    pub name: String,
    /// Its addresses, the main one first.
    pub host_ips: Vec<String>,
    /// The runtime's name, which container ids begin with.
    pub runtime_name: String,
    /// Allocatable processor time, in thousandths of a core.
    pub allocatable_cpu_milli: i128,
    /// Allocatable memory, in bytes.
    pub allocatable_memory: i128,
    /// Allocatable local disk, in bytes.
    pub allocatable_ephemeral: i128,
    /// The object, once it is known.
    pub object: Option<Arc<Node>>,
}

/// A pod sandbox in the runtime.
#[derive(Debug, Clone, PartialEq)]
pub struct Sandbox {
    /// The runtime's id.
    pub id: String,
    /// 0 for the pod's first sandbox.
    pub attempt: u32,
    /// Whether it can hold running containers.
    pub ready: bool,
    /// When it was made.
    pub created_at: Timestamp,
    /// Its addresses, the main one first.
    pub ips: Vec<String>,
}

impl Sandbox {
    /// The addresses that the pod is known by: the node's where it has the host's network.
    pub fn pod_ips<'a>(&'a self, spec: Option<&PodSpec>, node: &'a NodeFacts) -> &'a [String] {
        if spec.is_some_and(|spec| spec.host_network == Some(true)) { &node.host_ips } else { &self.ips }
    }
}

/// The state of a container in the runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerPhase {
    /// Made, never started.
    Created,
    /// Running.
    Running,
    /// Ended.
    Exited,
    /// The runtime cannot tell.
    Unknown,
}

/// A container in the runtime.
#[derive(Debug, Clone, PartialEq)]
pub struct ContainerRecord {
    /// The runtime's id.
    pub id: String,
    /// The sandbox that it is in.
    pub sandbox_id: String,
    /// Its name in the pod.
    pub name: String,
    /// How many containers of this name came before it: the restart count.
    pub attempt: u32,
    /// Its state.
    pub state: ContainerPhase,
    /// When it was made.
    pub created_at: Timestamp,
    /// When it was started.
    pub started_at: Option<Timestamp>,
    /// When it ended.
    pub finished_at: Option<Timestamp>,
    /// Its exit code, once it ended.
    pub exit_code: i32,
    /// One word on why it ended.
    pub reason: String,
    /// More on why it ended.
    pub message: String,
    /// The image as the pod names it.
    pub image: String,
    /// The image's digest.
    pub image_id: String,
    /// [`spec_hash`] of the specification that it was made from.
    pub hash: String,
}

/// What the kubelet remembers about a pod; lost at a restart and then relearned.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PodSyncState {
    /// When this kubelet first saw the pod.
    pub first_seen: Option<Timestamp>,
    /// Restarts by container name.
    pub crashes: BTreeMap<String, CrashLoop>,
    /// The last failed attempt to start each container.
    pub failures: BTreeMap<String, Failure>,
    /// The last failed attempt to make a sandbox.
    pub sandbox_failure: Option<Failure>,
    /// The pod's volumes.
    pub volumes: Volumes,
    /// Probe results by container id.
    pub probes: BTreeMap<String, ContainerProbes>,
    /// The pause that each container's BackOff event was sent for; under no name, the end of the pod's time.
    pub announced: BTreeMap<String, Timestamp>,
    /// The deletion of the API object.
    pub delete: ApiDelete,
    /// Why the node wants the pod to end, if it does.
    pub eviction: Option<Eviction>,
    /// Whether the node needs the room that an ended pod's containers and logs take.
    pub prune: bool,
    /// The resources that containers were given, by their ids.
    pub applied: BTreeMap<String, ResourceRequirements>,
    /// Those of the pod as a whole that they were told.
    pub pod_applied: Option<ResourceRequirements>,
    /// The last attempt to give them others, if it failed.
    pub resize_failure: Option<Failure>,
    /// The last restart of all containers.
    pub restart_all: Option<RestartAll>,
}

/// A restart of all containers of a pod, after the exit of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestartAll {
    /// The name of the container that ended.
    pub cause: String,
    /// What was made before then is outdated.
    pub at: Timestamp,
}

/// The node cannot keep a pod any longer, or not take it at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eviction {
    /// The reason of the pod's status: `Evicted`, `Terminated`, `OutOfcpu`.
    pub reason: &'static str,
    /// What happened, for the user.
    pub message: String,
    /// Seconds from asking the containers to end to killing them.
    pub grace_s: i64,
    /// The pod never began here: nothing is disrupted.
    pub is_rejection: bool,
}

/// Whether the pod's volumes are there.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Volumes {
    /// Not set up, or not known to be.
    #[default]
    Unmounted,
    /// All are there.
    Mounted,
    /// At least one is not, and why.
    Failed(Failure),
}

/// The last step of a pod's life: its object is deleted.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum ApiDelete {
    /// Not asked for.
    #[default]
    Pending,
    /// The API server has accepted it; finalizers may still hold the object.
    Sent,
    /// It failed.
    Failed(Failure),
}

impl PodSyncState {
    /// Notes that `container` could not be started.
    pub fn start_failed(&mut self, container: &str, reason: &'static str, message: String, now: Timestamp) {
        let failure = Failure::after(self.failures.get(container), policy_for(reason), reason, message, now);
        self.failures.insert(container.to_owned(), failure);
    }

    /// Notes that `container` runs; `previous_end` is when the one before it ended.
    pub fn started(&mut self, container: &str, previous_end: Option<Timestamp>, now: Timestamp) {
        self.failures.remove(container);
        if let Some(finished) = previous_end {
            let state = CrashLoop::restarted(self.crashes.get(container), finished, now);
            self.crashes.insert(container.to_owned(), state);
        }
    }

    /// Forgets probe results of containers that are not in `live`.
    pub fn retain_probes(&mut self, live: &[ContainerRecord]) {
        self.probes.retain(|id, _| live.iter().any(|c| &c.id == id && c.state == ContainerPhase::Running));
    }
}

/// What part a container plays in its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerKind {
    /// Runs to its end before what follows it in the pod.
    Init,
    /// An init container with restartPolicy Always: started in order, then runs beside.
    Sidecar,
    /// An ordinary container.
    Regular,
    /// Added while the pod runs, to look into it; never restarted.
    Ephemeral,
}

/// All containers of a pod in starting order.
pub fn containers(spec: &PodSpec) -> impl Iterator<Item = (ContainerKind, &Container)> {
    let init = spec.init_containers.iter().flatten().map(|c| {
        let sidecar = c.restart_policy.as_deref() == Some("Always");
        (if sidecar { ContainerKind::Sidecar } else { ContainerKind::Init }, c)
    });
    init.chain(spec.containers.iter().map(|c| (ContainerKind::Regular, c)))
}

/// The ephemeral containers of a pod as containers: they have the same fields.
pub fn ephemeral(spec: &PodSpec) -> Vec<Container> {
    let all = spec.ephemeral_containers.iter().flatten();
    all.filter_map(|one| serde_json::from_value(serde_json::to_value(one).ok()?).ok()).collect()
}

/// Where events point: `spec.containers{web}`.
pub fn field_path(kind: ContainerKind, container: &str) -> String {
    match kind {
        ContainerKind::Regular => format!("spec.containers{{{container}}}"),
        ContainerKind::Ephemeral => format!("spec.ephemeralContainers{{{container}}}"),
        _ => format!("spec.initContainers{{{container}}}"),
    }
}

/// `name_namespace(uid)`, as kubelets name pods in messages.
pub fn full_name(pod: &Pod) -> String {
    let text = |part: &Option<String>| part.clone().unwrap_or_default();
    let meta = &pod.metadata;
    format!("{}_{}({})", text(&meta.name), text(&meta.namespace), text(&meta.uid))
}

/// A hash of what makes a running container outdated when it changes: its name and image.
pub fn spec_hash(container: &Container) -> String {
    // FNV-1a, 32 bits: not against attackers, only against accidents.
    let mut hash: u32 = 0x811c_9dc5;
    let image = container.image.as_deref().unwrap_or_default();
    for byte in container.name.bytes().chain([0]).chain(image.bytes()) {
        hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    }
    format!("{hash:x}")
}

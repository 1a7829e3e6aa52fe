//! The state machine's input: the pod from the API server, its sandboxes and containers from the runtime, and
//! the kubelet's state between syncs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coracle_json::{FromJson as _, ToJson as _};
use coracle_objects::pod::resources::Resources;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Node, Pod, PodSpec, PodStatus, ResourceRequirements};

use super::backoff::{CrashLoop, Failure, policy_for};
use super::probe::ContainerProbes;

/// Everything a decision about one pod depends on.
#[derive(Debug, Clone, Copy)]
pub struct PodView<'a> {
    /// The pod as last seen.
    pub pod: &'a Pod,
    /// Its ephemeral containers, as [`ephemeral_containers`] gives them.
    pub ephemeral: &'a [Container],
    /// The requests of the node's other pods; only needed if [`super::resize::is_requested`].
    pub others: &'a Resources,
    /// Whether the pod was removed from the API server.
    pub gone: bool,
    /// The newest status known to be stored: what was last read or written.
    pub status: &'a PodStatus,
    /// The node it runs on.
    pub node: &'a NodeFacts,
    /// Every sandbox of this pod that the runtime has.
    pub sandboxes: &'a [Sandbox],
    /// Every container of this pod that the runtime has, in any of its sandboxes.
    pub containers: &'a [ContainerRecord],
    /// The kubelet's in-memory state for it.
    pub state: &'a PodSyncState,
    /// The time.
    pub now: Timestamp,
}

/// The node's properties, for the downward API, admission and pod statuses.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeFacts {
    /// Its name.
    pub name: String,
    /// Its addresses, the main one first.
    pub host_ips: Vec<String>,
    /// The runtime's name, which container ids begin with.
    pub runtime_name: String,
    /// Allocatable CPU, in millicores.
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
    /// When it was created.
    pub created_at: Timestamp,
    /// Its addresses, the main one first.
    pub ips: Vec<String>,
}

impl Sandbox {
    /// The pod's IPs: the node's with `hostNetwork`, otherwise the sandbox's.
    pub fn pod_ips<'a>(&'a self, spec: Option<&PodSpec>, node: &'a NodeFacts) -> &'a [String] {
        if spec.is_some_and(|spec| spec.host_network == Some(true)) { &node.host_ips } else { &self.ips }
    }
}

/// The state of a container in the runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerPhase {
    /// Created, never started.
    Created,
    /// Running.
    Running,
    /// Exited.
    Exited,
    /// The runtime reports an unknown state.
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
    /// When it was created.
    pub created_at: Timestamp,
    /// When it was started.
    pub started_at: Option<Timestamp>,
    /// When it exited.
    pub finished_at: Option<Timestamp>,
    /// Its exit code, once it has exited.
    pub exit_code: i32,
    /// The termination reason.
    pub reason: String,
    /// The termination message.
    pub message: String,
    /// The image as the pod names it.
    pub image: String,
    /// The image's digest.
    pub image_id: String,
    /// [`spec_hash`] of the specification that it was created from.
    pub hash: String,
}

/// The kubelet's in-memory state for a pod; lost at a restart and then rebuilt.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PodSyncState {
    /// When this kubelet first saw the pod.
    pub first_seen: Option<Timestamp>,
    /// Crash loop backoffs by container name.
    pub crashes: BTreeMap<String, CrashLoop>,
    /// The last failed attempt to start each container.
    pub failures: BTreeMap<String, Failure>,
    /// The last failed attempt to create a sandbox.
    pub sandbox_failure: Option<Failure>,
    /// The pod's volumes.
    pub volumes: Volumes,
    /// Probe results by container id.
    pub probes: BTreeMap<String, ContainerProbes>,
    /// The backoff expiry that each container's `BackOff` event was sent for. The empty name holds the pod's
    /// deadline.
    pub announced: BTreeMap<String, Timestamp>,
    /// The deletion of the API object.
    pub delete: ApiDelete,
    /// Set if the kubelet evicts or rejects the pod.
    pub eviction: Option<Eviction>,
    /// Whether to remove a finished pod's containers and logs to reclaim disk space.
    pub prune: bool,
    /// The ids of containers that an operator has asked to restart.
    pub restart_requests: std::collections::BTreeSet<String>,
    /// The resources that containers were given, by their ids. Boxed, because a map allocates 11 entries at once.
    pub applied: BTreeMap<String, Box<ResourceRequirements>>,
    /// The pod-level resources that were last applied.
    pub pod_applied: Option<ResourceRequirements>,
    /// The last resize attempt, if it failed.
    pub resize_failure: Option<Failure>,
    /// The last restart of all containers.
    pub restart_all: Option<RestartAll>,
    /// Set while an update or a shutdown keeps the pod's containers from running.
    pub hold: Option<Hold>,
    /// The containers that can start without a server, while the pod is [`Hold::Preparing`].
    pub prepared: BTreeSet<String>,
    /// Further conditions to report, by type.
    pub conditions: BTreeMap<&'static str, ExtraCondition>,
}

/// Why a pod that is not terminating starts no containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    /// It fetches what it needs while its predecessor runs.
    Preparing,
    /// It waits for its predecessor to stop.
    Waiting,
    /// It stops for its replacement, but retains its volumes and checkpoints.
    Suspended,
    /// Its autonomous node is shutting down. Unlike an evicted pod, it restarts with the node, even without a server.
    Shutdown,
}

/// A pod condition that does not follow from the containers' states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExtraCondition {
    /// Its status.
    pub is_true: bool,
    /// Its reason.
    pub reason: &'static str,
    /// Its message.
    pub message: String,
}

/// A restart of all containers of a pod, after the exit of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestartAll {
    /// The name of the container whose exit triggered it.
    pub cause: String,
    /// Containers created before this time are outdated.
    pub at: Timestamp,
}

/// The kubelet's eviction of a pod, or its rejection at admission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eviction {
    /// The reason of the pod's status: `Evicted`, `Terminated`, `OutOfcpu`.
    pub reason: &'static str,
    /// What happened, for the user.
    pub message: String,
    /// The termination grace period, in seconds.
    pub grace_s: i64,
    /// The pod was rejected at admission and never ran, so it gets no `DisruptionTarget`.
    pub is_rejection: bool,
}

/// The mount state of a pod's volumes.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Volumes {
    /// Not set up, or not known to be.
    #[default]
    Unmounted,
    /// All are mounted.
    Mounted,
    /// At least one failed to mount.
    Failed(Failure),
}

/// The state of the final delete request for a pod's API object.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum ApiDelete {
    /// Not sent yet.
    #[default]
    Pending,
    /// The API server has accepted it; finalizers may still hold the object.
    Sent,
    /// It failed.
    Failed(Failure),
}

impl PodSyncState {
    /// The recorded reason why a container is not running, as `REASON: MESSAGE`.
    #[must_use]
    pub fn obstacle(&self, container: &str) -> Option<String> {
        if let Some(Eviction { reason, message, .. }) = &self.eviction {
            return Some(format!("{reason}: {message}"));
        }
        let failure = match &self.volumes {
            Volumes::Failed(failure) => failure,
            _ => self.sandbox_failure.as_ref().or_else(|| self.failures.get(container))?,
        };
        Some(format!("{}: {}", failure.reason, failure.message))
    }

    /// Records that `container` failed to start.
    pub fn record_start_failure(
        &mut self,
        container: &str,
        reason: &'static str,
        message: String,
        now: Timestamp,
    ) {
        let failure = Failure::after(self.failures.get(container), policy_for(reason), reason, message, now);
        self.failures.insert(container.to_owned(), failure);
    }

    /// Records that `container` started; `previous_end` is when its predecessor exited.
    pub fn record_start(&mut self, container: &str, previous_end: Option<Timestamp>, now: Timestamp) {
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

/// A container's role in its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerKind {
    /// Runs to completion before later containers start.
    Init,
    /// An init container with restartPolicy Always: started in order, then runs alongside the regular
    /// containers.
    Sidecar,
    /// An ordinary container.
    Regular,
    /// Added to a running pod for debugging; never restarted.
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
pub fn ephemeral_containers(spec: &PodSpec) -> Vec<Container> {
    let all = spec.ephemeral_containers.iter().flatten();
    all.filter_map(|one| Container::from_json(&one.to_json().ok()?).ok()).collect()
}

/// The `fieldPath` for a container's events: `spec.containers{web}`.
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

//! The status of an App, with its condition types and reason codes.

use std::collections::BTreeMap;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::app::{AppType, Schedule};
use crate::is_default;
use crate::run_summary::RunSummary;

/// The types of conditions.
pub mod condition {
    /// Of an App: it is released and available, and nothing that it needs was rejected. Hosts do not count.
    pub const READY: &str = "Ready";
    /// Of an App: the release for its spec is serving. `Unknown` while it is in progress, and `False` if it failed.
    pub const RELEASED: &str = "Released";
    /// Of an App: the pods that it should have are ready.
    pub const AVAILABLE: &str = "Available";
    /// Of a host: a gateway routes it to the application.
    pub const ROUTED: &str = "Routed";
    /// Of a host that needs a certificate: it has one.
    pub const CERTIFICATE_READY: &str = "CertificateReady";
}

/// The reason codes of conditions and failed releases. Those of
/// [`FailureReason`](coracle_objects::pod::health::FailureReason) are used as well.
pub mod reason {
    /// The condition holds.
    pub const READY: &str = "Ready";
    /// The application has no pods until it gets a request or a run starts.
    pub const IDLE: &str = "Idle";
    /// The application is suspended.
    pub const SUSPENDED: &str = "Suspended";
    /// The App has no image.
    pub const NO_IMAGE: &str = "NoImage";
    /// No release is serving.
    pub const NO_RELEASE: &str = "NoRelease";
    /// A setting does not suit the image.
    pub const INVALID_SETTINGS: &str = "InvalidSettings";
    /// A Secret or ConfigMap does not exist.
    pub const SOURCE_NOT_FOUND: &str = "SourceNotFound";
    /// An object that the App does not own has a name that it needs.
    pub const NAME_CONFLICT: &str = "NameConflict";
    /// A quota, Pod Security or other admission control rejected an object.
    pub const REJECTED: &str = "Rejected";
    /// A node is downloading and compiling the image.
    pub const COMPILING: &str = "Compiling";
    /// Pods of another release are still running.
    pub const STOPPING: &str = "Stopping";
    /// Pods are being created or started.
    pub const STARTING: &str = "Starting";
    /// No node can run a pod.
    pub const UNSCHEDULABLE: &str = "Unschedulable";
    /// The application's nodes are offline.
    pub const NODE_OFFLINE: &str = "NodeOffline";
    /// The release command is running, or has failed.
    pub const RELEASE_COMMAND: &str = "ReleaseCommand";
    /// A service does not accept connections.
    pub const NOT_LISTENING: &str = "NotListening";
    /// A pod does not pass its health check.
    pub const UNHEALTHY: &str = "Unhealthy";
    /// A new pod runs, and is being watched for failures.
    pub const OBSERVING: &str = "Observing";
    /// Another Ingress or namespace has the host.
    pub const HOST_CONFLICT: &str = "HostConflict";
    /// No gateway is running.
    pub const NO_GATEWAY: &str = "NoGateway";
    /// The certificate is being issued.
    pub const ISSUING: &str = "Issuing";
}

/// The observed state of an application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct AppStatus {
    /// The generation of the spec that this status describes.
    #[serde(skip_serializing_if = "is_default")]
    pub observed_generation: i64,
    /// The conditions Ready, Released and Available.
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    #[serde(skip_serializing_if = "is_default")]
    pub conditions: Vec<Condition>,
    /// The type, specified or inferred.
    #[serde(rename = "type")]
    #[serde(skip_serializing_if = "is_default")]
    pub type_: Option<AppType>,
    /// The number of the release for the observed spec.
    #[serde(skip_serializing_if = "is_default")]
    pub release: Option<u32>,
    /// The number of the latest release that became healthy.
    #[serde(skip_serializing_if = "is_default")]
    pub serving_release: Option<u32>,
    /// The number of pods that it should have.
    pub desired_replicas: i32,
    /// The number of pods, of any release.
    pub replicas: i32,
    /// The number of ready pods, of any release.
    pub ready_replicas: i32,
    /// The label selector of those pods.
    #[serde(skip_serializing_if = "is_default")]
    pub selector: String,
    /// The progress on the nodes that eachNode selects.
    #[serde(skip_serializing_if = "is_default")]
    pub nodes: Option<NodeCounts>,
    /// The URL of the first host that is routed: HTTPS if an issuer is set, and otherwise HTTP.
    #[serde(skip_serializing_if = "is_default")]
    pub url: Option<String>,
    /// The state of each host.
    #[serde(skip_serializing_if = "is_default")]
    pub hosts: Vec<HostStatus>,
    /// The hosts that the cluster chose, which apply while the spec has none.
    #[serde(skip_serializing_if = "is_default")]
    pub default_hosts: Vec<String>,
    /// The IP address and HTTP port of the gateway that the URLs refer to.
    #[serde(skip_serializing_if = "is_default")]
    pub gateway: Option<String>,
    /// How often the containers of the current pods have restarted.
    pub restarts: i32,
    /// The most recent crash of a pod that had passed its trial.
    #[serde(skip_serializing_if = "is_default")]
    pub last_crash: Option<Crash>,
    /// The pods whose MQTT messages are delayed, or whose messages or handlers have failed.
    #[serde(skip_serializing_if = "is_default")]
    pub messaging: Option<MessagingStatus>,
    /// The result of each schedule.
    #[serde(skip_serializing_if = "is_default")]
    pub schedules: Vec<ScheduleStatus>,
    /// The most recent run of a job, scheduled or requested. The runs of a sandbox are omitted.
    #[serde(skip_serializing_if = "is_default")]
    pub last_run: Option<RunSummary>,
    /// The names of the variables from `coracle app secret set`.
    #[serde(skip_serializing_if = "is_default")]
    pub secret_names: Vec<String>,
    /// The PersistentVolumeClaim that is mounted at /data.
    #[serde(skip_serializing_if = "is_default")]
    pub volume_claim: Option<String>,
    /// When that volume was last backed up.
    #[serde(skip_serializing_if = "is_default")]
    pub last_backup: Option<Timestamp>,
    /// The most recent restore of that volume.
    #[serde(skip_serializing_if = "is_default")]
    pub restore: Option<RestoreStatus>,
    /// The nodes that may have retained logs of its pods.
    #[serde(skip_serializing_if = "is_default")]
    pub log_nodes: Vec<String>,
}

/// One aspect of the state, in the form of Kubernetes' `metav1.Condition`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// The aspect.
    #[serde(rename = "type")]
    pub type_: String,
    /// True, False or Unknown.
    pub status: ConditionStatus,
    /// The cause of the status, as a reason code.
    pub reason: String,
    /// The cause of the status, for people.
    pub message: String,
    /// The generation of the spec that the condition describes.
    pub observed_generation: i64,
    /// When the status last changed.
    pub last_transition_time: Timestamp,
}

/// Whether a condition holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ConditionStatus {
    /// It holds.
    True,
    /// It does not hold.
    False,
    /// It is not decided yet.
    Unknown,
}

/// The number of nodes in each state of a rollout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeCounts {
    /// Nodes that run the current release.
    pub updated: u32,
    /// Nodes that are updating, or waiting for their turn.
    pub pending: u32,
    /// Nodes on which the latest release failed. They also count in another state once they have rolled back.
    pub failed: u32,
    /// Offline nodes that are not known to run the current release.
    pub offline: u32,
    /// Nodes that have no disk space for the current release. They try again later.
    pub deferred: u32,
}

/// The state of one host name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct HostStatus {
    /// The host name.
    pub name: String,
    /// Its HTTPS and HTTP URLs, once it is routed.
    #[serde(skip_serializing_if = "is_default")]
    pub urls: Vec<String>,
    /// The Secret with its certificate. A certificate that you store there is never replaced.
    #[serde(skip_serializing_if = "is_default")]
    pub secret_name: Option<String>,
    /// The conditions Routed and, if an issuer is set, CertificateReady.
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// An exit of a container that should have kept running.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct Crash {
    /// The name of the pod.
    pub pod: String,
    /// The number of the pod's release.
    #[serde(skip_serializing_if = "is_default")]
    pub release: Option<u32>,
    /// When the container exited.
    pub time: Timestamp,
    /// Its exit code.
    pub exit_code: i32,
    /// The runtime's reason code, such as Error or OOMKilled.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// The first line of the runtime's message.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
}

/// Problems with MQTT outboxes and triggers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct MessagingStatus {
    /// The number of pods that report a problem.
    pub degraded_pods: i32,
    /// The reports of up to ten of them, with the longest-standing first.
    pub pods: Vec<MessagingReport>,
}

/// One pod's problems with its MQTT outbox and triggers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct MessagingReport {
    /// The name of the pod.
    pub pod: String,
    /// The pod's node.
    pub node: String,
    /// The most serious problem: QueueCorrupt, OutboxWriteFailed, MessagesSetAside, OutboxDelayed or HandlerFailed.
    pub reason: String,
    /// The queue depth, the time of the oldest message and the failure counts, for people.
    pub message: String,
}

/// The result of one schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct ScheduleStatus {
    /// The schedule.
    #[serde(flatten)]
    pub schedule: Schedule,
    /// Its most recent run.
    #[serde(skip_serializing_if = "is_default")]
    pub last_run: Option<RunSummary>,
}

/// The progress of a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RestoreStatus {
    /// Filling, Switching, Completed or Failed.
    pub phase: RestorePhase,
    /// The PersistentVolume with the restored data.
    pub volume: String,
    /// The node of that volume.
    pub node: String,
    /// The PersistentVolume that retains the replaced data.
    #[serde(skip_serializing_if = "is_default")]
    pub previous_volume: Option<String>,
    /// The labels of the claim, while it is being recreated.
    #[serde(skip_serializing_if = "is_default")]
    pub claim_labels: BTreeMap<String, String>,
    /// The annotations of the claim, while it is being recreated.
    #[serde(skip_serializing_if = "is_default")]
    pub claim_annotations: BTreeMap<String, String>,
}

/// The stage that a restore has reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RestorePhase {
    /// The new volume receives the archive. The application is not affected yet.
    #[default]
    Filling,
    /// The claim is being recreated, so that it binds to the new volume.
    Switching,
    /// The claim is bound to the new volume.
    Completed,
    /// The new volume was deleted before the claim was bound to it.
    Failed,
}

impl AppStatus {
    /// The condition of this type.
    #[must_use]
    pub fn condition(&self, type_: &str) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.type_ == type_)
    }

    /// The status of the `Released` condition.
    #[must_use]
    pub fn released(&self) -> ConditionStatus {
        self.condition(condition::RELEASED).map_or(ConditionStatus::Unknown, |released| released.status)
    }
}

impl HostStatus {
    /// Whether a gateway routes the host to the application.
    #[must_use]
    pub fn is_routed(&self) -> bool {
        self.conditions
            .iter()
            .any(|one| one.type_ == condition::ROUTED && one.status == ConditionStatus::True)
    }
}

//! What a plan consists of: the complete list of effects that the kubelet has on a pod.

use std::fmt;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodStatus;

/// One step toward the pod's desired state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Set up every volume.
    MountVolumes,
    /// Create a sandbox.
    CreateSandbox {
        /// The number of earlier sandboxes.
        attempt: u32,
    },
    /// Make sure that the node has the container's image, by its pull policy.
    EnsureImage {
        /// The container's name.
        container: String,
    },
    /// Compile the container's image and checkpoint its configuration, so that it can start without a server.
    PrepareContainer {
        /// Its name.
        container: String,
    },
    /// Create the container in the newest sandbox.
    CreateContainer {
        /// Its name.
        container: String,
        /// Its restart count.
        attempt: u32,
    },
    /// Start the container just created.
    StartContainer {
        /// Its name.
        container: String,
    },
    /// Resize a running container to its desired resources.
    ResizeContainer {
        /// Its id.
        id: String,
        /// Its name.
        container: String,
    },
    /// Stop containers concurrently, except where `after` orders them.
    StopContainers(Vec<Stop>),
    /// Remove an exited container.
    RemoveContainer {
        /// Its id.
        id: String,
    },
    /// Stop a sandbox and whatever still runs in it.
    StopSandbox {
        /// Its id.
        id: String,
    },
    /// Remove a sandbox with its containers.
    RemoveSandbox {
        /// Its id.
        id: String,
    },
    /// Tear the volumes down.
    UnmountVolumes,
    /// Store the final status and delete the pod's object.
    DeletePod,
}

/// A container to stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stop {
    /// Its id.
    pub id: String,
    /// Its name.
    pub container: String,
    /// The remaining grace period in seconds, which includes waiting for `after` and the `preStop` hook.
    pub grace_s: i64,
    /// Ids of containers that must exit before this one is stopped, within the grace period.
    pub after: Vec<String>,
    /// The message of the event.
    pub message: String,
}

/// An event that a decision (rather than an action) gives rise to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedEvent {
    /// The container it is about; empty for the pod.
    pub container: String,
    /// Its reason, as in [`coracle_objects::pod::reason`].
    pub reason: &'static str,
    /// Whether its type is `Warning`.
    pub is_warning: bool,
    /// Its message.
    pub message: String,
    /// The end of the backoff or the pod deadline that it announces; stored in `PodSyncState::announced`.
    pub until: Timestamp,
}

/// The next actions, status and events for a pod.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// Run in order. A failed action skips those that depend on it; the driver plans again.
    pub actions: Vec<Action>,
    /// The status as it should be stored; `None` to leave what is there.
    pub status: Option<PodStatus>,
    /// Events to send.
    pub events: Vec<PlannedEvent>,
    /// Plan again at this time even if nothing happens.
    pub requeue_at: Option<Timestamp>,
    /// The status is about to change again: delay its write until this time to coalesce the two.
    pub hold_until: Option<Timestamp>,
    /// The pod is fully cleaned up and can be forgotten.
    pub finished: bool,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MountVolumes => f.write_str("mount volumes"),
            Self::CreateSandbox { attempt } => write!(f, "create sandbox #{attempt}"),
            Self::EnsureImage { container } => write!(f, "ensure image of {container}"),
            Self::PrepareContainer { container } => write!(f, "prepare {container}"),
            Self::CreateContainer { container, attempt } => {
                write!(f, "create {container} #{attempt}")
            }
            Self::StartContainer { container } => write!(f, "start {container}"),
            Self::ResizeContainer { container, .. } => write!(f, "resize {container}"),
            Self::StopContainers(stops) => {
                let list: Vec<_> = stops.iter().map(ToString::to_string).collect();
                write!(f, "stop {}", list.join(", "))
            }
            Self::RemoveContainer { id } | Self::RemoveSandbox { id } => write!(f, "remove {id}"),
            Self::StopSandbox { id } => write!(f, "stop {id}"),
            Self::UnmountVolumes => f.write_str("unmount volumes"),
            Self::DeletePod => f.write_str("delete pod"),
        }
    }
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}s", self.id, self.grace_s)?;
        if !self.after.is_empty() {
            write!(f, " after {}", self.after.join(" and "))?;
        }
        Ok(())
    }
}

//! The kubelet's decisions: the next actions for a pod, and its status.
//!
//! [`plan`] is the pod state machine: from what the API server wants, what the container
//! runtime reports and what the kubelet remembers ([`PodView`]) it derives the next actions
//! and the pod's status. The other modules make the supporting decisions:
//!
//! | module | question |
//! |---|---|
//! | [`backoff`] | when may a failed operation be retried? |
//! | [`image`] | is this image name valid, and must it be pulled? |
//! | [`credentials`] | which pull secrets match an image? |
//! | [`image_pulls`] | which pods may use an image that was pulled with a secret? |
//! | [`admission`] | does a new pod fit on the node? |
//! | [`eviction`] | which pods are evicted under node pressure? |
//! | [`limits`] | does a pod exceed its limits? |
//! | [`image_gc`] | which images are removed when the disk fills up? |
//! | `messaging` | when is the state of MQTT queues and triggers reported? |
//! | [`mod@env`] | what is a container's environment? |
//! | [`env_file`] | which variables does an env file in a volume define? |
//! | [`volume`] | which files does a projected volume hold? |
//! | [`probe`] | when does a probe run, and what do its results mean? |
//! | [`resize`] | which running containers are resized? |
//! | [`stage`] | what does a container on a fake node simulate? |
//! | [`static_pod`] | which pod does a static manifest define? |
//! | [`unsupported`] | which unsupported features does a pod request? |
//! | [`update`] | which version of a DaemonSet's pod runs on a device? |
//! | [`patch`] | which patch brings the stored status up to date? |
//!
//! Invariant: nothing here reads a clock, a file or a socket. Times are arguments, and a
//! plan made twice from one view is the same plan.

mod action;
pub mod admission;
pub mod backoff;
pub mod certificates;
mod conditions;
pub mod credentials;
mod decide;
pub mod env;
pub mod env_file;
pub mod eviction;
pub mod expand;
pub mod field;
pub mod image;
pub mod image_gc;
pub mod image_pulls;
mod lifecycle;
pub mod limits;
pub mod log_rotation;
pub(crate) mod messaging;
pub mod patch;
pub mod probe;
pub mod quantity;
pub mod resize;
mod restart;
pub mod restore;
pub(crate) mod service_env;
pub mod sources;
pub mod stage;
pub mod static_pod;
mod status;
#[cfg(test)]
mod tests;
pub mod unsupported;
pub mod update;
mod view;
pub mod volume;

pub use action::{Action, Plan, PlannedEvent, Stop};
pub use lifecycle::{GRACE_DEFAULT_S, plan};
pub use view::{
    ApiDelete, ContainerKind, ContainerPhase, ContainerRecord, Eviction, ExtraCondition, Hold, NodeFacts,
    PodSyncState, PodView, RestartAll, Sandbox, Volumes, containers, ephemeral_containers, field_path,
    full_name, spec_hash,
};

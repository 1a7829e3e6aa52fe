//! The boundary between a node and what runs its guests.
//!
//! `pod` implements these traits. A node calls it directly, or through the proxies in `worker`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1::{ContainerConfig, LinuxContainerResources, PodSandboxConfig};
use coracle_host_interfaces::keyvalue::cluster::Transport;
use coracle_images::Digest;
use coracle_pod_network::PodNet;
use coracle_telemetry::ContainerTelemetry;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::account::{BudgetUsage, NodeAccount, PodAccount};
use crate::code::CodeLoader;
use crate::databases::DatabaseJob;
use crate::error::NodeError;
use crate::exec::Output;
use crate::exit::Exit;
use crate::image::GuestImage;
use crate::mounts::ResolvedMount;
use crate::process::Signals;
use crate::program::ProgramSource;
use crate::streaming::{CommandSession, RequestedStreams};
use crate::usage::Usage;

/// How long a killed guest may take to exit: a tick, plus one bulk-memory instruction.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the guests of one node.
pub(crate) trait Backend: Send + Sync {
    /// The budget for what this process holds on behalf of guests.
    fn account(&self) -> &NodeAccount;

    /// The usage of all guests, in whichever process they run.
    fn budget_usage(&self) -> BoxFuture<'_, BudgetUsage>;

    /// Starts compiling a program, unless it is loaded. Dropping the future cancels that.
    fn precompile(&self, code: CodeLoader, source: ProgramSource) -> Option<BoxFuture<'static, ()>>;

    fn new_pod(self: Arc<Self>, parts: PodParts) -> Arc<dyn Pod>;

    /// Runs a job as a pod without containers. Dropping the future interrupts it.
    fn run_database_job(&self, parts: PodParts, job: DatabaseJob)
    -> BoxFuture<'_, Result<String, NodeError>>;

    /// Releases what outlives containers.
    fn shut_down(&self) -> BoxFuture<'_, ()>;
}

/// What a node provides to a pod.
pub(crate) struct PodParts {
    pub(crate) config: PodSandboxConfig,
    pub(crate) account: Arc<PodAccount>,
    pub(crate) code: CodeLoader,
    pub(crate) cluster: Option<Arc<dyn Transport>>,
    /// Called if the contents of the pod's memory-backed volumes are lost.
    pub(crate) on_volumes_lost: Box<dyn Fn() + Send + Sync>,
}

/// What the containers of a ready sandbox share. Dropping it cancels its compilations.
pub(crate) trait Pod: Send + Sync {
    /// Loads a container's programs and builds its file system.
    fn create(
        self: Arc<Self>,
        launch: Launch,
        net: PodNet,
    ) -> BoxFuture<'static, Result<Box<dyn CreatedContainer>, NodeError>>;
}

/// A container that is ready to start.
pub(crate) trait CreatedContainer: Send {
    /// On success, the guest is scheduled, and an HTTP component accepts connections.
    fn start(self: Box<Self>, options: StartOptions) -> BoxFuture<'static, Result<Started, NodeError>>;
}

pub(crate) struct StartOptions {
    pub(crate) limits: ContainerLimits,
    pub(crate) signals: Signals,
    pub(crate) telemetry: ContainerTelemetry,
}

pub(crate) struct Started {
    pub(crate) container: Arc<dyn RunningContainer>,
    /// Completes with the exit status and the final usage. Dropping it kills the container.
    pub(crate) exit: BoxFuture<'static, (Exit, Option<Usage>)>,
}

/// The operations on a container that has started.
pub(crate) trait RunningContainer: Send + Sync {
    fn set_limits(&self, limits: ContainerLimits) -> BoxFuture<'_, Result<(), NodeError>>;

    fn reopen_log(&self) -> BoxFuture<'_, Result<(), NodeError>>;

    /// `None` if it cannot be measured now.
    fn usage(&self) -> BoxFuture<'_, Option<Usage>>;

    /// Runs a command to completion. Dropping the future kills it.
    fn exec_sync(
        &self,
        args: Vec<String>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'_, Result<Output, NodeError>>;

    /// Checks a request while a failure can still be reported as an HTTP status.
    fn open_session(
        &self,
        kind: SessionKind,
        requested: RequestedStreams,
    ) -> BoxFuture<'_, Result<CommandSession, NodeError>>;
}

#[derive(Serialize, Deserialize)]
pub(crate) enum SessionKind {
    Exec(Vec<String>),
    Attach { stdin_once: bool },
}

/// The limits that change when a container is resized.
#[derive(Serialize, Deserialize)]
pub(crate) struct ContainerLimits {
    #[serde(with = "protobuf")]
    pub(crate) resources: LinuxContainerResources,
    /// The sum of the memory limits of the pod's containers, in bytes.
    pub(crate) pod_memory_sum: u64,
}

/// A container whose image and mounts the node has resolved.
#[derive(Serialize, Deserialize)]
pub(crate) struct Launch {
    /// With the image's defaults applied.
    #[serde(with = "protobuf")]
    pub(crate) config: ContainerConfig,
    pub(crate) image: GuestImage,
    pub(crate) main: MainSource,
    pub(crate) mounts: Vec<ResolvedMount>,
    /// The directory of the writable layer.
    pub(crate) upper_dir: PathBuf,
    pub(crate) log_path: Option<PathBuf>,
    /// The node's CA certificates.
    pub(crate) ca_bundle: Option<PathBuf>,
}

/// What a container runs.
#[derive(Serialize, Deserialize)]
pub(crate) enum MainSource {
    Program {
        source: ProgramSource,
        /// A module that must also be compiled before the container starts.
        tools: Option<Digest>,
    },
    /// A locked Spin application, as JSON.
    Spin(#[serde(with = "serde_bytes")] Vec<u8>),
}

/// Serializes a CRI message as its protobuf encoding.
pub(crate) mod protobuf {
    use prost::Message;
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    pub(crate) fn serialize<S: Serializer>(message: &impl Message, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&message.encode_to_vec())
    }

    pub(crate) fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<M, D::Error> {
        M::decode(<&[u8]>::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

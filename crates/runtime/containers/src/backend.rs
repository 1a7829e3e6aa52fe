//! The boundary between a node and what runs its guests.
//!
//! `pod` implements these traits. A node calls it directly, or through the proxies in `coracle-worker`.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1::{ContainerConfig, LinuxContainerResources, PodSandboxConfig};
use coracle_engine::code::CodeLoader;
use coracle_host_interfaces::keyvalue::cluster::Transport;
use coracle_images::Digest;
use coracle_pod_network::PodNet;
use coracle_telemetry::ContainerTelemetry;
use coracle_wasi::account::{BudgetUsage, NodeAccount, PodAccount};
use coracle_wasi::exec::Output;
use coracle_wasi::exit::Exit;
use coracle_wasi::image::GuestImage;
use coracle_wasi::process::Signals;
use coracle_wasi::program::ProgramSource;
use coracle_wasi::run::RunSpec;
use coracle_wasi::usage::Usage;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::databases::DatabaseJob;
use crate::error::ContainerError;
use crate::mounts::ResolvedMount;
use crate::streaming::{CommandSession, RequestedStreams};

/// How long a killed guest may take to exit: a tick, plus one bulk-memory instruction.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// How many images of its latest runs a pod keeps loaded. A run of another image loads its code again.
pub const RUN_IMAGES_MAX: usize = 4;

/// Runs the guests of one node.
pub trait Backend: Send + Sync {
    /// The budget for what this process holds on behalf of guests.
    fn account(&self) -> &NodeAccount;

    /// The usage of all guests, in whichever process they run.
    fn budget_usage(&self) -> BoxFuture<'_, BudgetUsage>;

    /// Starts compiling a program, unless it is loaded. Dropping the future cancels that.
    fn precompile(&self, code: CodeLoader, source: ProgramSource) -> Option<BoxFuture<'static, ()>>;

    /// Creates a pod. It occupies no worker until its first container is created.
    fn new_pod(self: Arc<Self>, parts: PodParts) -> Arc<dyn Pod>;

    /// Runs a job as a pod without containers. Dropping the future interrupts it.
    fn run_database_job(
        &self,
        parts: PodParts,
        job: DatabaseJob,
    ) -> BoxFuture<'_, Result<String, ContainerError>>;

    /// Releases what outlives containers.
    fn shut_down(&self) -> BoxFuture<'_, ()>;
}

/// What a node provides to a pod.
pub struct PodParts {
    /// The sandbox, as the kubelet requested it.
    pub config: PodSandboxConfig,
    /// The pod's budget in the node's process.
    pub account: Arc<PodAccount>,
    /// Compiles the pod's modules.
    pub code: CodeLoader,
    /// Access to the cluster's key-value stores, if the node has it.
    pub cluster: Option<Arc<dyn Transport>>,
    /// Called if the contents of the pod's memory-backed volumes are lost.
    pub on_volumes_lost: Box<dyn Fn() + Send + Sync>,
}

/// What the containers of a ready sandbox share. Dropping it cancels its compilations.
pub trait Pod: Send + Sync {
    /// Loads a container's programs and builds its file system.
    fn create(
        self: Arc<Self>,
        launch: Launch,
        net: PodNet,
    ) -> BoxFuture<'static, Result<Box<dyn CreatedContainer>, ContainerError>>;

    /// Completes once the pod has been dropped and its last host call has ended. `None` if nothing can end them.
    fn host_calls_ended(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

/// A container that is ready to start.
pub trait CreatedContainer: Send {
    /// On success, the guest is scheduled, and an HTTP component accepts connections.
    fn start(self: Box<Self>, options: StartOptions) -> BoxFuture<'static, Result<Started, ContainerError>>;
}

/// What the node determines when a container starts, rather than when it is created.
pub struct StartOptions {
    /// The current limits, which may have changed since the container was created.
    pub limits: ContainerLimits,
    /// Lets the node stop the container.
    pub signals: Signals,
    /// Exports traces and log records.
    pub telemetry: ContainerTelemetry,
    /// Set if the launch has a [`RunSpec`].
    pub run: Option<RunDescriptors>,
}

/// What the node has opened for a run.
pub struct RunDescriptors {
    /// The guest's end of the [run's channel](coracle_wasi::run).
    pub channel: OwnedFd,
    /// The launch's log file, if it has one.
    pub log: Option<File>,
    /// Canceled when the guest's end of the channel has been closed, so that the run holds nothing anymore.
    pub released: CancellationToken,
}

/// A container that has started.
pub struct Started {
    /// Controls the container until it exits. A run can read its output files until this is dropped.
    pub container: Arc<dyn RunningContainer>,
    /// Completes with the exit status and the final usage. Dropping it kills the container.
    pub exit: BoxFuture<'static, (Exit, Option<Usage>)>,
}

/// The operations on a container that has started.
pub trait RunningContainer: Send + Sync {
    /// Resizes the container without restarting it.
    fn set_limits(&self, limits: ContainerLimits) -> BoxFuture<'_, Result<(), ContainerError>>;

    /// Opens the log file again, after the kubelet has rotated it.
    fn reopen_log(&self) -> BoxFuture<'_, Result<(), ContainerError>>;

    /// `None` if it cannot be measured now.
    fn usage(&self) -> BoxFuture<'_, Option<Usage>>;

    /// Runs a command to completion. Dropping the future kills it.
    fn exec_sync(
        &self,
        args: Vec<String>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'_, Result<Output, ContainerError>>;

    /// Checks a request while a failure can still be reported as an HTTP status.
    fn open_session(
        &self,
        kind: SessionKind,
        requested: RequestedStreams,
    ) -> BoxFuture<'_, Result<CommandSession, ContainerError>>;
}

/// The process that a streaming client connects to.
#[derive(Serialize, Deserialize)]
pub enum SessionKind {
    /// A new process with these arguments.
    Exec(Vec<String>),
    /// The main process.
    Attach {
        /// Whether standard input closes when this client detaches.
        stdin_once: bool,
    },
}

/// The limits that change when a container is resized.
#[derive(Serialize, Deserialize)]
pub struct ContainerLimits {
    /// The container's CPU and memory limits.
    #[serde(with = "protobuf")]
    pub resources: LinuxContainerResources,
    /// The sum of the memory limits of the pod's containers, in bytes.
    pub pod_memory_sum: u64,
}

/// A container whose image and mounts the node has resolved.
#[derive(Serialize, Deserialize)]
pub struct Launch {
    /// With the image's defaults applied.
    #[serde(with = "protobuf")]
    pub config: ContainerConfig,
    /// The image's modules and files.
    pub image: GuestImage,
    /// What the main process runs.
    pub main: MainSource,
    /// The container's volumes and devices.
    pub mounts: Vec<ResolvedMount>,
    /// The directory of the writable layer.
    pub upper_dir: PathBuf,
    /// The log file on the host, if the kubelet requested one.
    pub log_path: Option<PathBuf>,
    /// The node's CA certificates.
    pub ca_bundle: Option<PathBuf>,
    /// Set if the container is a run.
    pub run: Option<RunSpec>,
}

/// What a container runs.
#[derive(Serialize, Deserialize)]
pub enum MainSource {
    /// A command or an HTTP component.
    Program {
        /// The module and its entry point.
        source: ProgramSource,
        /// A module that must also be compiled before the container starts.
        tools: Option<Digest>,
    },
    /// A locked Spin application, as JSON.
    Spin(#[serde(with = "serde_bytes")] Vec<u8>),
}

/// Serializes a CRI message as its protobuf encoding.
pub mod protobuf {
    use prost::Message;
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    /// Writes `message` as bytes.
    pub fn serialize<S: Serializer>(message: &impl Message, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&message.encode_to_vec())
    }

    /// Reads what [`serialize`] has written.
    pub fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<M, D::Error> {
        M::decode(<&[u8]>::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

//! The messages between a node and a worker.
//!
//! Each pod, container and call has its own channel, and closing that channel ends it. So no reply names a pod or a
//! container.
//!
//! | channel | from the node | from the worker |
//! |---|---|---|
//! | the worker's standard input | [`Init`], then it dials [`WorkerCall`]s | nothing |
//! | a pod | it dials containers | nothing; it closes the channel when the pod's host calls have ended |
//! | a container | [`Create`], [`Start`], then it dials [`ContainerCall`]s | a [`Reply`] to each of the two, then the exit status and usage |
//! | a run | see [`coracle_wasi::run`] | |
//! | the node's services | nothing | it dials [`NodeCall`]s |

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use coracle_confinement::Level;
use coracle_containers::backend::{ContainerLimits, Launch, SessionKind, protobuf};
use coracle_containers::databases::DatabaseJob;
use coracle_containers::error::ContainerError;
use coracle_containers::streaming::RequestedStreams;
use coracle_cri::runtime::v1::PodSandboxConfig;
use coracle_images::Digest;
use coracle_telemetry::RelaySettings;
use coracle_wasi::account::Capacity;
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

/// The `argv[0]` that makes this executable act as a worker. The next argument names the namespace, for `ps`.
pub const ARG0: &str = "coracle-worker";

/// Maximum size of a message from a worker, in bytes, unless it carries a guest's data. A larger one is a violation.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// Maximum size of a request to the cluster's key-value store, in bytes: two values and a key.
pub(crate) const KEY_VALUE_BYTES_MAX: usize = 3 * coracle_keyvalue_protocol::VALUE_BYTES_MAX;

/// The [`NodeCall`]s of one worker that the node serves at a time. Further ones wait.
pub(crate) const NODE_CALLS_MAX: usize = 64;

/// A worker does not limit its node.
pub(crate) const UNLIMITED: usize = usize::MAX;

/// Has two descriptors: the channels of the node's services and of its file broker.
#[derive(Serialize, Deserialize)]
pub(crate) struct Init {
    pub(crate) capacity: Capacity,
    /// The level that the node reports, and that the worker must reach.
    pub(crate) confinement: Level,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum WorkerCall {
    /// Returns a `BudgetUsage`, once a guest thread has purged the heap.
    Ping {
        /// The size of the other workers' memory-backed volumes.
        foreign_volume_bytes: u64,
    },
    /// Kills containers, because the node lacks this many bytes.
    Reclaim(u64),
    /// Turns the channel into that of a pod.
    Pod(Box<PodSetup>),
    /// Returns a `String`. To interrupt the job, the node half-closes the channel.
    Database(Box<DatabaseJob>),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PodSetup {
    #[serde(with = "protobuf")]
    pub(crate) config: PodSandboxConfig,
    pub(crate) ip: IpAddr,
    pub(crate) has_cluster: bool,
}

/// Has one descriptor: the channel of the container's network.
#[derive(Serialize, Deserialize)]
pub(crate) struct Create {
    pub(crate) launch: Launch,
    /// Whether the node has released code, which the worker must then unmap.
    pub(crate) evicts_code: bool,
}

/// The descriptors are in the order of the fields.
#[derive(Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) limits: ContainerLimits,
    /// If set, the message has the channel of a run.
    pub(crate) is_run: bool,
    /// If set, it has the log file of that run.
    pub(crate) has_log: bool,
    /// If set, it has the descriptor of the relay.
    pub(crate) telemetry: Option<RelaySettings>,
}

/// The methods of `RunningContainer`, each with a [`Reply`]. To kill a container, the node half-closes its channel.
#[derive(Serialize, Deserialize)]
pub(crate) enum ContainerCall {
    Terminate,
    SetLimits(ContainerLimits),
    ReopenLog,
    Usage,
    ExecSync(Vec<String>, Option<Duration>),
    /// When the client has connected, the node sends the framing and the version, and then relays its bytes.
    Session(SessionKind, RequestedStreams),
}

/// Each has a reply of type `Result<T, String>`.
#[derive(Serialize, Deserialize)]
pub(crate) enum NodeCall {
    /// Returns a [`CodeInfo`] and the descriptor of the code.
    Code(Digest),
    /// Returns a `u64`.
    InstanceBytes(Digest),
    /// Returns the descriptor of the file.
    OpenLog(PathBuf),
    RotateLog(PathBuf),
    /// Returns the node's CAs as PEM.
    Certificates,
    /// Posts the next message to this path. Returns the status code and the body.
    KeyValue(String),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct CodeInfo {
    pub(crate) is_component: bool,
    pub(crate) is_cached: bool,
}

pub(crate) type Reply<T> = Result<T, Failure>;

/// A gRPC status.
#[derive(Serialize, Deserialize)]
pub(crate) struct Failure {
    code: i32,
    message: String,
}

impl From<ContainerError> for Failure {
    fn from(error: ContainerError) -> Self {
        let status = Status::from(error);
        // Messages can quote a guest.
        let end = status.message().floor_char_boundary(MESSAGE_BYTES_MAX / 2);
        Self { code: status.code().into(), message: status.message()[..end].to_owned() }
    }
}

impl From<Failure> for ContainerError {
    fn from(Failure { code, mut message }: Failure) -> Self {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        // Only the node knows which objects exist.
        let code = match Code::from(code) {
            Code::Ok | Code::NotFound | Code::AlreadyExists | Code::Unimplemented => Code::Unknown,
            code => code,
        };
        Self::Worker { code, message }
    }
}

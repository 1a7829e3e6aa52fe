//! gRPC protocols to local services, chiefly the container runtime: code generated from `proto/`, plus unix
//! socket glue for clients and servers.
//!
//! - [`runtime::v1`] is the Container Runtime Interface, version 1, of Kubernetes 1.36.
//! - [`network::v1`] is Coracle's own node network API, served on the same socket.
//! - [`databases::v1`] is Coracle's API for the SQLite databases of volumes, also on that socket.
//! - [`runs`] is Coracle's API for the runs in a runner pod, also on that socket.
//! - [`health::v1`] is the gRPC health checking protocol, used by probes.
//! - [`connect`] and [`bind`] open the socket's two ends; a [`Channel`] reaches a runtime over a socket or
//!   in-process.
//! - [`dial`] makes a byte stream of the node network's `Dial`.
//! - [`Services`] is one interface to both in-process and remote runtimes.
//!
//! This crate holds no state and takes no decision: what the messages mean belongs to
//! the `kubelet` and `kube-proxy` crates on one side and to `cri-server` and `pod-network` on the other.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod channel;
mod dial;
pub mod messaging;
pub mod runs;
mod services;
mod socket;

/// `ImageSpec` annotation that marks a pull for an image volume rather than to run. CRI has no field for
/// this.
pub const IMAGE_VOLUME: &str = "runtime.coracle.dev/image-volume";
/// `ImageSpec` annotation that makes ImageStatus compile the image before it responds. The value is the namespace
/// whose turns in the compiler's queue are used.
pub const COMPILE_FOR: &str = "runtime.coracle.dev/compile-for";
/// `ImageSpec` annotation of a listed image: the namespace whose share of the disk it counts against. A pull that
/// exceeds the share fails with `ResourceExhausted`.
pub const CHARGED_TO: &str = "runtime.coracle.dev/charged-to";
/// `ImageSpec` annotation in the status of an image: it was found by a name that is private to a namespace. The runtime
/// does not know whether that namespace has since been recreated.
pub const PRIVATE_IMAGE: &str = "runtime.coracle.dev/private-image";
/// Container annotation: its in-memory volumes, by mount path. CRI has no fields for this or the following.
pub const MEMORY_VOLUMES: &str = "runtime.coracle.dev/memory-volumes";
/// Container annotation: how many bytes it may write outside its volumes.
pub const EPHEMERAL_STORAGE: &str = "runtime.coracle.dev/ephemeral-storage-bytes";
/// Container annotation: how many bytes of ephemeral storage all containers of its pod may use together.
pub const POD_EPHEMERAL_STORAGE: &str = "runtime.coracle.dev/pod-ephemeral-storage-bytes";
/// Container annotation: the storage limits of its mounts, by mount path.
pub const VOLUME_LIMITS: &str = "runtime.coracle.dev/volume-limits";
/// Container annotation: the mounted files that are never replaced during its lifetime.
pub const LASTING_FILES: &str = "runtime.coracle.dev/lasting-files";
/// Container annotation: the mounts whose host paths the kubelet has resolved, and so must contain no symlinks.
pub const RESOLVED_MOUNTS: &str = "runtime.coracle.dev/resolved-mounts";
/// Container annotation: the mounts whose host paths hold persistent data, and so must not be created if missing.
pub const EXISTING_MOUNTS: &str = "runtime.coracle.dev/existing-mounts";
/// Container annotation: each volume's owning group (`fsGroup`), by mount path.
pub const VOLUME_GROUPS: &str = "runtime.coracle.dev/volume-groups";
/// Container annotation: the names of the files that only its user and `fsGroup` may read, by mount path.
pub const PRIVATE_FILES: &str = "runtime.coracle.dev/private-files";
/// Container annotation: do not run as root, whatever user the image specifies.
pub const NON_ROOT: &str = "runtime.coracle.dev/non-root";
/// Container annotation: the index of the image rule whose host command replaces it. Pods cannot set container
/// annotations.
pub const HOST_COMMAND_RULE: &str = "runtime.coracle.dev/host-command-rule";
/// Sandbox annotation: the pod's host aliases, in hosts file format.
pub const HOST_ALIASES: &str = "network.coracle.dev/host-aliases";
/// Sandbox annotation for a pod with a subdomain: its own host names, separated by spaces.
pub const HOSTNAMES: &str = "network.coracle.dev/hostnames";
/// Sandbox annotation: the nameservers of the pod's `dnsConfig`, separated by spaces.
pub const NAMESERVERS: &str = "network.coracle.dev/nameservers";
/// Sandbox annotation: the address that the pod had before, which it gets again if it is free.
pub const PREVIOUS_ADDRESS: &str = "network.coracle.dev/previous-address";
/// Sandbox annotation that names the broker sessions of MQTT triggers, so that a replacement pod resumes them.
pub const MQTT_SESSION: &str = "runtime.coracle.dev/mqtt-session";
/// Sandbox annotation: whether a cron trigger runs once for the `application`, which is the default, or on each `node`.
pub const CRON_SCOPE: &str = "runtime.coracle.dev/cron-scope";
/// Sandbox annotation: the node is not autonomous, so an application's cron triggers do not run while it is offline.
pub const CRON_REQUIRES_SERVER: &str = "runtime.coracle.dev/cron-requires-server";
/// The exec command with which the runtime reports the state of a container's triggers.
pub const TRIGGER_STATUS_COMMAND: &str = "coracle:trigger-status";
/// The status code that CreateContainer returns while the program is compiling. This is not a failure; the caller
/// should retry.
pub const COMPILING: tonic::Code = tonic::Code::Aborted;
/// ContainerStatus annotation that marks a container that exited because its worker process failed.
pub const WORKER_FAILED: &str = "runtime.coracle.dev/worker-failed";
/// The directories of a volume in which the runtime stores SQLite databases, and which no guest can access.
pub const DATABASE_DIRECTORY: &str = ".coracle-db";
/// A container with a mount at this path has its default key-value stores there, instead of in the cluster.
/// The guest cannot access that mount as files.
pub const NODE_STORES_PATH: &str = "/.key-value";
/// The name that Coracle's runtime reports in its Version response.
pub const RUNTIME_NAME: &str = "coracle";
/// The Exec command that makes Coracle's runtime profile the container instead of starting a process.
pub const PROFILE_COMMAND: &str = "coracle:profile";
/// The exit code of [`PROFILE_COMMAND`] if the container was idle, so that there are no samples.
pub const PROFILE_IDLE_EXIT_CODE: i32 = 2;
/// The metric that counts a container's failed HTTP requests.
pub const REQUESTS_FAILED: &str = "container_http_requests_failed_total";

/// The key in the `info` of a verbose ContainerStatus under which the runtime describes the module, as JSON.
pub const MODULE_INFO: &str = "module";
/// GetContainerEvents metadata key: the caller creates and starts containers itself, and needs only stop and
/// delete events.
pub const TERMINATION_EVENTS_ONLY: &str = "coracle-ends-suffice";

pub use channel::Channel;
pub use dial::dial;
pub use services::{Images, Runtime, Services, add_routes};
pub use socket::{
    BindError, ConnectError, Incoming, MESSAGE_BYTES_MAX, bind, connect, connect_lazy, connect_over,
};

/// `runtime.v1`: the Container Runtime Interface.
pub mod runtime {
    /// Messages, clients and servers of `runtime.v1`.
    #[allow(missing_docs, unreachable_pub, clippy::all, clippy::unwrap_used)]
    pub mod v1 {
        tonic::include_proto!("runtime.v1");
    }
}

/// `grpc.health.v1`: the health checking protocol of gRPC.
pub mod health {
    /// Messages, clients and servers of `grpc.health.v1`.
    #[allow(missing_docs, unreachable_pub, clippy::all, clippy::unwrap_used)]
    pub mod v1 {
        tonic::include_proto!("grpc.health.v1");
    }
}

/// `coracle.databases.v1`: backups and commands for the SQLite databases of volumes.
pub mod databases {
    /// Messages, clients and servers of `coracle.databases.v1`.
    #[allow(missing_docs, unreachable_pub, clippy::all, clippy::unwrap_used)]
    pub mod v1 {
        tonic::include_proto!("coracle.databases.v1");
    }
}

/// `coracle.network.v1`: the API to program and dial into a node's virtual network.
pub mod network {
    /// Messages, clients and servers of `coracle.network.v1`.
    #[allow(missing_docs, unreachable_pub, clippy::all, clippy::unwrap_used)]
    pub mod v1 {
        tonic::include_proto!("coracle.network.v1");
    }
}

//! The wire to what runs beside us on the same machine, a container runtime above all: code
//! generated from `proto/` and the little glue that a unix socket needs on either side.
//!
//! - [`runtime::v1`] is the Container Runtime Interface, version 1, of Kubernetes 1.36.
//! - [`network::v1`] is Coracle's own node network API, served on the same socket.
//! - [`health::v1`] is what gRPC services say of themselves to probes.
//! - [`kms::v2`] is how an API server asks a service that guards its keys.
//! - [`connect`] and [`bind`] open the two ends; a [`Channel`] is a way to a runtime, also without a socket.
//! - [`dial`] makes a byte stream of the node network's `Dial`.
//! - [`Services`] are a runtime's, called alike whether it is in this process or behind a socket.
//!
//! This crate holds no state and takes no decision: what the messages mean belongs to
//! the `kubelet` and `proxy` crates on one side and to `runtime` and `network` on the other.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod channel;
mod dial;
mod services;
mod socket;

/// The annotation of an `ImageSpec` that is pulled for its files and not to run: an image volume. CRI has
/// no word for it.
pub const IMAGE_VOLUME: &str = "runtime.coracle.dev/image-volume";
/// The annotation of a container that tells, by mount path, which of its volumes are in memory: CRI has no
/// word for that either, nor for what follows.
pub const MEMORY_VOLUMES: &str = "runtime.coracle.dev/memory-volumes";
/// The annotation of a container that tells how many bytes it may write outside of its volumes.
pub const EPHEMERAL_STORAGE: &str = "runtime.coracle.dev/ephemeral-storage-bytes";
/// The annotation of a container that tells which of its mounts are files that nobody replaces as long as it
/// lives.
pub const LASTING_FILES: &str = "runtime.coracle.dev/lasting-files";
/// The annotation of a container that tells, by mount path, to which group a volume belongs (`fsGroup`).
pub const VOLUME_GROUPS: &str = "runtime.coracle.dev/volume-groups";
/// The annotation of a container that does not run as root, whoever its image names.
pub const NON_ROOT: &str = "runtime.coracle.dev/non-root";
/// The annotation of a sandbox that holds further names of its pod's, as lines of a hosts file.
pub const HOST_ALIASES: &str = "network.coracle.dev/host-aliases";
/// The annotation of a sandbox whose pod has a subdomain: the names of its own address, with blanks between them.
pub const HOSTNAMES: &str = "network.coracle.dev/hostnames";
/// How the message begins with which a runtime answers UNAVAILABLE while it compiles the program of a container
/// that it is to create: nothing is wrong, and it wants to be asked again.
pub const COMPILING: &str = "compiling ";
/// The metric of a container's requests that it could not answer.
pub const REQUESTS_FAILED: &str = "container_http_requests_failed_total";

/// The key in the `info` of a verbose ContainerStatus under which the runtime describes the module, as JSON.
pub const MODULE_INFO: &str = "module";
/// Metadata of the call for events: its caller makes and starts containers itself, and need only be told how
/// they end.
pub const TERMINATION_EVENTS_ONLY: &str = "coracle-ends-suffice";

pub use channel::Channel;
pub use dial::dial;
pub use services::{Images, Runtime, Services};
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

/// `v2`: the interface of key management services, as Kubernetes has it.
pub mod kms {
    /// Messages, clients and servers of `v2`.
    #[allow(missing_docs, unreachable_pub, clippy::all, clippy::unwrap_used)]
    pub mod v2 {
        tonic::include_proto!("v2");
    }
}

/// `coracle.network.v1`: how a node's virtual network is programmed and entered.
pub mod network {
    /// Messages, clients and servers of `coracle.network.v1`.
    #[allow(missing_docs, unreachable_pub, clippy::all, clippy::unwrap_used)]
    pub mod v1 {
        tonic::include_proto!("coracle.network.v1");
    }
}

//! The fabric's errors, in socket terms. All operations share one enum because a guest's socket call can hit
//! any of them; the variants follow the `wasi:sockets` error codes.

use std::borrow::Cow;
use std::io;
use std::net::{IpAddr, SocketAddr};

use coracle_util::budget::{Exhausted, Resource};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The error for a descriptor that could not be created, registered or passed.
pub(crate) const NO_DESCRIPTOR: Error = Error::Exhausted(Exhausted(Resource::Descriptors));

/// An operation of the fabric failed.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    /// There is no listener, or the Service has no usable endpoint (`connection-refused`).
    #[error("connect to {0}: connection refused")]
    ConnectionRefused(SocketAddr),
    /// The peer did not accept the connection in time (`timeout`).
    #[error("connect to {0}: timed out")]
    TimedOut(SocketAddr),
    /// There is no route to the destination (`remote-unreachable`).
    #[error("connect to {to}: unreachable: {reason}")]
    Unreachable {
        /// The destination.
        to: SocketAddr,
        /// Why it is unreachable.
        reason: String,
    },
    /// The address is one that guests may not reach (`access-denied`).
    #[error("connect to {to}: denied: {reason}")]
    AccessDenied {
        /// The destination.
        to: SocketAddr,
        /// The rule that forbids it.
        reason: Cow<'static, str>,
    },
    /// Another socket of the pod, or another pod, has the address (`address-in-use`).
    #[error("address {0} is in use")]
    AddressInUse(SocketAddr),
    /// The pod does not own the address (`address-not-bindable`).
    #[error("address {0} does not belong to the pod")]
    AddressNotAvailable(IpAddr),
    /// Every ephemeral port of the pod is taken (`new-socket-limit`).
    #[error("no free port at address {0}")]
    PortsExhausted(IpAddr),
    /// The pod may not open more sockets.
    #[error("failed to open socket: {0}")]
    Exhausted(
        #[from]
        #[serde(with = "ExhaustedDef")]
        Exhausted,
    ),
    /// The node has no pod range yet; it comes with the runtime configuration.
    #[error("the node has no pod CIDR yet")]
    NoPodCidr,
    /// A sandbox with this id is attached already.
    #[error("pod sandbox {0} is already attached to the node network")]
    SandboxExists(String),
    /// No sandbox with this id is attached.
    #[error("pod sandbox {0} is not attached to the node network")]
    SandboxUnknown(String),
    /// The pod was detached from the network.
    #[error("the pod is detached from the network")]
    Detached,
    /// The name does not exist (`name-unresolvable`).
    #[error("{0}: no such host")]
    NameNotFound(String),
    /// The name servers did not respond in time (`temporary-resolver-failure`).
    #[error("lookup {0}: timed out")]
    LookupTimedOut(String),
    /// A sync request is older than the applied state, or changes another state.
    #[error(
        "stale network configuration: the request has generation {offered}, and the network has {current}"
    )]
    StaleGeneration {
        /// Generation of the rejected request.
        offered: u64,
        /// The applied generation.
        current: u64,
    },
    /// A sync request failed validation.
    #[error("invalid sync request: {0}")]
    InvalidRequest(String),
    /// A pod's host port could not be bound.
    #[error("failed to open host port {address}: {reason}")]
    HostPort {
        /// The host address to bind.
        address: SocketAddr,
        /// The OS error.
        reason: String,
    },
    /// The node does not allow `hostNetwork` pods.
    #[error(
        "hostNetwork is not allowed on this node: an administrator must start the node with \
         --allow-host-network"
    )]
    HostNetwork,
    /// The fabric was created outside of a Tokio runtime, or its runtime has shut down.
    #[error("the node network requires a running Tokio runtime")]
    NoRuntime,
    /// A NetworkPolicy denies the connection. To a guest, this looks like a closed port (`connection-refused`).
    #[error("connect to {0}: connection refused by a NetworkPolicy")]
    DeniedByPolicy(SocketAddr),
    // Workers never get the remaining errors. They come last, because skipping shifts the numbers of later variants.
    /// Every address of the node's pod range is taken.
    #[serde(skip)]
    #[error("no free pod address in {0}")]
    AddressesExhausted(IpNet),
    /// The requested pod address is outside the node's range, or reserved.
    #[serde(skip)]
    #[error("{address} is not a pod address in pod CIDR {cidr}")]
    AddressOutOfRange {
        /// The requested address.
        address: IpAddr,
        /// The node's pod range.
        cidr: IpNet,
    },
    /// A host socket could not be bound at startup.
    #[serde(skip)]
    #[error("failed to listen on {address}")]
    Listen {
        /// The host address to bind.
        address: SocketAddr,
        /// The OS error.
        source: io::Error,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Exhausted")]
struct ExhaustedDef(#[serde(with = "ResourceDef")] Resource);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Resource")]
enum ResourceDef {
    Memory,
    VolumeMemory,
    NetworkBuffers,
    Descriptors,
    InstanceSlots,
}

impl Error {
    /// The closest `io::ErrorKind`, for callers that use `std::io`.
    pub fn io_kind(&self) -> io::ErrorKind {
        match self {
            Self::ConnectionRefused(_) | Self::DeniedByPolicy(_) => io::ErrorKind::ConnectionRefused,
            Self::TimedOut(_) | Self::LookupTimedOut(_) => io::ErrorKind::TimedOut,
            Self::Unreachable { .. } => io::ErrorKind::HostUnreachable,
            Self::AccessDenied { .. } | Self::HostNetwork => io::ErrorKind::PermissionDenied,
            Self::Exhausted(_) => io::ErrorKind::OutOfMemory,
            Self::AddressInUse(_) | Self::HostPort { .. } => io::ErrorKind::AddrInUse,
            Self::AddressNotAvailable(_)
            | Self::PortsExhausted(_)
            | Self::AddressesExhausted(_)
            | Self::AddressOutOfRange { .. } => io::ErrorKind::AddrNotAvailable,
            Self::NoPodCidr | Self::Detached | Self::NoRuntime => io::ErrorKind::NetworkDown,
            Self::SandboxExists(_) => io::ErrorKind::AlreadyExists,
            Self::SandboxUnknown(_) | Self::NameNotFound(_) => io::ErrorKind::NotFound,
            Self::StaleGeneration { .. } | Self::InvalidRequest(_) => io::ErrorKind::InvalidInput,
            Self::Listen { source, .. } => source.kind(),
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(error.io_kind(), error)
    }
}

//! The HTTP/2 API on a node's private Unix socket, which works without a server.
//!
//! | request | response |
//! |---|---|
//! | `GET /status` | [`NodeStatus`] |
//! | `GET /containerLogs/{namespace}/{pod}/{container}` | as in the node API |
//! | `POST /restart/{namespace}/{pod}/{container}` | empty, once the container has started again |
//! | `GET /stores` | a list of [`StoreUsage`] |
//! | `DELETE /stores/{namespace}/{application}` | empty |

use serde::{Deserialize, Serialize};

/// The name of the socket in the node's directory.
pub const SOCKET: &str = "node.sock";

/// A node's connection and containers.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatus {
    /// The node's name.
    pub name: String,
    /// The URL of the server that its uplink is connected to.
    pub server: Option<String>,
    /// Why it is offline.
    pub outage: Option<String>,
    /// The current Unix time by the clock of the last server, in seconds.
    pub server_time_s: Option<i64>,
    /// The containers of all pods.
    pub containers: Vec<ContainerStatus>,
}

/// A container as the kubelet observes it, which can be newer than the pod's status in the cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainerStatus {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The container's name.
    pub container: String,
    /// Whether it is an init container or a sidecar.
    pub init: bool,
    /// The image in the pod's spec.
    pub image: String,
    /// `Waiting`, `Running`, `Unknown`, `Exited (CODE)`, or why the pod was stopped, such as `Evicted`.
    pub state: String,
    /// Why it is not running; empty if it is.
    pub reason: String,
    /// Whether it runs and passes its probes.
    pub ready: bool,
    /// How often it was restarted.
    pub restarts: u32,
}

/// The node-local key-value stores of one application.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoreUsage {
    /// The application's namespace.
    pub namespace: String,
    /// The application's name.
    pub application: String,
    /// The size on disk.
    pub bytes: u64,
}

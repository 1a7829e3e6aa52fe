//! Labels and annotations that one component writes and another reads.

/// The label that distinguishes the pods of different revisions.
pub const HASH_LABEL: &str = "pod-template-hash";

/// The revision's number, on the Deployment and its ReplicaSets.
pub const REVISION: &str = "deployment.kubernetes.io/revision";

/// Earlier numbers of a revision that was rolled back to.
pub const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";

/// Annotation in which an agent reports the common name of the CA that issued its certificates.
pub const CERTIFICATE_ISSUER: &str = "coracle.dev/certificate-issuer";

/// Annotation in which an agent reports the SHA-256 of its client certificate's public key. Holding that key proves
/// its identity when its certificate no longer does.
pub const CLIENT_KEY_SHA256: &str = "coracle.dev/client-key-sha256";

/// Slice annotation with the time of the pod or Service change that caused the last write, if that time is known.
/// Proxies measure their latency from it.
pub const LAST_CHANGE_TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// Pod annotation. If it is `true`, the pod's HTTP probes succeed on any status below 500.
pub const ACCEPT_CLIENT_ERRORS: &str = "probes.coracle.dev/accept-client-errors";

/// Pod annotation with a DNS label, under which the kubelet retains the ends of the pod's logs after its deletion.
pub const RETAIN_LOGS_AS: &str = "logs.coracle.dev/retain-as";

/// The label, with the value `true`, that marks a fake node.
pub const FAKE_NODE: &str = "coracle.dev/fake";

/// Annotation that marks a mirror pod. It holds the hash of the static pod.
pub const MIRROR: &str = "kubernetes.io/config.mirror";

/// Pod annotation: a partial pod spec in JSON, whose images the kubelet pulls and compiles.
pub const PREFETCH: &str = "coracle.dev/prefetch";

/// Pod annotation: the UID of its namespace. Admission sets it if the pod may name an image that is private to the
/// namespace, so that kubelets can tell the namespace from a deleted one with the same name.
pub const IMAGE_NAMESPACE_UID: &str = "registry.coracle.dev/namespace-uid";

/// On a workload: after how long without load it is scaled to zero. Without it or [`SCALING_PAUSED`], the other
/// scaling annotations have no effect.
pub const IDLE_TIME: &str = "scale.coracle.dev/idle-time";

/// On a workload. If it is `true`, the workload is not scaled, but nodes hold requests while it has no ready pod.
pub const SCALING_PAUSED: &str = "scale.coracle.dev/paused";

/// On a workload: how long nodes hold a request.
pub const ACTIVATION_TIMEOUT: &str = "scale.coracle.dev/activation-timeout";

/// On a workload: the most replicas that load can scale it to.
pub const MAX_REPLICAS: &str = "scale.coracle.dev/max-replicas";

/// On a Service, by the scale-to-zero controller: how nodes hold its requests, as JSON.
pub const ACTIVATION: &str = "scale.coracle.dev/activation";

/// Annotation on the `default/kubernetes` EndpointSlice: the comma-separated host sockets (`ip:port`) that
/// its addresses map to, in order.
pub const HOST_ADDRESS: &str = "network.coracle.dev/host-address";

/// Annotation of a Node whose kubelet is reached through the connection that it has dialed to a server.
pub const UPLINK: &str = "network.coracle.dev/uplink";

/// On a Node: where its network accepts tunnels from other nodes, as `host:port`.
pub const TUNNEL_ADDRESS: &str = "network.coracle.dev/tunnel-address";

/// Label with the name of the App that an object belongs to.
pub const APP_LABEL: &str = "apps.coracle.dev/app";

/// Pod annotation. If it is `true`, the kubelet reports the condition
/// [`TRIGGERS_WORKING`](crate::pod::health::TRIGGERS_WORKING).
pub const REPORT_TRIGGERS: &str = "coracle.dev/report-triggers";

/// The name of the Leases in which a component of a node reports its load, without the final `-PAGE`.
#[must_use]
pub fn load_report_prefix(component: &str, node: &str) -> String {
    /// Leaves room for the rest, since the name of a Lease has at most 253 bytes.
    const NODE_NAME_BYTES_MAX: usize = 200;

    let node = node.get(..NODE_NAME_BYTES_MAX).unwrap_or(node).trim_end_matches('.');
    format!("load-{component}-{node}")
}

//! Kubelet configuration.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Add;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::quantity::Quantity;
use coracle_cri::Services;
use coracle_metrics::Registry;
use coracle_routing::local::LocalPods;
use coracle_util::clock::Clock;
use rustls::ServerConfig;
use rustls::server::ResolvesServerCertUsingSni;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::devices::Device;
use crate::fake_spec::NodeGroup;
use crate::image_pulls::ImagePulls;
use crate::informers::NodeInformers;
use crate::plan::{eviction, image_gc, log_rotation};

/// Default for the maximum number of pods on a node.
const PODS_MAX_DEFAULT: u32 = 5000;

/// The settings of one kubelet.
#[derive(Clone)]
pub struct Config {
    /// Name of the Node.
    pub node_name: String,
    /// The node's address: its InternalIP, and where the node API listens.
    pub node_ip: IpAddr,
    /// Port of the node API; 0 picks a free port, `None` disables the listener.
    pub node_api_port: Option<u16>,
    /// The node's connection to a server. The node API is served through it too, and while it lives that server
    /// renews the node's Lease.
    pub uplink: Option<coracle_uplink::Uplink>,
    /// TLS configuration of the node API. Client certificates are optional, but must be verified against the
    /// cluster CA.
    pub tls: Arc<ServerConfig>,
    /// The CRI socket, with or without `unix://`.
    pub runtime_endpoint: PathBuf,
    /// The runtime's services if it runs in this process; calls then bypass the socket.
    pub runtime: Option<Services>,
    /// Existing informers of this process, shared to avoid duplicate watches.
    pub informers: Option<NodeInformers>,
    /// Whether the node may run without any server. It then persists undelivered events and the environments
    /// of all containers.
    pub outlives_servers: bool,
    /// Receives the addresses and readiness of pods, for the proxy and the gateway in this process.
    pub local_pods: Option<watch::Sender<LocalPods>>,
    /// Where volumes live. Made private to this user.
    pub state_dir: PathBuf,
    /// Replaces `state_dir` for everything but persistent volumes, while the disk cannot be written.
    pub memory_state_dir: Option<PathBuf>,
    /// The disk to watch for faults.
    pub disk: Option<WatchedDisk>,
    /// Where the runtime writes container logs, as `<ns>_<pod>_<uid>/<container>/<n>.log`.
    pub log_dir: PathBuf,
    /// The Unix socket for `coracle device`, in a directory that only the owner can access.
    pub local_socket: Option<PathBuf>,
    /// Tunnel listen address, published as a Node annotation; empty if the node opens no port.
    pub tunnel_address: Option<String>,
    /// DNS suffix of the cluster.
    pub cluster_domain: String,
    /// Name servers for pods with `dnsPolicy: ClusterFirst`.
    pub cluster_dns: Vec<IpAddr>,
    /// Maximum number of pods on the node.
    pub pods_max: u32,
    /// The most memory that the runtime gives to pods, in bytes. It caps the node's allocatable memory.
    pub pod_memory_bytes_max: u64,
    /// Records which secrets each image was pulled with; shared by nodes that share an image store.
    pub image_pulls: ImagePulls,
    /// Settings chosen by the machine's administrator.
    pub settings: Settings,
    /// The node's registry, which gets the kubelet's metrics and is served at `/metrics`. Fake nodes ignore it.
    pub metrics: Registry,
    /// The history of the gateway in this process, which is served at `/traffic`.
    pub traffic: Option<Arc<coracle_traffic::History>>,
    /// Clock for statuses, deadlines and back-offs. Logs, tokens and statistics use the system clock.
    pub clock: Clock,
    /// Set by [`FakeNodes`](crate::FakeNodes): the node has no machine, so no file is read or written for it.
    pub fake: Option<FakeNode>,
}

/// The disk of an agent.
#[derive(Debug, Clone)]
pub struct WatchedDisk {
    /// The agent's data directory.
    pub data_dir: PathBuf,
    /// Canceled when the agent should restart. `None` if that would not help.
    pub restart: Option<CancellationToken>,
}

/// Node settings chosen by the machine's administrator.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The Kubernetes release that the Node reports as its kubelet version.
    pub version: coracle_api::Version,
    /// Whether pods may mount directories of the host.
    pub allow_host_path: bool,
    /// If set, host paths refer to a private directory of the node, with these mounts in it.
    pub node_mounts: Option<Vec<NodeMount>>,
    /// Whether pods may use `hostNetwork`.
    pub allow_host_network: bool,
    /// Whether the node is expected to lose its link; see `coracle_objects::autonomy`.
    pub autonomous: bool,
    /// Character devices that pods may request.
    pub devices: Vec<Device>,
    /// Labels that are set on the Node at every start.
    pub labels: BTreeMap<String, String>,
    /// Taints that the Node first registers with.
    pub taints: Vec<k8s_openapi::api::core::v1::Taint>,
    /// TCP ports of the host's loopback that pods reach at `host.coracle.internal`.
    pub exposed_host_ports: coracle_dialer::HostPorts,
    /// How much longer each pod takes to start and to stop, so that tests can observe the states in between.
    pub pod_delay: Duration,
    /// Image garbage collection policy.
    pub image_gc: image_gc::Policy,
    /// Container log rotation policy.
    pub log_rotation: log_rotation::Policy,
    /// What runs in place of Linux images.
    pub image_rules: coracle_image_rules::ImageRules,
    /// The file that records simulated containers; see [`coracle_image_rules::report`].
    pub simulation_report: Option<PathBuf>,
    /// Directory of static pod manifests.
    pub static_pods: Option<PathBuf>,
    /// Whether mirror pods with [`COMPONENT_ANNOTATION`](crate::COMPONENT_ANNOTATION) belong to a controller.
    /// If not, they are deleted like any mirror pod without a manifest.
    pub keeps_component_pods: bool,
    /// Node-pressure eviction policy.
    pub eviction: eviction::Policy,
    /// Resources reserved for the system and for Coracle itself, not allocatable to pods.
    pub reserved: Reserved,
    /// Grace period for terminating pods when the kubelet shuts down; zero leaves them running.
    pub shutdown_grace: Duration,
    /// The part of `shutdown_grace` reserved for critical pods, which terminate last.
    pub shutdown_grace_critical: Duration,
}

/// A file or directory of the machine that appears in a node's file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMount {
    /// The absolute path on the machine.
    pub source: PathBuf,
    /// The absolute path that `hostPath` volumes use.
    pub target: PathBuf,
    /// Whether all containers mount it read-only.
    pub read_only: bool,
}

/// Reserved amounts of a node's resources.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reserved {
    /// CPU in millicores.
    pub cpu_milli: u64,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// Ephemeral storage in bytes.
    pub disk_bytes: u64,
}

/// An entry of a reservation list that is not a valid `resource=quantity` pair.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid resource reservation {0:?}: expected a value such as memory=200Mi")]
pub struct InvalidReservation(String);

impl FromStr for Reserved {
    type Err = InvalidReservation;

    /// Parses `cpu=100m,memory=200Mi,ephemeral-storage=1Gi`.
    fn from_str(text: &str) -> Result<Self, InvalidReservation> {
        let mut reserved = Self::default();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let invalid = || InvalidReservation(part.to_owned());
            let (name, amount) = part.split_once('=').ok_or_else(invalid)?;
            let amount: Quantity = amount.parse().map_err(|_| invalid())?;
            let slot = match name {
                "cpu" => &mut reserved.cpu_milli,
                "memory" => &mut reserved.memory_bytes,
                "ephemeral-storage" => &mut reserved.disk_bytes,
                _ => return Err(invalid()),
            };
            let number = if name == "cpu" { amount.milli() } else { amount.units() };
            *slot = u64::try_from(number).map_err(|_| invalid())?;
        }
        Ok(reserved)
    }
}

impl Add for Reserved {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            disk_bytes: self.disk_bytes.saturating_add(other.disk_bytes),
        }
    }
}

impl Default for Config {
    /// A node called `localhost`, whose node API has no certificate yet and therefore
    /// rejects every handshake.
    fn default() -> Self {
        Self {
            node_name: "localhost".to_owned(),
            node_ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
            node_api_port: Some(0),
            uplink: None,
            tls: Arc::new(without_certificate()),
            runtime_endpoint: PathBuf::from("runtime.sock"),
            runtime: None,
            informers: None,
            outlives_servers: false,
            local_pods: None,
            state_dir: PathBuf::from("kubelet"),
            memory_state_dir: None,
            disk: None,
            log_dir: PathBuf::from("logs"),
            local_socket: None,
            tunnel_address: None,
            cluster_domain: "cluster.local".to_owned(),
            cluster_dns: Vec::new(),
            pods_max: PODS_MAX_DEFAULT,
            pod_memory_bytes_max: u64::MAX,
            image_pulls: ImagePulls::default(),
            settings: Settings::default(),
            metrics: Registry::default(),
            traffic: None,
            clock: Clock::default(),
            fake: None,
        }
    }
}

/// Yields per call of [`FakeNode::throttle`]. On a busy thread, tokio runs 61 other tasks per yield.
const THROTTLE_YIELDS: usize = 8;

/// Configuration of a fake node.
#[derive(Clone)]
pub struct FakeNode {
    pub(crate) group: Arc<NodeGroup>,
    /// The Node, if it was created through the API rather than by this kubelet.
    pub(crate) adopted: Option<Arc<k8s_openapi::api::core::v1::Node>>,
    pub(crate) pod_cidr: String,
    pub(crate) recorder: coracle_client::events::Recorder,
    /// The Lease is renewed at multiples of the renewal period after this instant.
    pub(crate) heartbeat_origin: tokio::time::Instant,
    /// Extra delay of the first periodic status report, so that nodes that start together report at different times.
    pub(crate) report_offset: Duration,
    /// Permits for [`FakeNode::throttle`], shared by all fake nodes.
    pub(crate) throttle_permits: Arc<tokio::sync::Semaphore>,
}

impl FakeNode {
    /// Yields to other tasks. Real kubelets have their own machines; thousands of fake ones would take half
    /// the CPU from the control plane under test. The permit is held until the thread is idle or has polled a
    /// few hundred tasks, so there is no delay in an idle process and no starvation in a busy one.
    pub(crate) async fn throttle(&self) {
        let _permit = self.throttle_permits.acquire().await;
        for _ in 0..THROTTLE_YIELDS {
            tokio::task::yield_now().await;
        }
    }
}

impl Config {
    /// Whether the node has a machine, with a disk and a network.
    pub(crate) fn is_real_node(&self) -> bool {
        self.fake.is_none()
    }

    /// The Node as it was when this kubelet adopted it; see [`FakeNodes::adopt`](crate::FakeNodes::adopt).
    pub(crate) fn adopted_node(&self) -> Option<&k8s_openapi::api::core::v1::Node> {
        self.fake.as_ref()?.adopted.as_deref()
    }

    /// The server's time, if it has been reported over the uplink.
    pub(crate) fn server_time(&self) -> Option<jiff::Timestamp> {
        self.uplink.as_ref()?.server_time()?.try_into().ok()
    }

    /// The directory of the checkpoints and of [`Self::pods_dir`].
    pub(crate) fn checkpoint_dir(&self) -> &Path {
        self.memory_state_dir.as_ref().unwrap_or(&self.state_dir)
    }

    /// The parent of all pod directories.
    pub(crate) fn pods_dir(&self) -> PathBuf {
        self.checkpoint_dir().join("pods")
    }

    /// A pod's directory, holding its volumes, generated files and checkpoints. Deleted with the pod.
    pub(crate) fn pod_dir(&self, uid: &str) -> PathBuf {
        self.pods_dir().join(uid)
    }

    /// The configuration served at `/configz`, as `kubelet.config.k8s.io/v1beta1`.
    pub(crate) fn configz(&self) -> Value {
        let Settings { image_gc, log_rotation, static_pods, eviction, .. } = &self.settings;
        let hard = eviction.thresholds.iter().filter(|threshold| threshold.grace_s == 0);
        let hard = hard.map(|one| (one.signal.name().to_owned(), Value::from(one.least.to_string())));
        json!({
            "kind": "KubeletConfiguration",
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "address": self.node_ip,
            "port": self.node_api_port.unwrap_or(0),
            "staticPodPath": static_pods,
            "clusterDomain": self.cluster_domain,
            "clusterDNS": self.cluster_dns,
            "maxPods": self.pods_max,
            "containerRuntimeEndpoint": format!("unix://{}", self.runtime_endpoint.display()),
            "podLogsDir": self.log_dir,
            "containerLogMaxSize": log_rotation.max_bytes.to_string(),
            "containerLogMaxFiles": log_rotation.max_files,
            "enableSystemLogHandler": true,
            "evictionHard": hard.collect::<serde_json::Map<_, _>>(),
            "evictionPressureTransitionPeriod": format!("{}s", eviction.transition_s),
            "shutdownGracePeriod": format!("{}s", self.settings.shutdown_grace.as_secs()),
            "shutdownGracePeriodCriticalPods": format!("{}s", self.settings.shutdown_grace_critical.as_secs()),
            "imageGCHighThresholdPercent": image_gc.high_percent,
            "imageGCLowThresholdPercent": image_gc.low_percent,
        })
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("node_name", &self.node_name)
            .field("node_ip", &self.node_ip)
            .field("runtime_endpoint", &self.runtime_endpoint)
            .field("state_dir", &self.state_dir)
            .field("pods_max", &self.pods_max)
            .finish_non_exhaustive()
    }
}

fn without_certificate() -> ServerConfig {
    let provider = Arc::new(coracle_pki::tls::ring_provider());
    ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the default TLS protocol versions")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_sums_reservations() {
        let one: Reserved = "cpu=100m,memory=1Mi".parse().unwrap();
        let other: Reserved = "memory=1Mi,ephemeral-storage=5".parse().unwrap();
        assert_eq!(one + other, Reserved { cpu_milli: 100, memory_bytes: 2 << 20, disk_bytes: 5 });
        for invalid in ["cpu", "gpu=1", "memory=lots", "memory=-1"] {
            assert!(invalid.parse::<Reserved>().is_err(), "{invalid}");
        }
    }
}

//! An agent: network fabric, runtime, kubelet, proxy and gateway of one node, in this process.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Result, anyhow};
use coracle_bootstrap::kubelet_metrics::CertificateLifetimes;
use coracle_bootstrap::live_credentials::NodeIdentity;
use coracle_client::{ApiServers, Informers, register_build_info};
use coracle_cri_server::Isolation;
use coracle_gateway::Network;
use coracle_hint::WithHint as _;
use coracle_images::Puller;
use coracle_kubelet::{ImagePulls, NodeInformers, Settings};
use coracle_metrics::{Component, Registration, Registry};
use coracle_objects::address_ranges::AddressRanges;
use coracle_objects::cluster_defaults::{CLUSTER_DOMAIN, SMALL_NODE_PODS, name_server_ip};
use coracle_pod_network::{Fabric, NodePortStates};
use coracle_routing::local::LocalPods;
use coracle_telemetry::Telemetry;
use coracle_uplink::Uplink;
use coracle_util::clock::Clock;
use coracle_util::tasks::Tasks;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::runtime::{JoinedCluster, RuntimeConfig};

/// The size at which a container's log in memory is rotated, in bytes, and the number of its files.
const MEMORY_LOG_BYTES_MAX: u64 = 1 << 20;
const MEMORY_LOG_FILES: usize = 2;

/// Configuration of an agent.
#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// Name of the Node.
    pub node_name: String,
    /// The node's address: node ports listen there.
    pub node_ip: IpAddr,
    /// The cluster's pod and Service ranges.
    pub ranges: AddressRanges,
    /// Whether the node API and tunnels listen on `node_ip`. If not, the node is reachable only through
    /// `uplink`.
    pub listens: bool,
    /// The connection to the servers, which also relay to other nodes. `None` for a standalone kubelet.
    pub uplink: Option<Uplink>,
    /// The node's state directory, created if missing.
    pub dir: PathBuf,
    /// Replaces `dir` for everything but persistent volumes, while the disk cannot be written.
    pub memory_dir: Option<PathBuf>,
    /// The disk to watch for faults.
    pub disk: Option<coracle_kubelet::WatchedDisk>,
    /// A CRI socket to use instead of the built-in runtime.
    pub runtime_endpoint: Option<PathBuf>,
    /// The certificates of `system:node:<name>`, and the CAs that it trusts.
    pub identity: NodeIdentity,
    /// The servers, which host the cluster's registry.
    pub servers: ApiServers,
    /// Records which pull secrets this process used for each image.
    pub image_pulls: ImagePulls,
    /// Kubelet settings.
    pub settings: Settings,
    /// Lets the built-in runtime run executables of this machine as containers.
    pub host_commands: Option<Arc<dyn coracle_containers::host_container::HostCommandRunner>>,
    /// Where the built-in runtime runs guests.
    pub isolation: Isolation,
    /// Gateway settings.
    pub gateway: coracle_gateway::Settings,
    /// Where traces and pod logs are exported.
    pub telemetry: coracle_telemetry::Config,
    /// The metrics of all components of this node, which the kubelet serves.
    pub metrics: Registry,
}

impl AgentConfig {
    /// The directory of the node's checkpoints, sockets, containers and logs.
    fn working_dir(&self) -> &Path {
        self.memory_dir.as_ref().unwrap_or(&self.dir)
    }
}

/// An agent's API clients and informers.
#[derive(Clone)]
pub struct AgentClients {
    /// Authenticates as `system:node:<name>`.
    pub node: kube::Client,
    /// Authenticates as `system:kube-proxy`.
    pub proxy: kube::Client,
    /// Informers for the proxy and the gateway.
    pub proxy_informers: Informers,
    /// The source of other nodes, if `proxy_informers` cache only this one.
    pub node_routes: Option<coracle_kube_proxy::NodeDirectory>,
    /// Shared informers for the kubelet. With `None` it opens its own watches.
    pub kubelet_informers: Option<NodeInformers>,
    /// The kubelet's informers on a node that watches only what its pods use. They do not belong to a server.
    pub device_informers: Option<NodeInformers>,
}

/// A running agent.
#[derive(Debug)]
pub struct Agent {
    node_name: String,
    kubelet: coracle_kubelet::Handle,
    /// The built-in runtime's network; `None` with an external runtime.
    fabric: Option<Fabric>,
    tasks: Tasks,
    runtime_tasks: Tasks,
    telemetry_tasks: Tasks,
    stop: CancellationToken,
    runtime_stop: CancellationToken,
    telemetry_stop: CancellationToken,
    _metrics: [Registration; 3],
}

impl Agent {
    /// Starts an agent and registers its Node.
    ///
    /// # Errors
    /// If a component fails to start; the error names it.
    pub fn start(
        config: AgentConfig,
        clients: AgentClients,
        images: Puller,
    ) -> BoxFuture<'static, Result<Self>> {
        Self::start_with_clock(config, clients, images, Clock::default())
    }

    /// Like [`Agent::start`], with a custom clock.
    pub fn start_with_clock(
        config: AgentConfig,
        clients: AgentClients,
        images: Puller,
        clock: Clock,
    ) -> BoxFuture<'static, Result<Self>> {
        Box::pin(Self::start_with_clock_inner(config, clients, images, clock))
    }

    async fn start_with_clock_inner(
        config: AgentConfig,
        clients: AgentClients,
        images: Puller,
        clock: Clock,
    ) -> Result<Self> {
        check_device_names(&config.settings)?;
        coracle_util::datadir::create_private_dir(config.working_dir())?;
        let stop = CancellationToken::new();
        let runtime_stop = CancellationToken::new();
        let mut tasks = Tasks::default();
        let mut runtime_tasks = Tasks::default();
        let mut telemetry_tasks = Tasks::default();
        let telemetry_stop = CancellationToken::new();
        let telemetry =
            coracle_telemetry::Service::new(config.telemetry.clone(), &config.node_name, &config.metrics);

        let (socket, own, capacity) = match &config.runtime_endpoint {
            Some(_) if !config.settings.exposed_host_ports.listed.is_empty() => {
                anyhow::bail!(
                    anyhow!("--expose-host-ports cannot be used with an external runtime")
                        .hint("pass the flag to `coracle agent runtime`")
                )
            }
            Some(endpoint) => (endpoint.clone(), None, None),
            None => {
                let runtime = runtime_config(&config, &clients.node, telemetry.handle());
                let (fabric, services, capacity) =
                    runtime.start(images, &mut runtime_tasks, &runtime_stop)?;
                (runtime.socket(), Some((fabric, services)), Some(capacity))
            }
        };
        let (fabric, runtime) = own.unzip();
        // Set even when empty, to clear an address left on the Node by an earlier run.
        let tunnel_address =
            fabric.as_ref().map(|own| own.tunnel_address().map(|at| at.to_string()).unwrap_or_default());
        let network = fabric.clone().map_or_else(|| Network::at_socket(&socket), Network::in_process);
        let dialer = network.telemetry_dialer(config.node_ip);
        let (pod_updates, local_pods) = watch::channel(LocalPods::new());
        let gateway = gateway(&config, &clients, network, telemetry.handle(), local_pods.clone())?;
        telemetry_tasks.spawn("telemetry", telemetry.run(dialer, telemetry_stop.clone()));
        let traffic = gateway.traffic();
        tasks.spawn("gateway", gateway.run(stop.clone()));
        // A node that shares a server's informers stops with that server.
        let outlives_servers = clients.kubelet_informers.is_none();
        let mut kubelet = coracle_kubelet::Config {
            outlives_servers,
            local_pods: Some(pod_updates),
            traffic,
            runtime,
            informers: clients.kubelet_informers.or(clients.device_informers),
            clock,
            ..kubelet_config(&config, &socket, tunnel_address)?
        };
        if let Some(capacity) = capacity {
            kubelet.pods_max = kubelet.pods_max.min(capacity.pods());
            kubelet.pod_memory_bytes_max = capacity.memory_bytes;
        }
        let kubelet = coracle_kubelet::Service::new(kubelet, clients.node)?;
        let handle = kubelet.handle();
        tasks.spawn("kubelet", kubelet.run(stop.clone()));
        let proxy = coracle_kube_proxy::Config {
            node_name: config.node_name.clone(),
            network_endpoint: socket,
            checkpoint: outlives_servers.then(|| config.working_dir().join("routing.json")),
            local_pods: Some(local_pods),
            cluster_domain: CLUSTER_DOMAIN.into(),
            metrics: config.metrics.clone(),
        };
        let proxy = coracle_kube_proxy::Service::new(proxy, clients.proxy, clients.proxy_informers)
            .metered(outlives_servers && config.settings.autonomous)
            .with_directory(clients.node_routes);
        tasks.spawn("proxy", proxy.run(stop.clone()));
        let certificates = config.identity.certificates();
        let NodeIdentity { client, serving, .. } = config.identity;
        let _metrics = [
            register_build_info(&config.metrics, config.settings.version),
            config.metrics.register(Component::Kubelet, certificates),
            config.metrics.register(Component::Kubelet, CertificateLifetimes { client, serving }),
        ];
        let node_name = config.node_name;
        Ok(Self {
            node_name,
            kubelet: handle,
            fabric,
            tasks,
            runtime_tasks,
            stop,
            runtime_stop,
            telemetry_tasks,
            telemetry_stop,
            _metrics,
        })
    }

    /// Waits until the kubelet has reported the node Ready.
    pub fn ready(&self) -> impl Future<Output = ()> + use<> {
        self.kubelet.clone().ready()
    }

    /// A handle to the node's kubelet.
    #[must_use]
    pub fn kubelet(&self) -> coracle_kubelet::Handle {
        self.kubelet.clone()
    }

    /// Subscribes to the state of this node's node ports. `None` with an external runtime.
    #[must_use]
    pub fn node_port_states(&self) -> Option<watch::Receiver<NodePortStates>> {
        self.fabric.as_ref().map(Fabric::node_port_states)
    }

    /// The node's network. `None` with an external runtime.
    #[must_use]
    pub fn fabric(&self) -> Option<&Fabric> {
        self.fabric.as_ref()
    }

    /// Waits until a component exits unexpectedly.
    pub async fn wait_for_failure(&mut self) -> anyhow::Error {
        let error = tokio::select! {
            error = self.tasks.first_exit() => error,
            error = self.runtime_tasks.first_exit() => error,
            error = self.telemetry_tasks.first_exit() => error,
        };
        anyhow::Error::new(error).context(format!("node {}", self.node_name))
    }

    /// Simulates a power loss. Aborts the kubelet first, so that it does not report the shutdown.
    pub async fn kill(self) {
        self.tasks.abort().await;
        self.telemetry_tasks.abort().await;
        self.stop.cancel();
        self.runtime_stop.cancel();
        self.runtime_tasks.join_or_abort(coracle_util::tasks::stop_deadline()).await;
    }

    /// Stops kubelet, proxy and gateway, then the guests. Tasks still running at `deadline` are aborted.
    pub fn stop(self, deadline: Instant) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_inner(deadline))
    }

    async fn stop_inner(self, deadline: Instant) {
        self.stop.cancel();
        self.tasks.join_or_abort(deadline).await;
        // The flush needs the pod network if the collector is in the cluster. A stalled collector must leave time to
        // stop the guests and the servers.
        self.telemetry_stop.cancel();
        let reserve = deadline.saturating_duration_since(Instant::now()) / 2;
        self.telemetry_tasks.join_or_abort(deadline - reserve).await;
        self.runtime_stop.cancel();
        self.runtime_tasks.join_or_abort(deadline).await;
        // Fails only on a panic.
        let _ = tokio::task::spawn_blocking(coracle_util::durable::flush).await;
    }
}

fn check_device_names(settings: &Settings) -> Result<()> {
    let mut names = std::collections::HashSet::new();
    if let Some(duplicate) = settings.devices.iter().find(|device| !names.insert(&device.name)) {
        anyhow::bail!("invalid --device: duplicate device name {}", duplicate.name);
    }
    Ok(())
}

/// The configuration of a runtime in the agent's own process.
fn runtime_config<'a>(
    config: &'a AgentConfig,
    client: &'a kube::Client,
    telemetry: Telemetry,
) -> RuntimeConfig<'a> {
    RuntimeConfig {
        node_name: &config.node_name,
        node_ip: config.node_ip,
        ranges: config.ranges,
        dir: config.working_dir(),
        allow_host_network: config.settings.allow_host_network,
        exposed_host_ports: config.settings.exposed_host_ports.clone(),
        gateway_ports: config.gateway.reserved_ports(config.node_ip),
        allow_privileged: config.settings.allow_host_path,
        host_commands: config.host_commands.clone(),
        isolation: config.isolation.clone(),
        metrics: &config.metrics,
        telemetry,
        joined: Some(JoinedCluster {
            identity: &config.identity,
            servers: &config.servers,
            listens: config.listens,
            is_autonomous: config.settings.autonomous,
            uplink: config.uplink.as_ref(),
            client,
        }),
    }
}

fn gateway(
    config: &AgentConfig,
    clients: &AgentClients,
    network: Network,
    telemetry: Telemetry,
    local_pods: watch::Receiver<LocalPods>,
) -> Result<coracle_gateway::Service> {
    let node_name = config.node_name.clone();
    let node_ip = config.node_ip;
    let settings = config.gateway.clone();
    let checkpoint = clients.kubelet_informers.is_none().then(|| config.working_dir().join("gateway.json"));
    let clients = coracle_gateway::Clients {
        client: clients.proxy.clone(),
        informers: clients.proxy_informers.clone(),
        node: clients.node.clone(),
    };
    Ok(coracle_gateway::Service::new(
        coracle_gateway::Config {
            node_name,
            node_ip,
            network,
            checkpoint,
            local_pods: Some(local_pods),
            settings,
            telemetry,
            metrics: config.metrics.clone(),
        },
        clients,
    )?)
}

fn kubelet_config(
    config: &AgentConfig,
    socket: &Path,
    tunnel_address: Option<String>,
) -> Result<coracle_kubelet::Config> {
    let defaults = coracle_kubelet::Config::default();
    let mut settings = config.settings.clone();
    if config.memory_dir.is_some() {
        settings.log_rotation.max_bytes = settings.log_rotation.max_bytes.min(MEMORY_LOG_BYTES_MAX);
        settings.log_rotation.max_files = MEMORY_LOG_FILES;
    }
    Ok(coracle_kubelet::Config {
        node_name: config.node_name.clone(),
        node_ip: config.node_ip,
        runtime_endpoint: socket.to_owned(),
        state_dir: config.dir.join("kubelet"),
        memory_state_dir: config.memory_dir.as_ref().map(|dir| dir.join("kubelet")),
        disk: config.disk.clone(),
        log_dir: config.working_dir().join("logs"),
        local_socket: Some(config.working_dir().join(coracle_kubelet::local_api::SOCKET)),
        tunnel_address,
        node_api_port: config.listens.then_some(0),
        // Dial-out and autonomous nodes get a small pod CIDR, so that a cluster can hold thousands of them.
        pods_max: if config.listens && !config.settings.autonomous {
            defaults.pods_max.min(config.ranges.pods_per_node())
        } else {
            SMALL_NODE_PODS
        },
        uplink: config.uplink.clone().filter(|uplink| !uplink.is_local()),
        tls: Arc::new(config.identity.trust.server(&config.identity.serving)?),
        cluster_domain: CLUSTER_DOMAIN.into(),
        cluster_dns: vec![name_server_ip(config.ranges.services).into()],
        image_pulls: config.image_pulls.clone(),
        settings,
        metrics: config.metrics.clone(),
        ..defaults
    })
}

/// Opens a data directory's record of which pull secrets each image was pulled with.
#[must_use]
pub fn open_image_pulls(data_dir: &Path, images: &coracle_images::Store) -> ImagePulls {
    ImagePulls::open(
        data_dir.join("image-pulls.json"),
        || images.pulled_ids(),
        |name| Some(images.resolve(name)?.id.to_string()),
    )
}

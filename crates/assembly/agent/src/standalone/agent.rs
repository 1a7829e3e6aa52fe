//! A node that connects to its servers over the network: `coracle agent` and `coracle agent kubelet`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use coracle_bootstrap::credentials::NodeCredentials;
use coracle_bootstrap::live_credentials::{LiveCredentials, NodeIdentity};
use coracle_bootstrap::renewal::CertRenewer;
use coracle_bootstrap::{address_ranges, ca_rotation, server_list};
use coracle_client::{ApiServers, ClientMetrics, ClientOptions, Informer, Informers};
use coracle_hint::{Message, WithHint as _};
use coracle_images::local::{open_node_images, puller};
use coracle_metrics::{Component, Registration, Registry};
use coracle_objects::autonomy;
use coracle_objects::device::is_device;
use coracle_uplink::{Port, Uplink};
use coracle_util::supervised::Supervised;
use coracle_util::tasks::stop_deadline;
use futures::future::{BoxFuture, LocalBoxFuture};
use k8s_openapi::api::core::v1::Node;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{machine, storage};
use crate::agent::{Agent, AgentClients, AgentConfig, open_image_pulls};
use crate::connectivity::Connectivity;
use crate::used_services::UsedServices;

/// Shorter disconnections are not logged: they occur at startup and when switching servers.
const OUTAGE_MIN: Duration = Duration::from_secs(2);

/// Configuration of a [`StandaloneAgent`].
#[derive(Debug, Clone)]
pub struct StandaloneAgentConfig {
    /// How servers and other nodes connect to this node.
    pub connectivity: Connectivity,
    /// A CRI socket to use instead of the built-in runtime.
    pub runtime_endpoint: Option<PathBuf>,
    /// Whether to send modules to a server for compilation.
    pub compiles_on_server: bool,
    /// Overrides the interval between heartbeats on the uplink.
    pub heartbeat: Option<Duration>,
    /// Where the built-in runtime runs guests.
    pub isolation: coracle_cri_server::Isolation,
    /// Kubelet settings.
    pub settings: coracle_kubelet::Settings,
    /// Gateway settings.
    pub gateway: coracle_gateway::Settings,
    /// Where traces and pod logs are exported.
    pub telemetry: coracle_telemetry::Config,
    /// Canceled when the agent should restart, to move its pods' files between the disk and memory.
    pub restart: CancellationToken,
}

/// A running [`Agent`] with its uplink, server list and certificate renewal.
pub struct StandaloneAgent {
    agent: Agent,
    client: kube::Client,
    shutdown_grace: Duration,
    /// Completes if the node runs with the wrong address ranges, or is autonomous without being a device.
    mismatch: JoinHandle<Option<anyhow::Error>>,
    stop: CancellationToken,
    _renewal_metrics: Registration,
    _memory_dir: Option<std::fs::File>,
}

impl StandaloneAgent {
    /// Starts the node in `data_dir`, which the caller has locked. Does not wait for a server to respond.
    ///
    /// # Errors
    /// If a component fails to start; the error names it.
    pub fn start<'a>(
        data_dir: &'a Path,
        credentials: &'a NodeCredentials,
        config: StandaloneAgentConfig,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(Self::start_inner(data_dir, credentials, config))
    }

    async fn start_inner(
        data_dir: &Path,
        credentials: &NodeCredentials,
        config: StandaloneAgentConfig,
    ) -> Result<Self> {
        let StandaloneAgentConfig {
            connectivity,
            runtime_endpoint,
            compiles_on_server,
            heartbeat,
            isolation,
            settings,
            gateway,
            telemetry,
            restart,
        } = config;
        let node_name = credentials.node_name().to_owned();
        let dir = data_dir.join(&node_name);
        // The containers of an external runtime outlive the agent, so their files cannot move.
        let can_move = runtime_endpoint.is_none();
        let memory_dir = if can_move { storage::prepare_memory_dir(data_dir, &dir)? } else { None };
        let _memory_dir = memory_dir.as_deref().map(coracle_util::memory_dir::hold).transpose()?;
        let shutdown_grace = settings.shutdown_grace;
        let is_autonomous = settings.autonomous;
        let metrics = Registry::default();
        let mut renewals = CertRenewer::default();
        let live = LiveCredentials::new(credentials, &mut renewals)?;
        let _renewal_metrics = metrics.register(Component::Kubelet, live.metrics());
        let identity = live.identity().clone();
        let tls = identity.client_tls()?;
        let stop = CancellationToken::new();
        for address in [connectivity.node_ip()].into_iter().chain(gateway.bind_address) {
            machine::tolerate_missing_address(address, &stop);
        }
        if settings.autonomous {
            identity.trust.clock().distrust_local_clock();
        }
        let ranges = address_ranges::load(credentials).await;
        let ports =
            if runtime_endpoint.is_some() { &[Port::Kubelet][..] } else { &[Port::Kubelet, Port::Network] };
        let uplink =
            connectivity.start_uplink(&node_name, &credentials.servers, &tls, ports, heartbeat, &stop);
        if let Some(uplink) = &uplink {
            machine::follow_server_clock(&identity, uplink.clone());
            tokio::spawn(stop.clone().run_until_cancelled_owned(log_reconnects(uplink.clone())));
            let rejection = log_rejection(uplink.clone(), dir.clone());
            tokio::spawn(stop.clone().run_until_cancelled_owned(rejection));
        }
        let servers = match &uplink {
            Some(uplink) => ApiServers::via_uplink(uplink.relay()),
            None => credentials.servers.clone(),
        };
        let options =
            ClientOptions::instrumented("kubelet", &ClientMetrics::register(&metrics, Component::Kubelet));
        let node = coracle_client::remote_with_tls(&servers, tls, None, options)?;
        if compiles_on_server {
            use_server_compiler(&node, &identity);
        }
        let proxy = kube_proxy_client(&servers, &identity, &metrics)?;
        let informers = if uplink.is_some() { Informers::quiet } else { Informers::new };
        let proxy_informers = informers(proxy.clone(), stop.clone());
        // An external runtime does not report which Services its pods use.
        let tracks_usage = settings.autonomous && runtime_endpoint.is_none();
        let used_services = uplink.clone().filter(|_| tracks_usage).map(|uplink| {
            let own = informers(node.clone(), stop.clone());
            let dir = memory_dir.as_ref().unwrap_or(&dir);
            UsedServices::new(&node_name, dir, ranges.services.into(), &own, &proxy_informers, uplink)
        });
        let proxy_client = proxy.clone();
        let has_gateway = !gateway.is_disabled;
        let device_informers = used_services.as_ref().map(|used| used.kubelet_informers.clone());
        let node_routes = uplink.clone().map(|uplink| {
            proxy_informers.restrict::<Node>(&format!("metadata.name={node_name}"));
            // A node that listens must recognize any neighbor that connects during an outage.
            let interest = match &used_services {
                Some(used) if connectivity == Connectivity::Uplink => used.interest.subscribe(),
                _ => tokio::sync::watch::channel(coracle_uplink::Interest::All).1,
            };
            crate::node_routes::subscribe(uplink, interest, proxy.clone(), stop.clone())
        });
        let watch_servers = server_list::watch(
            credentials.servers.clone(),
            proxy_informers.clone(),
            credentials.dir().to_owned(),
            stop.clone(),
        );
        let client = node.clone();
        let nodes = proxy_informers.get();
        let clients = AgentClients {
            node,
            proxy,
            proxy_informers,
            node_routes,
            kubelet_informers: None,
            device_informers,
        };
        let images = puller(open_node_images(&data_dir.join("images"))?, data_dir).with_deltas();
        let config = AgentConfig {
            host_commands: None,
            ranges,
            isolation,
            dir,
            memory_dir,
            disk: Some(coracle_kubelet::WatchedDisk {
                data_dir: data_dir.to_owned(),
                restart: can_move.then_some(restart),
            }),
            node_name,
            node_ip: connectivity.node_ip(),
            listens: connectivity != Connectivity::Uplink,
            uplink: uplink.clone(),
            runtime_endpoint,
            identity,
            servers,
            image_pulls: open_image_pulls(data_dir, images.store()),
            settings,
            gateway,
            telemetry,
            metrics,
        };
        let agent = Agent::start(config, clients, images).await?;
        if let Some((used_services, fabric)) = used_services.zip(agent.fabric()) {
            used_services.start(fabric, proxy_client, has_gateway, stop.clone());
        }
        tokio::spawn(renewals.run(stop.clone()));
        tokio::spawn(watch_servers);
        // A kubeconfig determines the CA, so its user has to replace it.
        if credentials.is_joined
            && let Some(uplink) = uplink
        {
            let rotation = super::ca_rotation::follow(Arc::clone(&live), uplink, client.clone());
            tokio::spawn(stop.clone().run_until_cancelled_owned(rotation));
        }
        let report = ca_rotation::report_certificates(live, Informer::clone(&nodes), client.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(report));
        let range_check =
            address_ranges::wait_for_mismatch(client.clone(), credentials.dir().to_owned(), ranges);
        let device_check =
            wait_for_ordinary_node(Informer::clone(&nodes), credentials.node_name().to_owned());
        let mismatch = async move {
            tokio::select! {
                error = range_check => error,
                error = device_check, if is_autonomous => error,
            }
        };
        let mismatch = tokio::spawn(stop.clone().run_until_cancelled_owned(mismatch));
        Ok(Self { agent, client, mismatch, shutdown_grace, stop, _renewal_metrics, _memory_dir })
    }

    /// A client that authenticates as the node.
    #[must_use]
    pub fn client(&self) -> kube::Client {
        self.client.clone()
    }

    /// The node's kubelet.
    #[must_use]
    pub fn kubelet(&self) -> coracle_kubelet::Handle {
        self.agent.kubelet()
    }

    /// Waits until a component exits unexpectedly, or the configuration turns out not to match the cluster.
    async fn wait_for_failure(&mut self) -> anyhow::Error {
        tokio::select! {
            error = self.agent.wait_for_failure() => error,
            Ok(Some(error)) = &mut self.mismatch => error,
        }
    }

    /// Stops the node, giving its pods their shutdown grace period, and then disconnects.
    pub async fn stop(self) {
        self.agent.stop(stop_deadline() + self.shutdown_grace).await;
        self.stop.cancel();
    }
}

impl Supervised for StandaloneAgent {
    type Error = anyhow::Error;

    fn failure(&mut self) -> LocalBoxFuture<'_, anyhow::Error> {
        Box::pin(self.wait_for_failure())
    }

    fn shut_down(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.stop())
    }
}

/// Returns an error if the Node, once it is known, is not a device and therefore cannot be autonomous.
async fn wait_for_ordinary_node(nodes: Informer<Node>, name: String) -> anyhow::Error {
    let mut changes = nodes.revision();
    while nodes.get(None, &name).is_none() && changes.changed().await.is_ok() {}
    // Servers decide which Nodes may have the label.
    if nodes.get(None, &name).is_none_or(|node| is_device(&node) || autonomy::is_autonomous(&node)) {
        return std::future::pending().await;
    }
    anyhow!("node {name} cannot be autonomous, because it is not a device").hint(format!(
        "run `kubectl delete node {name}`, and join with a token from `coracle join-token create --device`"
    ))
}

/// Makes the runtime of this process send modules to a server for compilation.
fn use_server_compiler(node: &kube::Client, identity: &NodeIdentity) {
    let server =
        crate::remote_compile::ServerCompiler { client: node.clone(), trust: identity.trust.clone() };
    coracle_engine::remote::use_compiler(server);
}

/// Logs when the uplink reconnects, to mark the end of an outage's warnings.
async fn log_reconnects(uplink: Uplink) {
    loop {
        uplink.wait_for_connection_state(false).await;
        let lost_at = Instant::now();
        uplink.wait_for_connection_state(true).await;
        if lost_at.elapsed() > OUTAGE_MIN {
            let seconds = lost_at.elapsed().as_secs();
            tracing::warn!(server = uplink.server(), seconds, "reconnected to server");
        }
    }
}

/// Logs the remedy if another agent is connected as this node. Either one may be the original, so this agent
/// continues to run its pods.
async fn log_rejection(uplink: Uplink, node_dir: PathBuf) {
    uplink.wait_until_rejected().await;
    let if_copy = format!(
        "if this machine is a copy, delete {} and start the agent with a unique --node-name and a token",
        node_dir.display()
    );
    let remedy = Message::new("running offline until the other agent for this node disconnects")
        .hint([if_copy.as_str(), "if this machine is the original, stop the copy"]);
    tracing::error!("{remedy}");
}

/// Returns a client that impersonates `system:kube-proxy`, for cluster-wide reads that a node may not make.
pub(super) fn kube_proxy_client(
    servers: &ApiServers,
    identity: &NodeIdentity,
    metrics: &Registry,
) -> Result<kube::Client> {
    let tls = identity.client_tls()?;
    let options = ClientOptions::instrumented("proxy", &ClientMetrics::register(metrics, Component::Proxy));
    Ok(coracle_client::remote_impersonating(servers, tls, "system:kube-proxy", options)?)
}

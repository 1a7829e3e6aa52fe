//! A whole cluster in this process: servers and any number of agents.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_agent::{Agent, AgentClients, AgentConfig, open_image_pulls};
use coracle_api::user::UserInfo;
use coracle_bootstrap::ca_rotation;
use coracle_bootstrap::credentials::node_credential;
use coracle_bootstrap::live_credentials::NodeIdentity;
use coracle_bootstrap::renewal::CertRenewer;
use coracle_client::{ApiServers, ClientMetrics, ClientOptions, ObjectKey, await_condition, user_agent};
use coracle_containers::host_container::HostCommandRunner;
use coracle_cri_server::Isolation;
use coracle_gateway::LocalApiServer;
use coracle_hint::{Message, WithHint as _};
use coracle_host_commands::HostCommands;
use coracle_images::local::{open_ephemeral_images, open_node_images, puller};
use coracle_kubelet::{FAKE_NODES_MAX, FakeNodes, ImagePulls, NodeInformers, Settings};
use coracle_metrics::{Component, Registry};
use coracle_objects::pod::health::PodHealth;
use coracle_objects::well_known::CERTIFICATE_ISSUER;
use coracle_pki::{TrustBundle, tls};
use coracle_pod_network::NodePortStates;
use coracle_server::membership::{JoinTarget, MemberRecord, PeerAddress, Peering, Recovery, is_store_lost};
use coracle_server::test_controls::{ClusterFiles, NodePower, NodePowerStates, Snapshot, TestControls};
use coracle_server::{Progress, RegistryConfig, Server, ServerConfig};
use coracle_util::clock::Clock;
use coracle_util::datadir::{DataDir, create_private_dir};
use coracle_util::proxy_url::ProxyUrl;
use coracle_util::supervised::Supervised;
use coracle_util::tasks::{Tasks, stop_deadline};
use futures::future::{BoxFuture, LocalBoxFuture, join_all, select_all};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use k8s_openapi::api::core::v1::ServiceAccount;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::component_pods::ComponentPods;
use crate::config::{ClusterConfig, KindCompat};
use crate::host_proxy;
use crate::kwok::KwokNodes;
use crate::nodes::{RealNode, run_fake, run_real};
use crate::simulated_services::SimulatedServiceTracker;
use crate::{node_name, simulated_ingress, standard_class};

/// Maximum number of fake nodes starting concurrently. More would only queue in the API server and use
/// memory.
const FAKE_STARTS_MAX: usize = 64;
/// How long startup waits for the components' mirror pods before it continues with a warning. A webhook in a
/// restored snapshot may reject them.
const COMPONENT_PODS_TIMEOUT: Duration = Duration::from_secs(20);

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    /// Never empty; agents connect to the first.
    servers: Vec<Server>,
    nodes: Tasks,
    nodes_stop: CancellationToken,
    node_names: Vec<String>,
    /// Empty in an ephemeral cluster, whose nodes can be restarted.
    kubelets: Vec<coracle_kubelet::Handle>,
    power_states: NodePowerStates,
    clock: Clock,
    /// Node port states of the first node, from its initial start.
    node_ports: Option<watch::Receiver<NodePortStates>>,
    host_proxy: Option<host_proxy::Handle>,
    renewals_stop: CancellationToken,
    images: coracle_images::Puller,
    image_pulls: ImagePulls,
    node_ip: Ipv4Addr,
    settings: Settings,
    isolation: Isolation,
    gateway: coracle_gateway::Settings,
    telemetry: coracle_telemetry::Config,
    // Last, so that the directory is unlocked (and a temporary one removed) after all else.
    dir: DataDir,
}

impl Cluster {
    /// Starts the cluster and returns once every node is Ready. Without nodes, returns once the API server is
    /// up and the `default` namespace has its ServiceAccount. In safe mode, returns once the API server is up.
    ///
    /// # Errors
    /// If a component fails to start; the error names it. Components already started are stopped.
    pub fn start(config: ClusterConfig, progress: Progress) -> BoxFuture<'static, Result<Self>> {
        Box::pin(Self::start_inner(config, progress))
    }

    async fn start_inner(mut config: ClusterConfig, progress: Progress) -> Result<Self> {
        config.check_host_commands()?;
        config.check_node_addresses(coracle_util::listen::is_unassigned)?;
        // Warm up the engine while the servers start. Any failure surfaces when the first node starts.
        let _engine = (config.agents > 0 && !config.safe_mode && config.isolation == Isolation::InProcess)
            .then(|| tokio::task::spawn_blocking(coracle_wasi::host::warm_engine));
        let dir = match (&config.data_dir, config.ephemeral) {
            (Some(path), true) => DataDir::open_ephemeral(path)?,
            (Some(path), false) => coracle_local_migration::open(path)?,
            (None, true) => DataDir::temporary()?,
            (None, false) => bail!("a persistent cluster requires a data directory"),
        };
        if config.snapshot.is_some() && (!config.ephemeral || config.datastore.is_some()) {
            bail!("restoring a snapshot requires an ephemeral cluster with the embedded store");
        }
        if config.fake_nodes > FAKE_NODES_MAX {
            bail!("too many fake nodes: expected at most {FAKE_NODES_MAX}");
        }
        if config.proxy_port.is_some() && (config.agents == 0 || config.safe_mode) {
            bail!(
                anyhow!("the proxy requires a real node").hint("start the cluster with at least one agent")
            );
        }
        if !config.ephemeral && config.agents > 0 {
            node_name::configure(&mut config, dir.path())?;
        }
        let origin = config.snapshot.as_deref().map(Snapshot::open).transpose()?;
        origin.iter().try_for_each(|snapshot| snapshot.restore_files(dir.path()))?;
        let images_dir = dir.path().join("images");
        let images = if config.ephemeral {
            open_ephemeral_images(&images_dir)?
        } else {
            open_node_images(&images_dir)?
        };
        let files = ClusterFiles { dir: dir.path().to_owned(), images: images.clone() };
        let controls =
            config.ephemeral.then(|| TestControls::new(files, origin, config.fake_nodes)).transpose()?;
        let (clock, power_states) = controls
            .as_ref()
            .map(|controls| (controls.clock.clone(), controls.power_states.clone()))
            .unwrap_or_default();
        let images = puller(images, dir.path());
        if config.pulls_loaded_images {
            images.pull_loaded_images();
        }
        // Boxed, since callers would otherwise exceed the compiler's limit on the nesting of futures.
        let servers = Box::pin(start_servers(&config, &dir, controls, progress)).await?;
        let settings = node_settings(&config, dir.path(), images.store());
        let api_server = servers.first().and_then(|server| {
            Some(LocalApiServer { host: server.api_host()?.to_owned(), address: server.local_address() })
        });
        let mut cluster = Self {
            servers,
            node_names: Vec::new(),
            kubelets: Vec::new(),
            nodes: Tasks::default(),
            nodes_stop: CancellationToken::new(),
            power_states,
            clock,
            node_ports: None,
            host_proxy: None,
            renewals_stop: CancellationToken::new(),
            image_pulls: open_image_pulls(dir.path(), images.store()),
            images,
            node_ip: config.node_ip,
            settings,
            isolation: config.isolation.clone(),
            gateway: coracle_gateway::Settings { api_server, ..config.gateway.clone() },
            telemetry: config.telemetry.clone(),
            dir,
        };
        if config.safe_mode {
            return Ok(cluster);
        }
        match Box::pin(cluster.bring_up(&mut config, progress)).await {
            Ok(()) => Ok(cluster),
            Err(error) => {
                cluster.stop().await;
                Err(error)
            }
        }
    }

    /// The server that agents connect to.
    fn server(&self) -> &Server {
        &self.servers[0]
    }

    /// The servers.
    #[must_use]
    pub fn servers(&self) -> &[Server] {
        &self.servers
    }

    /// An in-process client with administrator permissions.
    #[must_use]
    pub fn admin_client(&self) -> kube::Client {
        self.server().admin_client()
    }

    /// The administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig_path(&self) -> &Path {
        self.server().kubeconfig_path()
    }

    /// The cluster's directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        self.dir.path()
    }

    /// The names of the real nodes.
    #[must_use]
    pub fn node_names(&self) -> &[String] {
        &self.node_names
    }

    /// Returns a function that lists the pods of a persistent cluster's nodes, or `None` until all are known.
    pub fn pod_lister(&self) -> impl Fn() -> Option<Vec<PodHealth>> + Send + Sync + use<> {
        let kubelets = self.kubelets.clone();
        move || {
            let mut pods = Vec::new();
            for kubelet in &kubelets {
                pods.extend(kubelet.pods()?);
            }
            Some(pods)
        }
    }

    /// Address of the `index`-th node, counted from 0.
    #[must_use]
    pub fn node_ip(&self, index: u32) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.node_ip).wrapping_add(index))
    }

    /// Returns the first node's address and node port states; `None` without nodes.
    #[must_use]
    pub fn node_ports(&self) -> Option<(Ipv4Addr, watch::Receiver<NodePortStates>)> {
        Some((self.node_ip(0), self.node_ports.clone()?))
    }

    /// The URL of the proxy for host processes, if it is enabled.
    #[must_use]
    pub fn proxy_url(&self) -> Option<&ProxyUrl> {
        self.host_proxy.as_ref().map(host_proxy::Handle::url)
    }

    /// The absolute path of the directory with compiled code, if the cluster caches any.
    #[must_use]
    pub fn code_cache_dir(&self) -> Option<PathBuf> {
        std::path::absolute(self.images.store().code_cache().dir()?).ok()
    }

    /// Waits until a component exits unexpectedly.
    async fn wait_for_failure(&mut self) -> anyhow::Error {
        let servers = self.servers.iter_mut().map(Server::wait_for_failure);
        let nodes = [Box::pin(async { self.nodes.first_exit().await.into() }) as BoxFuture<'_, _>];
        let (error, ..) = select_all(servers.chain(nodes)).await;
        self.servers[0].mark_failed();
        error
    }

    /// Stops guests and nodes, then the servers one by one.
    pub async fn stop(mut self) {
        let deadline = stop_deadline() + self.settings.shutdown_grace;
        self.nodes_stop.cancel();
        self.nodes.join_or_abort(deadline).await;
        self.renewals_stop.cancel();
        let finishing: Vec<_> = self.servers.iter_mut().map(|server| server.finish_runs(deadline)).collect();
        join_all(finishing).await;
        for server in self.servers.into_iter().rev() {
            server.stop(deadline).await;
        }
        drop(self.dir);
    }

    async fn bring_up(&mut self, config: &mut ClusterConfig, progress: Progress) -> Result<()> {
        config.check_pod_range(self.server().address_ranges())?;
        let rules = &self.settings.image_rules;
        let table = &config.overrides.simulated_services;
        if let Some(tracker) = SimulatedServiceTracker::new(rules, table, self.server().informers()) {
            tokio::spawn(self.renewals_stop.clone().run_until_cancelled_owned(tracker.run()));
        }
        if rules.has_simulations() {
            let driver =
                simulated_ingress::driver(self.admin_client(), self.server().informers(), rules.clone());
            self.nodes.spawn("simulated ingress", driver.run(self.nodes_stop.clone()).map(anyhow::Ok));
        }
        if let Some(port) = config.proxy_port {
            self.start_host_proxy(port).await?;
        }
        if config.cert_manager {
            self.start_cert_manager().await?;
        }
        if config.kind_compat != KindCompat::Off {
            standard_class::create(self.admin_client(), self.server().informers()).await?;
        }
        let mut renewals = CertRenewer::default();
        let mut power_states = Vec::new();
        for index in 0..u32::from(config.agents) {
            power_states.push(self.start_agent(index, config, &mut renewals).await?);
        }
        tokio::spawn(renewals.run(self.renewals_stop.clone()));
        progress.report_phase("started nodes");
        // Wait on the nodes themselves: their status in the API server may be from an earlier run.
        let ready = join_all(power_states.iter().map(NodePower::started));
        self.unless_failed(async { Ok(ready.await) }).await?;
        if self.server().has_rotated_ca() {
            self.report_certificates(config).await?;
        }
        if config.fake_nodes > 0 || config.ephemeral {
            self.start_fake_nodes(config).await?;
        }
        if config.agents == 0 && config.overrides.controllers.has("serviceaccount") {
            // A Ready node shows that the controllers are running. Without nodes, wait for this instead.
            let key = ObjectKey::new("default", "default");
            let account_created =
                await_condition::<ServiceAccount>(self.admin_client(), key, |account| account.is_some());
            self.unless_failed(async {
                account_created.await.context("failed to wait for the default ServiceAccount")
            })
            .await?;
        }
        if config.kind_compat != KindCompat::Off {
            self.start_component_pods(config).await;
        }
        progress.report_phase("nodes are Ready");
        Ok(())
    }

    async fn start_host_proxy(&mut self, port: u16) -> Result<()> {
        let proxy = host_proxy::Service::bind(port).await;
        let proxy = proxy.with_context(|| format!("failed to listen on proxy port {port}"))?;
        self.host_proxy = Some(proxy.handle());
        self.nodes.spawn("host proxy", proxy.run(self.nodes_stop.clone()).map(anyhow::Ok));
        Ok(())
    }

    async fn start_cert_manager(&mut self) -> Result<()> {
        let server = self.server();
        let user = UserInfo::new("system:kube-cert-manager", [UserInfo::MASTERS]);
        let client = server.client(user, &user_agent("cert-manager"));
        coracle_certmanager::install(&client).await?;
        let informers = server.informers().clone();
        let ca_pem = server.pki().ca_pem().to_owned();
        let service = coracle_certmanager::Service::new(client, informers, ca_pem);
        self.nodes.spawn("cert-manager", service.run(self.nodes_stop.clone()).map(anyhow::Ok));
        Ok(())
    }

    async fn start_component_pods(&mut self, config: &ClusterConfig) {
        let server = self.server();
        let user = UserInfo::new("system:kube-components", [UserInfo::MASTERS]);
        let client = server.client(user, &user_agent("components"));
        let nodes: Vec<_> = (0..config.agents).map(|index| config.node_name(index.into())).collect();
        let serves_metrics = config.overrides.controllers.has("metrics-api-controller");
        let has_kindnet = config.kind_compat == KindCompat::Awaited;
        let pods = ComponentPods::new(client, server.informers(), &nodes, serves_metrics, has_kindnet);
        self.nodes.spawn("component pods", pods.clone().run(self.nodes_stop.clone()).map(anyhow::Ok));
        if config.kind_compat == KindCompat::Awaited
            && tokio::time::timeout(COMPONENT_PODS_TIMEOUT, pods.ready()).await.is_err()
        {
            tracing::warn!("the pods in kube-system are not ready yet");
        }
    }

    /// Marks this process's nodes as having certificates from the current CA, so that a rotation can finish.
    async fn report_certificates(&self, config: &ClusterConfig) -> Result<()> {
        let client = self.admin_client();
        let issuer = tls::issuer_name(self.server().pki().ca_pem())?;
        for index in 0..u32::from(config.agents) {
            let annotations = [(CERTIFICATE_ISSUER, issuer.clone())].into();
            ca_rotation::annotate(&client, &config.node_name(index), &annotations).await?;
        }
        Ok(())
    }

    /// Starts the configured fake nodes, and then simulates those that are created through the API.
    async fn start_fake_nodes(&mut self, config: &ClusterConfig) -> Result<()> {
        let user = UserInfo::new("system:kube-fake-nodes", [UserInfo::MASTERS]);
        let client = self.server().client(user, &user_agent("kubelet"));
        let informers = self.server().informers().clone();
        let nodes = FakeNodes::new(config.fake_spec.clone(), client, informers, self.clock.clone());
        let nodes = Arc::new(nodes.with_version(self.settings.version));
        let mut starting = futures::stream::FuturesUnordered::new();
        for index in 0..config.fake_nodes {
            if starting.len() >= FAKE_STARTS_MAX {
                self.unless_failed(async { Ok(starting.next().await) }).await?;
            }
            let power = self.power_states.add(FakeNodes::name(index));
            let lifecycle = (self.clock.clone(), self.nodes_stop.child_token());
            let nodes = Arc::clone(&nodes);
            self.nodes.spawn("fake node", run_fake(move || nodes.kubelet(index), power.clone(), lifecycle));
            starting.push(async move { power.started().await });
        }
        self.unless_failed(async { Ok(starting.count().await) }).await?;
        let kwok = KwokNodes::new(
            Arc::clone(&nodes),
            config.fake_nodes,
            self.power_states.clone(),
            self.clock.clone(),
        );
        let watched = self.server().informers().get();
        let stop = self.nodes_stop.clone();
        self.nodes.spawn("fake node controller", async move {
            tokio::join!(kwok.run(watched, &stop), stop.run_until_cancelled(nodes.reclaim_volumes()));
            anyhow::Ok(())
        });
        Ok(())
    }

    async fn start_agent(
        &mut self,
        index: u32,
        cluster: &ClusterConfig,
        renewals: &mut CertRenewer,
    ) -> Result<NodePower> {
        let node_name = cluster.node_name(index);
        self.node_names.push(node_name.clone());
        let node_ip = IpAddr::V4(self.node_ip(index));
        let mut settings = self.settings.clone();
        if let Some(spec) = cluster.nodes.get(index as usize) {
            spec.register(self.admin_client()).await?;
            for mapping in &spec.port_mappings {
                mapping.start(node_ip, &self.gateway, self.nodes_stop.clone()).await?;
            }
            settings.allow_host_path = true;
            settings.node_mounts = Some(spec.mounts.clone());
        }
        let name = node_name.clone();
        let identity =
            renewals.issue_with("kubelet", self.server().pki(), move |pki| node_credential(pki, &name))?;
        let config = AgentConfig {
            memory_dir: None,
            disk: None,
            node_ip,
            ranges: self.server().address_ranges(),
            listens: true,
            uplink: Some(self.server().api().uplink_hub().attach_local_node(&node_name)),
            // Not the node's name, which could make the path of its socket too long.
            dir: self.dir.path().join(format!("node-{}", index + 1)),
            runtime_endpoint: None,
            identity: NodeIdentity {
                client: identity.clone(),
                serving: identity,
                trust: TrustBundle::new(self.server().pki().ca_pem())?,
            },
            servers: ApiServers::new(&self.servers.iter().map(Server::url).collect::<Vec<_>>())?,
            image_pulls: self.image_pulls.clone(),
            host_commands: self.host_commands(),
            isolation: self.isolation.clone(),
            settings,
            gateway: self.gateway.clone(),
            telemetry: self.telemetry.clone(),
            metrics: Registry::default(),
            node_name,
        };
        let clients = self.agent_clients(&config);
        let power = self.power_states.add(config.node_name.clone());
        let images = self.images.clone();
        let clock = self.clock.clone();
        let host_proxy = self.host_proxy.clone();
        let rules = &self.settings.image_rules;
        let simulation = rules.has_simulations().then(|| (self.server().informers().clone(), rules.clone()));
        let node = RealNode {
            start: Box::new(move || {
                let starting =
                    Agent::start_with_clock(config.clone(), clients.clone(), images.clone(), clock.clone());
                let host_proxy = host_proxy.clone();
                let simulation = simulation.clone();
                Box::pin(starting.inspect_ok(move |agent| {
                    if let Some(((informers, rules), network)) = simulation.zip(agent.fabric()) {
                        tokio::spawn(simulated_ingress::forward_ports(network.clone(), informers, rules));
                    }
                    if let Some((proxy, network)) = host_proxy.zip(agent.fabric()) {
                        proxy.set_network(index, network.clone());
                    }
                }))
            }),
            shutdown_grace: self.settings.shutdown_grace,
        };
        let started = (node.start)().await?;
        if !cluster.ephemeral {
            self.kubelets.push(started.kubelet());
        }
        self.node_ports = self.node_ports.take().or_else(|| started.node_port_states());
        let lifecycle = (self.clock.clone(), self.nodes_stop.clone());
        self.nodes.spawn("node", run_real(started, node, power.clone(), lifecycle));
        Ok(power)
    }

    fn agent_clients(&self, config: &AgentConfig) -> AgentClients {
        let client = |user, component: Component| {
            let metrics = ClientMetrics::register(&config.metrics, component);
            self.server().client(user, ClientOptions::instrumented(component.name(), &metrics))
        };
        let no_groups: [&str; 0] = [];
        let node = UserInfo::new(format!("system:node:{}", config.node_name), ["system:nodes"]);
        let informers = self.server().informers();
        AgentClients {
            device_informers: None,
            node: client(node, Component::Kubelet),
            proxy: client(UserInfo::new("system:kube-proxy", no_groups), Component::Proxy),
            proxy_informers: informers.clone(),
            node_routes: None,
            kubelet_informers: Some(NodeInformers::shared(informers, &config.node_name)),
        }
    }

    /// What the nodes need to run the host commands of the image rules; `None` if there are none.
    fn host_commands(&self) -> Option<Arc<dyn HostCommandRunner>> {
        if !self.settings.image_rules.has_host_commands() {
            return None;
        }
        let env = self.host_proxy.as_ref().map(host_proxy::Handle::host_command_env).unwrap_or_default();
        Some(Arc::new(HostCommands { rules: self.settings.image_rules.clone(), env }))
    }

    /// Waits for `condition`, failing early if a component exits.
    async fn unless_failed<T>(&mut self, condition: impl Future<Output = Result<T>>) -> Result<()> {
        tokio::select! {
            done = condition => done.map(drop),
            error = self.wait_for_failure() => Err(error),
        }
    }
}

impl Supervised for Cluster {
    type Error = anyhow::Error;

    fn failure(&mut self) -> LocalBoxFuture<'_, anyhow::Error> {
        Box::pin(self.wait_for_failure())
    }

    fn shut_down(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.stop())
    }
}

/// Completes the kubelets' settings with what is known only once the cluster has its directory and images.
fn node_settings(config: &ClusterConfig, dir: &Path, images: &coracle_images::Store) -> Settings {
    let images = images.clone();
    let is_webassembly = move |image: &str| {
        image.split_once('/').is_some_and(|(registry, _)| registry == coracle_images::CLUSTER_REGISTRY)
            || images.resolve(image).is_some()
    };
    Settings {
        version: config.overrides.served_apis.version(),
        image_rules: config.node.image_rules.clone().sparing(is_webassembly),
        simulation_report: Some(dir.join(coracle_image_rules::report::FILE)),
        keeps_component_pods: config.kind_compat != KindCompat::Off,
        ..config.node.clone()
    }
}

/// Starts the servers. Existing members start concurrently, since each needs a quorum; new ones, and those that
/// lost their store, join one at a time.
async fn start_servers(
    config: &ClusterConfig,
    dir: &DataDir,
    controls: Option<TestControls>,
    progress: Progress,
) -> Result<Vec<Server>> {
    let peers = PeerAddress {
        listen: SocketAddr::new(config.bind, 0),
        advertise: config.advertise.unwrap_or(config.bind),
    };
    let server = |index: u16, peering: Peering| ServerConfig {
        dir: server_dir(dir.path(), index),
        ephemeral: config.ephemeral,
        listen: SocketAddr::new(config.bind, if index == 0 { config.port } else { 0 }),
        advertise: config.advertise,
        controllers: !config.safe_mode,
        safe_mode: config.safe_mode,
        datastore: config.datastore.clone(),
        name: if index == 0 { config.name.clone() } else { format!("{}-{}", config.name, index + 1) },
        peering,
        recovery: if config.servers <= 1 { config.recovery } else { Recovery::JoinTargetOnly },
        etcd_listen: None,
        quota_bytes: 0,
        security: config.security.clone(),
        load_balancer_range: config.load_balancer_range,
        acme: config.acme.clone(),
        console: config.console.clone(),
        backups: config.backups.clone().map(|mut schedule| {
            // The servers share a machine. In safe mode, new backups would displace those from before the incident.
            if index > 0 || config.safe_mode {
                schedule.interval = std::time::Duration::ZERO;
            }
            schedule
        }),
        test_controls: controls.clone(),
        overrides: config.overrides.clone(),
        metrics: Registry::default(),
        key_value_quota_bytes: config.key_value_quota_bytes,
        // Only one server can bind the registry port. All of them serve images on their API port.
        registry: RegistryConfig { port: config.registry.port.filter(|_| index == 0), ..config.registry },
    };
    if config.servers <= 1 {
        return Ok(vec![Server::start(server(0, config.peering.clone()), progress).await?]);
    }
    let mut existing = Vec::new();
    for index in 0..config.servers {
        let path = server_dir(dir.path(), index);
        create_private_dir(&path)?;
        if index == 0 || (!config.ephemeral && MemberRecord::load(&path)?.is_some()) {
            existing.push(index);
        }
    }
    let starting = existing.iter().map(|&index| {
        let starting = Server::start(server(index, Peering::Peers(peers)), progress);
        // The others may wait for this server forever, so do not hold back the reason.
        starting.inspect_err(move |error| {
            let reason = coracle_hint::causes(&**error).last().map(ToString::to_string).unwrap_or_default();
            let reason = Message { text: reason, hints: coracle_hint::hints(&**error) };
            tracing::warn!("failed to start server {}: {reason}", index + 1)
        })
    });
    let mut servers = BTreeMap::new();
    let mut failure = None;
    let mut lost = None;
    for (index, started) in existing.iter().zip(join_all(starting).await) {
        match started {
            Ok(server) => drop(servers.insert(*index, server)),
            Err(error) if is_store_lost(&error) => lost = Some(error),
            Err(error) => failure = Some(error),
        }
    }
    for index in 0..config.servers {
        let Some(membership_api) = servers.values().find_map(Server::membership_api).cloned() else { break };
        if failure.is_some() || servers.contains_key(&index) {
            continue;
        }
        let peering = Peering::Join(peers, JoinTarget::InProcess(membership_api));
        match Server::start(server(index, peering), progress).await {
            Ok(server) => drop(servers.insert(index, server)),
            Err(error) => failure = Some(error.context(format!("failed to start server {}", index + 1))),
        }
    }
    let failure = failure.or(lost.filter(|_| servers.is_empty()));
    let servers: Vec<Server> = servers.into_values().collect();
    let Some(error) = failure else { return Ok(servers) };
    let deadline = stop_deadline();
    for server in servers.into_iter().rev() {
        server.stop(deadline).await;
    }
    Err(error)
}

/// Returns a server's state directory. The first uses the cluster's directory itself, so that a single-server
/// cluster can grow.
fn server_dir(dir: &Path, index: u16) -> PathBuf {
    if index == 0 {
        dir.to_owned()
    } else {
        dir.join(format!("{}{}", coracle_util::datadir::EXTRA_SERVER_PREFIX, index + 1))
    }
}

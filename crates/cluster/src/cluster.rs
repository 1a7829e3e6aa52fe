//! A whole cluster in this process: servers and any number of agents.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use coracle_agent::{Agent, AgentClients, AgentConfig, open_image_pulls};
use coracle_api::user::UserInfo;
use coracle_bootstrap::ca_rotation;
use coracle_bootstrap::credentials::node_credential;
use coracle_bootstrap::live_credentials::NodeIdentity;
use coracle_bootstrap::renewal::CertRenewer;
use coracle_client::{ApiServers, ObjectKey, await_condition, user_agent};
use coracle_images::local::{open_ephemeral_images, open_images, puller};
use coracle_kubelet::{FAKE_NODES_MAX, FakeNodes, ImagePulls, NodeInformers, Settings};
use coracle_network::NodePortStates;
use coracle_pki::{TrustBundle, tls};
use coracle_plan::controllers::certificates::CERTIFICATE_ISSUER;
use coracle_server::membership::{JoinTarget, MemberRecord, PeerAddress, Peering, Recovery, is_store_lost};
use coracle_server::test_controls::{ClusterFiles, NodePower, NodePowerStates, Snapshot, TestControls};
use coracle_server::{Progress, RegistryConfig, Server, ServerConfig};
use coracle_util::clock::Clock;
use coracle_util::datadir::{DataDir, create_private_dir};
use coracle_util::host::host_name;
use coracle_util::tasks::{Tasks, stop_deadline};
use futures::future::{BoxFuture, join_all, select_all};
use futures::{StreamExt as _, TryFutureExt as _};
use k8s_openapi::api::core::v1::ServiceAccount;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::ClusterConfig;
use crate::nodes::{RealNode, run_fake, run_real};

/// Maximum number of fake nodes starting concurrently. More would only queue in the API server and use
/// memory.
const FAKE_STARTS_MAX: usize = 64;

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    /// Never empty; agents connect to the first.
    servers: Vec<Server>,
    nodes: Tasks,
    nodes_stop: CancellationToken,
    power_states: NodePowerStates,
    clock: Clock,
    /// Node port states of the first node, from its initial start.
    node_ports: Option<watch::Receiver<NodePortStates>>,
    renewals_stop: CancellationToken,
    images: coracle_images::Puller,
    image_pulls: ImagePulls,
    node_ip: Ipv4Addr,
    settings: Settings,
    gateway: coracle_gateway::Settings,
    // Last, so that the directory is unlocked (and a temporary one removed) after all else.
    dir: DataDir,
}

impl Cluster {
    /// Starts the cluster and returns once every node is Ready. Without nodes, returns once the API server is
    /// up and the `default` namespace has its ServiceAccount. In safe mode, returns once the API server is up.
    ///
    /// # Errors
    /// If a component fails to start; the error names it. Components already started are stopped.
    pub async fn start(config: ClusterConfig, progress: Progress) -> Result<Self> {
        // Warm up the engine while the servers start. Any failure surfaces when the first node starts.
        let _engine = (config.agents > 0 && !config.safe_mode)
            .then(|| tokio::task::spawn_blocking(coracle_runtime::warm_engine));
        let dir = match (&config.data_dir, config.ephemeral) {
            (Some(path), true) => DataDir::open_ephemeral(path)?,
            (Some(path), false) => DataDir::open(path)?,
            (None, true) => DataDir::temporary()?,
            (None, false) => bail!("a persistent cluster requires a data directory"),
        };
        if config.snapshot.is_some() && (!config.ephemeral || config.datastore.is_some()) {
            bail!("restoring a snapshot requires an ephemeral cluster with the embedded store");
        }
        if config.fake_nodes > FAKE_NODES_MAX {
            bail!("too many fake nodes: expected at most {FAKE_NODES_MAX}");
        }
        let origin = config.snapshot.as_deref().map(Snapshot::open).transpose()?;
        origin.iter().try_for_each(|snapshot| snapshot.restore_files(dir.path()))?;
        let images_dir = dir.path().join("images");
        let images = if config.ephemeral {
            open_ephemeral_images(&images_dir)?
        } else {
            open_images(Some(&images_dir))?
        };
        let files = ClusterFiles { dir: dir.path().to_owned(), images: images.clone() };
        let controls =
            config.ephemeral.then(|| TestControls::new(files, origin, config.fake_nodes)).transpose()?;
        let (clock, power_states) =
            controls.as_ref().map(|it| (it.clock.clone(), it.power_states.clone())).unwrap_or_default();
        let images = puller(images, dir.path());
        // Boxed, since callers would otherwise exceed the compiler's limit on the nesting of futures.
        let servers = Box::pin(start_servers(&config, &dir, controls, progress)).await?;
        let mut cluster = Self {
            servers,
            nodes: Tasks::default(),
            nodes_stop: CancellationToken::new(),
            power_states,
            clock,
            node_ports: None,
            renewals_stop: CancellationToken::new(),
            image_pulls: open_image_pulls(dir.path(), images.store()),
            images,
            node_ip: config.node_ip,
            settings: Settings { version: config.overrides.served_apis.version(), ..config.node.clone() },
            gateway: config.gateway.clone(),
            dir,
        };
        if config.safe_mode {
            return Ok(cluster);
        }
        match Box::pin(cluster.bring_up(&config, progress)).await {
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

    /// Stops the server at `index`. Returns `false` if `index` is 0 or out of range.
    pub async fn stop_server(&mut self, index: usize) -> bool {
        if index == 0 || index >= self.servers.len() {
            return false;
        }
        self.servers.remove(index).stop(stop_deadline()).await;
        true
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

    /// Imports a module or component under a name that every node can run.
    ///
    /// # Errors
    /// If the bytes are not WebAssembly, the reference is malformed, or the write fails.
    pub fn load_image(&self, wasm: &[u8], reference: &str) -> Result<()> {
        self.images.store().load(wasm, reference)?;
        Ok(())
    }

    /// Waits until a component exits unexpectedly.
    pub async fn wait_for_failure(&mut self) -> anyhow::Error {
        let servers = self.servers.iter_mut().map(|s| Box::pin(s.wait_for_failure()) as BoxFuture<'_, _>);
        let nodes = [Box::pin(async { self.nodes.first_exit().await.into() }) as BoxFuture<'_, _>];
        let (error, ..) = select_all(servers.chain(nodes)).await;
        self.servers[0].mark_failed();
        error
    }

    /// Stops guests and nodes, then the servers one by one.
    pub async fn stop(self) {
        let deadline = stop_deadline() + self.settings.shutdown_grace;
        self.nodes_stop.cancel();
        self.nodes.join_or_abort(deadline).await;
        self.renewals_stop.cancel();
        for server in self.servers.into_iter().rev() {
            server.stop(deadline).await;
        }
        drop(self.dir);
    }

    async fn bring_up(&mut self, config: &ClusterConfig, progress: Progress) -> Result<()> {
        let no_groups: [&str; 0] = [];
        let user = UserInfo::new("system:kube-proxy", no_groups);
        let proxy = self.server().client(user, &user_agent("proxy"));
        let (mut renewals, mut power_states) = (CertRenewer::default(), Vec::new());
        for index in 0..u32::from(config.agents) {
            power_states.push(self.start_agent(index, proxy.clone(), &mut renewals).await?);
        }
        tokio::spawn(renewals.run(self.renewals_stop.clone()));
        progress.report_phase("started nodes");
        // Wait on the nodes themselves: their status in the API server may be from an earlier run.
        let ready = join_all(power_states.iter().map(NodePower::started));
        self.unless_failed(async { Ok(ready.await) }).await?;
        if self.server().has_rotated_ca() {
            self.report_certificates(config.agents.into()).await?;
        }
        if config.fake_nodes > 0 {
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
        progress.report_phase("nodes are Ready");
        Ok(())
    }

    /// Marks this process's nodes as having certificates from the current CA, so that a rotation can finish.
    async fn report_certificates(&self, nodes: u32) -> Result<()> {
        let client = self.admin_client();
        let issuer = tls::issuer_name(self.server().pki().ca_pem())?;
        for index in 0..nodes {
            let annotations = [(CERTIFICATE_ISSUER, issuer.clone())].into();
            ca_rotation::annotate(&client, &node_name(index), &annotations).await?;
        }
        Ok(())
    }

    async fn start_fake_nodes(&mut self, config: &ClusterConfig) -> Result<()> {
        let user = UserInfo::new("system:kube-fake-nodes", [UserInfo::MASTERS]);
        let (client, informers) =
            (self.server().client(user, &user_agent("kubelet")), self.server().informers().clone());
        let nodes = FakeNodes::new(config.fake_spec.clone(), client, informers, self.clock.clone());
        let nodes = Arc::new(nodes.with_version(self.settings.version));
        let mut starting = futures::stream::FuturesUnordered::new();
        for index in 0..config.fake_nodes {
            if starting.len() >= FAKE_STARTS_MAX {
                self.unless_failed(async { Ok(starting.next().await) }).await?;
            }
            let power = self.power_states.add(FakeNodes::name(index));
            let lifecycle = (self.clock.clone(), self.nodes_stop.child_token());
            self.nodes.spawn("fake node", run_fake(Arc::clone(&nodes), index, power.clone(), lifecycle));
            starting.push(async move { power.started().await });
        }
        self.unless_failed(async { Ok(starting.count().await) }).await
    }

    async fn start_agent(
        &mut self,
        index: u32,
        proxy: kube::Client,
        renewals: &mut CertRenewer,
    ) -> Result<NodePower> {
        let node_name = node_name(index);
        let node_ip = IpAddr::V4(self.node_ip(index));
        let node = UserInfo::new(format!("system:node:{node_name}"), ["system:nodes"]);
        let name = node_name.clone();
        let identity =
            renewals.issue_with(self.server().pki(), move |pki| node_credential(pki, &name, node_ip))?;
        let config = AgentConfig {
            node_ip,
            listens: true,
            uplink: Some(self.server().api().uplink_hub().attach_local_node(&node_name)),
            dir: self.dir.path().join(&node_name),
            runtime_endpoint: None,
            identity: NodeIdentity {
                client: identity.clone(),
                serving: identity,
                trust: TrustBundle::new(self.server().pki().ca_pem())?,
            },
            servers: ApiServers::new(&self.servers.iter().map(Server::url).collect::<Vec<_>>())?,
            image_pulls: self.image_pulls.clone(),
            settings: self.settings.clone(),
            gateway: self.gateway.clone(),
            node_name,
        };
        let informers = self.server().informers();
        let clients = AgentClients {
            node: self.server().client(node, &user_agent("kubelet")),
            proxy,
            proxy_informers: informers.clone(),
            node_routes: None,
            kubelet_informers: Some(NodeInformers::shared(informers, &config.node_name)),
        };
        let (power, images, clock) =
            (self.power_states.add(config.node_name.clone()), self.images.clone(), self.clock.clone());
        let node = RealNode {
            start: Box::new(move || {
                Box::pin(Agent::start_with_clock(
                    config.clone(),
                    clients.clone(),
                    images.clone(),
                    clock.clone(),
                ))
            }),
            shutdown_grace: self.settings.shutdown_grace,
        };
        let started = (node.start)().await?;
        self.node_ports = self.node_ports.take().or_else(|| started.node_port_states());
        let lifecycle = (self.clock.clone(), self.nodes_stop.clone());
        self.nodes.spawn("node", run_real(started, node, power.clone(), lifecycle));
        Ok(power)
    }

    /// Waits for `condition`, failing early if a component exits.
    async fn unless_failed<T>(&mut self, condition: impl Future<Output = Result<T>>) -> Result<()> {
        tokio::select! {
            done = condition => done.map(drop),
            error = self.wait_for_failure() => Err(error),
        }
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
    let peers = PeerAddress { listen: SocketAddr::new(config.bind, 0), advertise: config.bind };
    let server = |index: u16, peering: Peering| ServerConfig {
        dir: server_dir(dir.path(), index),
        images_dir: dir.path().join("images"),
        ephemeral: config.ephemeral,
        listen: SocketAddr::new(config.bind, if index == 0 { config.port } else { 0 }),
        advertise: None,
        controllers: !config.safe_mode,
        datastore: config.datastore.clone(),
        name: if index == 0 { host_name() } else { format!("{}-{}", host_name(), index + 1) },
        peering,
        recovery: Recovery::JoinTargetOnly,
        etcd_listen: None,
        quota_bytes: 0,
        security: config.security.clone(),
        load_balancer_range: config.load_balancer_range,
        acme: config.acme.clone(),
        console: config.console.clone(),
        backups: None,
        test_controls: controls.clone(),
        overrides: config.overrides.clone(),
        key_value_quota_bytes: config.key_value_quota_bytes,
        // Only one server can bind the registry port. All of them serve images on their API port.
        registry: RegistryConfig { port: config.registry.port.filter(|_| index == 0), ..config.registry },
    };
    if config.servers <= 1 {
        return Ok(vec![Server::start(server(0, Peering::Standalone), progress).await?]);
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
            tracing::warn!("failed to start server {}: {}", index + 1, error.root_cause())
        })
    });
    let (mut servers, mut failure, mut lost) = (BTreeMap::new(), None, None);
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

fn node_name(index: u32) -> String {
    format!("node-{}", index + 1)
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

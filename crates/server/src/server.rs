//! A server: store, API server, controllers and scheduler in this process.
//!
//! Startup order: keys, store, API server, then its clients. Shutdown is the reverse, so that nothing writes
//! to a stopped component; the store is flushed last.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_api::user::UserInfo;
use coracle_apiserver::Extension;
use coracle_apiserver::config::{
    Authentication, COMPACT_EVERY, Encryption, FrontProxy, Kubelets, TOKEN_ISSUER,
};
use coracle_client::Informers;
use coracle_client::leader::{Durations, Elector};
use coracle_controllers::{SigningParams, TokenSigner};
use coracle_pki::tokens::{self, LegacyClaims};
use coracle_pki::{CertRequest, Credential, Kubeconfig, Pki, Usage, kubeconfig, tls};
use coracle_uplink::Hub;
use ipnet::Ipv4Net;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cli::{AcmeArgs, ConsoleArgs, RegistryArgs, SecurityArgs};
use crate::compiling::Compiler;
use crate::console::Console;
use crate::controls::TestTools;
use crate::datadir::write_private;
use crate::etcd::EtcdListen;
use crate::expired_certs::NodeCertRenewer;
use crate::heartbeats::Heartbeats;
use crate::overrides::Overrides;
use crate::policies::{Policies, PolicyImages};
use crate::progress::Progress;
use crate::renewals::Renewals;
use crate::servers::{Membership, MembershipApi, Peering, claim_fabric_ip};
use crate::snapshot::Snapshot;
use crate::store::{Datastore, Store};
use crate::tasks::Tasks;

/// The range for cluster IPs.
pub(crate) const SERVICE_CIDR: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 16);
/// The range for node ports.
pub(crate) const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;
/// The range for pod addresses.
const CLUSTER_CIDR: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 128, 0, 0), 9);
/// Prefix length of a node's pod CIDR: 16,382 addresses.
const NODE_MASK: u8 = 18;
/// Components are authorized by user name, not by group.
const NO_GROUPS: [&str; 0] = [];

/// Configuration of a server.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// The data directory, locked by the caller.
    pub dir: PathBuf,
    /// The image store that holds admission policies. The servers of `coracle up` share it with its nodes.
    pub images_dir: PathBuf,
    /// Keep the store in memory and the keys off the disk.
    pub ephemeral: bool,
    /// Where the API server listens; port 0 chooses one.
    pub listen: SocketAddr,
    /// Where nodes and other servers reach it; `None` is the address that it listens on.
    pub advertise: Option<IpAddr>,
    /// Whether controllers and scheduler run too.
    pub controllers: bool,
    /// The external etcd to use in place of the embedded store.
    pub datastore: Option<Datastore>,
    /// This server's human-readable name.
    pub name: String,
    /// How it peers with other servers.
    pub peering: Peering,
    /// Serve the etcd v3 API of the embedded store here.
    pub etcd_listen: Option<EtcdListen>,
    /// Disk quota of the embedded store, beyond which writes are rejected; 0 means unlimited.
    pub quota_bytes: u64,
    /// Authentication, authorization, audit and TLS settings.
    pub security: SecurityArgs,
    /// Settings of the cluster's image registry.
    pub registry: RegistryArgs,
    /// The web console.
    pub console: ConsoleArgs,
    /// The address pool for LoadBalancer Services; `None` uses the nodes' addresses.
    pub load_balancer_range: Option<Ipv4Net>,
    /// ACME settings for Ingress and Gateway certificates.
    pub acme: AcmeArgs,
    /// Test controls; set only for an ephemeral cluster.
    pub test_tools: Option<TestTools>,
    /// Settings that differ from Coracle's defaults.
    pub overrides: Overrides,
}

impl ServerConfig {
    /// The snapshot to restore. `None` for a joining server, which replicates the state from its peers.
    fn origin(&self) -> Option<&Snapshot> {
        self.test_tools.as_ref()?.origin.as_deref().filter(|_| !matches!(self.peering, Peering::Join(..)))
    }

    /// Where this server finds the images of admission policies.
    fn policy_images(&self) -> PolicyImages {
        match &self.test_tools {
            Some(tools) => PolicyImages::Shared(tools.files.images.clone()),
            None => PolicyImages::Directory(self.images_dir.clone()),
        }
    }

    /// The address advertised to nodes and other servers.
    fn advertise(&self) -> IpAddr {
        self.advertise.unwrap_or_else(|| reachable(self.listen).ip())
    }
}

/// A running server.
pub struct Server {
    membership_api: Option<Arc<MembershipApi>>,
    console: Option<Arc<Console>>,
    etcd_url: Option<String>,
    api: coracle_apiserver::Handle,
    pki: Arc<Pki>,
    store: Store,
    url: String,
    kubeconfig: PathBuf,
    informers: Informers,
    /// Keeps alive the client that [`NodeCertRenewer`] holds weakly.
    _node_reader: Arc<kube::Client>,
    api_tasks: Tasks,
    api_stop: CancellationToken,
    tasks: Tasks,
    stop: CancellationToken,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("url", &self.url).finish_non_exhaustive()
    }
}

impl Server {
    /// Starts a server and returns once its API server is ready.
    ///
    /// # Errors
    /// If a component fails to start; the error names it.
    pub async fn start(config: ServerConfig, progress: Progress) -> Result<Self> {
        let acme = config.acme.config()?;
        let mut membership = load_membership(&config, progress).await?;
        // Opening the store takes the peers.
        let has_peers = membership.peers.is_some();
        let store = open_store(&config, &mut membership, progress).await?;
        let pki = membership.pki.clone();
        progress.report_phase("store is open");

        let etcd = bind_etcd(&config, &store, &mut membership).await?;
        let ApiServerParts { service, token_signer, console, membership_api, renewer, controllers } =
            match build_api_server(&config, &store, &mut membership, has_peers).await {
                Ok(parts) => parts,
                Err(error) => {
                    store.shutdown().await;
                    return Err(error);
                }
            };
        let renewals = std::mem::take(&mut membership.renewals);
        let api = service.handle();
        let url = format!("https://{}", reachable(api.local_addr()));
        let kubeconfig = config.dir.join("kubeconfig");
        write_kubeconfig(&pki, &url, &kubeconfig)?;

        let (api_stop, mut api_tasks) = (CancellationToken::new(), Tasks::default());
        api_tasks.spawn("API server", service.run(api_stop.clone()));
        let mut etcd_url = None;
        if let Some((server, listen)) = etcd {
            etcd_url = EtcdListen { address: server.local_addr(), ..listen }.url();
            api_tasks.spawn("etcd API", server.run(api_stop.clone()));
        }
        tokio::select! {
            () = api.ready() => {}
            error = api_tasks.first_exit() => {
                store.shutdown().await;
                return Err(error);
            }
        }
        progress.report_phase("API server answers");

        let (stop, mut tasks) = (CancellationToken::new(), Tasks::default());
        tasks.spawn("certificates", renewals.run(stop.clone()));
        let user = controller_manager_user();
        let watcher =
            Arc::new(coracle_client::in_process(api.router().into_fn(), user, &user_agent("informers")));
        renewer.set_client(&watcher);
        let informers = Informers::new((*watcher).clone(), stop.clone());
        let mut server = Self {
            membership_api,
            console,
            etcd_url,
            api,
            pki,
            store,
            url,
            kubeconfig,
            informers,
            _node_reader: watcher,
            api_tasks,
            api_stop,
            tasks,
            stop,
        };
        server.start_uplink_tasks(&config);
        if config.controllers && !config.overrides.controllers.is_empty() {
            let identity = election_identity((!config.ephemeral).then_some(config.dir.as_path()))?;
            server.start_controllers(&identity, token_signer, &config, acme, controllers);
        }
        Ok(server)
    }

    /// Starts the tasks that serve nodes over their uplinks: heartbeats and the directory.
    fn start_uplink_tasks(&mut self, config: &ServerConfig) {
        let Self { api, informers, tasks, stop, .. } = self;
        let clock = config.test_tools.as_ref().map(|tools| tools.clock.clone()).unwrap_or_default();
        let heartbeats = Heartbeats { api: api.clone(), informers: informers.clone(), clock };
        tasks.spawn("heartbeats", heartbeats.run(stop.clone()));
        tasks.spawn(
            "directory",
            crate::directory::publish(api.uplink_hub().clone(), informers.clone(), stop.clone()),
        );
    }

    /// A client in this process that acts as `user`.
    #[must_use]
    pub fn client(&self, user: UserInfo, user_agent: &str) -> kube::Client {
        coracle_client::in_process(self.api.router().into_fn(), user, user_agent)
    }

    /// An in-process client with administrator rights.
    #[must_use]
    pub fn admin_client(&self) -> kube::Client {
        self.client(admin(), &user_agent("up"))
    }

    /// The console's URL for a local browser, if the console is enabled.
    #[must_use]
    pub fn console_url(&self) -> Option<String> {
        self.console.as_ref().map(|_| crate::console::url(reachable(self.api.local_addr())))
    }

    /// The console line printed at startup. It includes a one-time sign-in code only if stdout is a terminal,
    /// to keep credentials out of logs.
    #[must_use]
    pub fn console_banner(&self) -> Option<String> {
        let (console, url) = (self.console.as_ref()?, self.console_url()?);
        Some(if std::io::IsTerminal::is_terminal(&std::io::stdout()) {
            format!("console: {url}#code={}", console.issue_startup_code(admin()))
        } else {
            format!("console: {url} (`coracle ui` signs you in)")
        })
    }

    /// The shared informers, which run with the controller manager's rights until the server stops.
    /// In-process components can use them instead of opening their own watches.
    #[must_use]
    pub fn informers(&self) -> &Informers {
        &self.informers
    }

    /// The API server.
    #[must_use]
    pub fn api(&self) -> &coracle_apiserver::Handle {
        &self.api
    }

    /// The cluster's CAs and keys.
    #[must_use]
    pub fn pki(&self) -> &Arc<Pki> {
        &self.pki
    }

    /// The API that other servers join through; `None` with an external etcd.
    #[must_use]
    pub fn membership_api(&self) -> Option<&Arc<MembershipApi>> {
        self.membership_api.as_ref()
    }

    /// The URL of the etcd v3 API, if it is served.
    #[must_use]
    pub fn etcd_url(&self) -> Option<&str> {
        self.etcd_url.as_deref()
    }

    /// The embedded store; `None` with an external etcd.
    #[must_use]
    pub fn store(&self) -> Option<&Arc<coracle_store::Embedded>> {
        self.store.embedded()
    }

    /// The API server's URL.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The address of the dedicated registry port, if configured.
    #[must_use]
    pub fn registry_address(&self) -> Option<SocketAddr> {
        self.api.mount_addr()
    }

    /// The administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig_path(&self) -> &Path {
        &self.kubeconfig
    }

    /// Waits until a component exits unexpectedly.
    pub async fn wait_for_failure(&mut self) -> anyhow::Error {
        let store = self.store.clone();
        let store = async {
            match store.embedded() {
                Some(store) => {
                    anyhow::Error::from(store.wait_until_stopped().await).context("the store cannot go on")
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            error = store => error,
            error = self.api_tasks.first_exit() => error,
            error = self.tasks.first_exit() => error,
        }
    }

    /// Stops all components and flushes the store. Tasks still running at `deadline` are aborted.
    pub async fn stop(self, deadline: Instant) {
        self.stop.cancel();
        self.tasks.join_or_abort(deadline).await;
        self.api_stop.cancel();
        self.api_tasks.join_or_abort(deadline).await;
        self.store.shutdown().await;
    }

    fn start_controllers(
        &mut self,
        identity: &str,
        token_signer: TokenSigner,
        config: &ServerConfig,
        acme: Option<coracle_controllers::AcmeConfig>,
        handle: coracle_controllers::Handle,
    ) {
        let (informers, overrides) = (self.informers.clone(), &config.overrides);
        let controllers = self.client(controller_manager_user(), &user_agent("controller-manager"));
        let (pki, tools) = (self.pki.clone(), config.test_tools.as_ref());
        let clock = tools.map(|tools| tools.clock.clone()).unwrap_or_default();
        let config = coracle_controllers::Config {
            signer: Some(Arc::new(move |request, signing| sign_csr(&pki, request, signing))),
            token_signer: Some(token_signer),
            load_balancer_range: config.load_balancer_range,
            acme,
            clock: clock.clone(),
            last_heartbeat: tools.map(TestTools::last_heartbeat),
            ..controllers_config(self.pki.ca_pem())
        };
        let service = coracle_controllers::Service::new(config, controllers.clone(), informers.clone())
            .only(overrides.controllers.clone())
            .with_handle(handle);
        let component = move |stop| service.clone().run(stop);
        self.spawn_leader_elected("kube-controller-manager", controllers, identity, component);
        if !overrides.has_nodes {
            return;
        }
        let scheduler =
            self.client(UserInfo::new("system:kube-scheduler", NO_GROUPS), &user_agent("scheduler"));
        let config = coracle_scheduler::Config { clock, ..Default::default() };
        let service = coracle_scheduler::Service::new(config, scheduler.clone(), informers);
        self.spawn_leader_elected("kube-scheduler", scheduler, identity, move |stop| {
            service.clone().run(stop)
        });
    }

    /// Runs `component` whenever this process holds the Lease `name`. If the store rejects writes for a while
    /// (full disk, lost quorum), leadership ends but guests and the API keep running. `component` restarts
    /// once the Lease is reacquired.
    fn spawn_leader_elected<F, Fut, E>(
        &mut self,
        name: &'static str,
        client: kube::Client,
        identity: &str,
        component: F,
    ) where
        F: Fn(CancellationToken) -> Fut + Send + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<anyhow::Error> + Send + 'static,
    {
        let mut elector = Elector::new(client, "kube-system", name, identity, Durations::default());
        let stop = self.stop.clone();
        self.tasks.spawn(name, async move {
            let component = move |stop: CancellationToken| {
                let term = component(stop);
                async move { term.await.map_err(Into::<anyhow::Error>::into) }
            };
            elector.run_every_term(stop, component).await
        });
    }
}

async fn load_membership(config: &ServerConfig, progress: Progress) -> Result<Membership> {
    let ServerConfig { dir, name, peering, .. } = config;
    let shares_store = config.datastore.is_some();
    let keys = config.origin().map(Snapshot::keys);
    Membership::load_or_create(dir, config.ephemeral, name, peering, shares_store, keys, progress).await
}

/// Opens the embedded store, or connects to the external one.
async fn open_store(config: &ServerConfig, membership: &mut Membership, progress: Progress) -> Result<Store> {
    let persistent = (!config.ephemeral).then_some(config.dir.as_path());
    match &config.datastore {
        Some(datastore) => Store::connect(datastore).await,
        None => Store::open(persistent, membership, config, progress).await,
    }
}

/// Binds the etcd API of an embedded store, if it is configured. Shuts the store down on failure.
async fn bind_etcd(
    config: &ServerConfig,
    store: &Store,
    membership: &mut Membership,
) -> Result<Option<(coracle_store::etcd::Server, EtcdListen)>> {
    let (Some(embedded), Some(listen)) = (store.embedded(), config.etcd_listen) else { return Ok(None) };
    match crate::etcd::bind_server(embedded, &membership.pki, listen, &mut membership.renewals).await {
        Ok(server) => Ok(Some((server, listen))),
        Err(error) => {
            store.shutdown().await;
            Err(error)
        }
    }
}

/// An API server that is not running yet, and the components that it shares with the rest of the server.
struct ApiServerParts {
    service: coracle_apiserver::Service,
    token_signer: TokenSigner,
    console: Option<Arc<Console>>,
    membership_api: Option<Arc<MembershipApi>>,
    renewer: Arc<NodeCertRenewer>,
    controllers: coracle_controllers::Handle,
}

/// Restores the snapshot, if there is one, and builds the API server with its extensions.
async fn build_api_server(
    config: &ServerConfig,
    store: &Store,
    membership: &mut Membership,
    has_peers: bool,
) -> Result<ApiServerParts> {
    let pki = membership.pki.clone();
    let membership_api =
        store.embedded().map(|store| Arc::new(MembershipApi::new(store.clone(), pki.clone(), has_peers)));
    let controllers = coracle_controllers::Handle::default();
    let renewer = Arc::new(NodeCertRenewer::new(pki.clone()));
    if let Some(snapshot) = config.origin() {
        snapshot.restore_store(&*store.kv()).await?;
    }
    let fabric_ip = claim_fabric_ip(&*store.kv(), &membership.claim_owner()).await?;
    let mut api =
        api_config(config, &pki, fabric_ip, store, membership_api.clone(), &mut membership.renewals)?;
    api.extensions.push(renewer.clone());
    let shown = controllers.clone();
    api.other_metrics = Some(Arc::new(move |out| shown.render_metrics(out)));
    let console = Console::install(&config.console, &mut api, store.kv())?;
    let token_signer = legacy_token_signer(api.token_signer.clone());
    let service = coracle_apiserver::Service::new(api, store.kv())?;
    Ok(ApiServerParts { service, token_signer, console, membership_api, renewer, controllers })
}

fn admin() -> UserInfo {
    UserInfo::new("kubernetes-admin", [UserInfo::MASTERS])
}

fn controller_manager_user() -> UserInfo {
    UserInfo::new("system:kube-controller-manager", NO_GROUPS)
}

/// Runs `component` while `elector` holds the leadership.
///
/// # Errors
/// If `component` fails or the leadership is lost.
pub async fn run_as_leader<F, Fut, E>(
    mut elector: Elector,
    stop: CancellationToken,
    component: F,
) -> Result<()>
where
    F: FnOnce(CancellationToken) -> Fut,
    Fut: Future<Output = Result<(), E>>,
    E: Into<anyhow::Error>,
{
    let mut outcome = Ok(());
    elector
        .run(stop, |stop| async {
            outcome = component(stop).await.map_err(Into::into);
        })
        .await?;
    outcome
}

/// The default controller configuration of a Coracle cluster.
#[must_use]
pub fn controllers_config(root_ca_pem: &str) -> coracle_controllers::Config {
    coracle_controllers::Config {
        cluster_cidr: CLUSTER_CIDR,
        node_mask: NODE_MASK,
        load_balancer_range: None,
        root_ca_pem: root_ca_pem.to_owned(),
        signer: None,
        token_signer: None,
        acme: None,
        clock: Default::default(),
        last_heartbeat: None,
    }
}

/// Returns a signer for legacy ServiceAccount token Secrets, using the same key as other tokens.
pub(crate) fn legacy_token_signer(signer: tokens::Signer) -> TokenSigner {
    Arc::new(move |secret, account| {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let (secret, account) = (&secret.metadata, &account.metadata);
        let claims = LegacyClaims::new(
            &text(&secret.namespace),
            &text(&secret.name),
            &text(&account.name),
            &text(&account.uid),
        );
        signer.issue_legacy(&claims).map_err(|error| error.to_string())
    })
}

/// Signs a CSR that the certificate controller has approved.
fn sign_csr(pki: &Pki, request_pem: &[u8], signing: &SigningParams) -> Result<String, String> {
    let usage = match (signing.client, signing.server) {
        (true, true) => Usage::Both,
        (false, true) => Usage::Server,
        _ => Usage::Client,
    };
    let signed = pki.sign_with_uid(
        &String::from_utf8_lossy(request_pem),
        usage,
        signing.lifetime_s,
        signing.node_uid.as_deref(),
    );
    signed.map_err(|error| error.to_string())
}

/// Returns a component's user agent; the part before the slash becomes its field manager. Standard components
/// use the upstream names, which tools rely on to recognise field owners.
#[must_use]
pub fn user_agent(component: &str) -> String {
    let program = match component {
        "kubelet" => "kubelet".to_owned(),
        "controller-manager" | "proxy" | "scheduler" => format!("kube-{component}"),
        own => format!("coracle-{own}"),
    };
    format!("{program}/{}", coracle_api::VERSION)
}

fn api_config(
    config: &ServerConfig,
    pki: &Arc<Pki>,
    fabric_ip: Ipv4Addr,
    store: &Store,
    membership_api: Option<Arc<MembershipApi>>,
    renewals: &mut Renewals,
) -> Result<coracle_apiserver::Config> {
    let request = serving_cert_request(config, fabric_ip);
    let shown = renewals.issue_with(pki, move |pki| {
        let mut shown = pki.issue(&request)?;
        // Append the CA, since a joining client knows only its fingerprint.
        shown.cert_pem.push_str(pki.ca_pem());
        Ok(shown)
    })?;
    let kubelet_client = CertRequest::client("system:apiserver-kubelet-client", Some("system:masters"));
    let kubelet_client = renewals.issue(pki, kubelet_client)?;
    let front_proxy = CertRequest::client(FrontProxy::NAME, None);
    let front_proxy = renewals.issue_with(pki, move |pki| Ok(pki.issue_front_proxy(&front_proxy)?))?;
    let kubelet_tls = Arc::new(tls::rotating_client(Some(&kubelet_client), pki.ca_pem())?);
    let mount = crate::registry::mount(config, store.kv(), kubelet_tls.clone());
    let overrides = &config.overrides;
    let mut tls = tls::rotating_server(&shown, Some(pki.ca_pem()), &config.security.tls())?;
    tls.alpn_protocols.insert(0, coracle_uplink::ALPN.to_vec());
    let mut api = coracle_apiserver::Config {
        listen: config.listen,
        tls: Arc::new(tls),
        ca_pem: pki.ca_pem().to_owned(),
        token_signer: pki.token_signer(TOKEN_ISSUER)?,
        token_verifier: pki.token_verifier(TOKEN_ISSUER)?,
        kubelets: Kubelets { hub: Hub::new((*kubelet_tls).clone()), tls: kubelet_tls },
        front_proxy: FrontProxy { ca_pem: pki.front_proxy_ca_pem().to_owned(), identity: front_proxy },
        server_fabric_ip: fabric_ip,
        advertise_address: config.advertise(),
        service_cidr: overrides.service_cidr,
        node_ports: overrides.node_ports.clone(),
        has_name_server: overrides.has_nodes,
        event_ttl_s: overrides.event_ttl_s,
        disabled_admission_plugins: overrides.disabled_admission_plugins.clone(),
        always_allow: overrides.always_allow,
        compact_every: store.is_external().then_some(COMPACT_EVERY),
        limits: overrides.limits.clone(),
        extensions: membership_api
            .map(|membership_api| membership_api as Arc<dyn Extension>)
            .into_iter()
            .collect(),
        clock: Default::default(),
        faults: None,
        mounts: vec![mount, Arc::new(Compiler::new(pki.clone(), config.dir.join("compiled")))],
        mount_listen: config.registry.registry_port.map(|port| SocketAddr::new(config.listen.ip(), port)),
        frontend: None,
        other_metrics: None,
        policies: Some(Arc::new(Policies::new(config.policy_images()))),
        authentication: Authentication::default(),
        authorization_webhook: None,
        encryption: Encryption::default(),
        audit: None,
    };
    if let Some(tools) = &config.test_tools {
        (api.clock, api.faults) = (tools.clock.clone(), Some(tools.faults.clone()));
        api.extensions.extend(tools.extensions(&store.kv(), pki));
    }
    config.security.apply(&mut api, pki, store.is_external())?;
    overrides.apply_authentication(&mut api);
    Ok(api)
}

/// The request for the API server's certificate, with every name and address that clients use.
fn serving_cert_request(config: &ServerConfig, fabric_ip: Ipv4Addr) -> CertRequest {
    let mut sans: Vec<String> = [
        "localhost",
        coracle_images::CLUSTER_REGISTRY,
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        "kubernetes.default.svc.cluster.local",
        "127.0.0.1",
        "::1",
        "10.0.0.1",
    ]
    .map(str::to_owned)
    .to_vec();
    sans.push(fabric_ip.to_string());
    sans.push(config.advertise().to_string());
    sans.push(config.listen.ip().to_string());
    sans.extend(config.security.tls_sans.iter().cloned());
    CertRequest { cn: "kube-apiserver".into(), org: None, sans, usage: Usage::Server }
}

fn write_kubeconfig(pki: &Pki, url: &str, path: &Path) -> Result<()> {
    let credential = pki.issue(&CertRequest::client("kubernetes-admin", Some("system:masters")))?;
    let text = kubeconfig_text(pki.ca_pem(), url, &credential, "admin");
    write_private(path, &text).with_context(|| format!("cannot write {}", path.display()))
}

/// A kubeconfig of this cluster for `credential`.
#[must_use]
pub fn kubeconfig_text(ca_pem: &str, url: &str, credential: &Credential, user: &str) -> String {
    kubeconfig(&Kubeconfig { server: url, ca_pem, credential, cluster: "coracle", user })
}

/// An address that a client on this machine can dial.
fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        other => other,
    };
    SocketAddr::new(ip, address.port())
}

/// Returns this server's leader election identity. It is persisted, so that a restarted process reclaims its
/// Lease at once, and random, so that equal host names and paths cannot collide. The data directory's lock
/// ensures that only one process uses it.
fn election_identity(dir: Option<&Path>) -> Result<String> {
    let random = || format!("{:032x}", rand::random::<u128>());
    let Some(dir) = dir else { return Ok(format!("{}_{}", crate::host_name(), random())) };
    let path = dir.join("identity");
    let saved = match std::fs::read_to_string(&path) {
        Ok(text) => Some(text.trim().to_owned()).filter(|text| !text.is_empty()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    if let Some(saved) = saved {
        return Ok(saved);
    }
    let identity = format!("{}_{}", crate::host_name(), random());
    write_private(&path, &identity).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(identity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_of_one_host_name_are_not_taken_for_each_other() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let first = election_identity(Some(one.path())).unwrap();
        assert_eq!(election_identity(Some(one.path())).unwrap(), first);
        // Another machine with the same host name may use the same path.
        std::fs::remove_file(one.path().join("identity")).unwrap();
        assert_ne!(election_identity(Some(one.path())).unwrap(), first);
        assert_ne!(election_identity(Some(other.path())).unwrap(), first);
        assert_ne!(election_identity(None).unwrap(), election_identity(None).unwrap());
    }
}

//! A server: store, API server, controllers and scheduler in this process.
//!
//! Startup order: keys, store, API server, then its clients. Shutdown is the reverse, so that nothing writes
//! to a stopped component; the store is flushed last.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_api::user::UserInfo;
use coracle_backup_service::{BackupScheduler, BackupSource, VolumeScheduler};
use coracle_bootstrap::kubeconfig::kubeconfig_text;
use coracle_client::events::Recorder;
use coracle_client::leader::{Durations, Elector};
use coracle_client::{ClientOptions, Informers, register_build_info, user_agent};
use coracle_controllers::TokenSigner;
use coracle_key_rotation::ca_rotation;
use coracle_key_rotation::ca_rotation::CaState;
use coracle_metrics::{Component, Registration};
use coracle_objects::address_ranges::AddressRanges;
use coracle_pki::{CertRequest, Credential, Pki};
use coracle_runs::{Handler, Runs};
use coracle_util::durable;
use coracle_util::supervised::Supervised;
use coracle_util::tasks::Tasks;
use futures::future::{BoxFuture, LocalBoxFuture};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api_host::ApiHost;
use crate::apiserver::{ApiServerParts, build_api_server};
use crate::backup;
use crate::client_metrics::ServerClientMetrics;
use crate::config::{ServerConfig, reachable};
use crate::console::Console;
use crate::controllers::{
    CONTROLLER_MANAGER_LEASE, CONTROLLER_MANAGER_USER, SCHEDULER_LEASE, controllers_config,
    election_identity, sign_csr,
};
use crate::crash_loop::StartRecord;
use crate::etcd::EtcdListen;
use crate::membership::{MemberIdentity, MemberTracker, MembershipApi, is_store_lost, recovery};
use crate::node_leases::NodeLeaseRenewer;
use crate::progress::Progress;
use crate::store::Store;
use crate::test_controls::{Snapshot, TestControls};

/// Components are authorized by user name, not by group.
const NO_GROUPS: [&str; 0] = [];

/// A running server.
pub struct Server {
    membership_api: Option<Arc<MembershipApi>>,
    console: Option<Arc<Console>>,
    api_host: Option<Arc<ApiHost>>,
    etcd_url: Option<String>,
    api: coracle_apiserver::Handle,
    pki: Arc<Pki>,
    has_rotated_ca: bool,
    ranges: AddressRanges,
    store: Store,
    url: String,
    dir: PathBuf,
    kubeconfig: PathBuf,
    informers: Informers,
    /// `None` once they are finished.
    runs: Option<Runs>,
    /// The informers and the runs have only a weak reference.
    _handler: Handler,
    /// Cleared by a clean stop. `None` if no workloads run, or after a failure.
    start_record: Option<StartRecord>,
    /// Keeps alive the client that `ExpiredCertApi` holds weakly.
    _node_reader: Arc<kube::Client>,
    /// The registry has only a weak reference.
    _used_images: Arc<dyn coracle_registry::RetainedImages>,
    client_metrics: ServerClientMetrics,
    _build_info: Registration,
    /// `None` with an external etcd, which serves its own metrics.
    _store_metrics: Option<Registration>,
    _status_metrics: Vec<Registration>,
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
    pub fn start(config: ServerConfig, progress: Progress) -> BoxFuture<'static, Result<Self>> {
        Box::pin(Self::start_inner(config, progress))
    }

    async fn start_inner(config: ServerConfig, progress: Progress) -> Result<Self> {
        backup::prepare_data_dir(&config)?;
        // Boxed to keep this large future off the caller's stack.
        let (mut membership, has_peers, store) = Box::pin(open_with_current_cas(&config, progress)).await?;
        let pki = membership.pki.clone();
        progress.report_phase("opened store");

        let etcd = bind_etcd(&config, &store, &mut membership).await?;
        let ApiServerParts {
            service,
            ranges,
            token_signer,
            console,
            api_host,
            membership_api,
            expired_certs,
            key_values,
            registry,
            migration,
            status,
            volume_backups,
            kubelets,
            runs: mounted_runs,
            encryption,
        } = match build_api_server(&config, &store, &mut membership, has_peers).await {
            Ok(parts) => parts,
            Err(error) => {
                store.shutdown().await;
                return Err(error);
            }
        };
        let mut renewals = std::mem::take(&mut membership.renewals);
        let api = service.handle();
        let used_images =
            crate::registry::retain_used_images(&registry, api.router().into_fn(), migration.clone());
        let url = format!("https://{}", reachable(api.local_addr()));
        let kubeconfig = config.dir.join("kubeconfig");
        let server_url = url.clone();
        let path = kubeconfig.clone();
        renewals.issue_with("admin", &pki, move |pki| write_kubeconfig(pki, &server_url, &path))?;

        let stop = CancellationToken::new();
        let handler: Handler = api.router().into_fn();
        let weak_handler = crate::runs::weak_handler(&handler);
        let client_metrics = ServerClientMetrics::register(&config.metrics);
        let options = ClientOptions::instrumented("informers", &client_metrics.controller_manager);
        let watcher =
            Arc::new(coracle_client::in_process(weak_handler.clone(), controller_manager_user(), options));
        let informers = Informers::new((*watcher).clone(), stop.clone());
        let runs = mounted_runs
            .get_or_init(|| {
                crate::runs::new(weak_handler, informers.clone(), kubelets, &config.dir, stop.clone())
            })
            .clone();

        let api_stop = CancellationToken::new();
        let mut api_tasks = Tasks::default();
        if let (Some(embedded), Some(record)) = (store.embedded(), membership.record.take()) {
            let dir = (!config.ephemeral).then(|| config.dir.clone());
            let address = SocketAddr::new(config.advertise(), api.local_addr().port());
            let tracker = MemberTracker::start(embedded.clone(), dir, record, address).await?;
            api_tasks.spawn("membership tracking", tracker.run(api_stop.clone()));
        }
        if let Some(encryption) = encryption {
            api_tasks.spawn("encryption key rotation", encryption.run(api.clone(), api_stop.clone()));
        }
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
                return Err(error.into());
            }
        }
        progress.report_phase("API server is ready");

        let user = UserInfo::new(coracle_cluster_migration::USER, [UserInfo::MASTERS]);
        let migrator =
            Arc::new(coracle_client::in_process(api.router().into_fn(), user, "coracle-migration"));
        if let Err(error) = migration.start(&migrator).await {
            stop.cancel();
            api_stop.cancel();
            api_tasks.join_or_abort(coracle_util::tasks::stop_deadline()).await;
            store.shutdown().await;
            return Err(error);
        }

        let mut tasks = Tasks::default();
        tasks.spawn("migration", migration.run(migrator, stop.clone()));
        let start_record = (config.controllers && !config.ephemeral).then(|| StartRecord::begin(&config.dir));
        if let Some(record) = start_record.clone() {
            tasks.spawn("crash loop detection", record.clear_when_stable(stop.clone()));
        }
        tasks.spawn("certificate renewal", renewals.run(stop.clone()));
        tasks.spawn("image replication", registry.clone().run(stop.clone()));
        let namespaces = coracle_apiserver::namespace_key_prefix();
        tasks.spawn("image cleanup", registry.clone().follow_namespaces(namespaces, stop.clone()));
        expired_certs.set_client(&watcher);
        tasks.spawn("key-value stores", key_values.run((*watcher).clone(), informers.clone(), stop.clone()));
        if let Some(host) = api_host.clone() {
            tasks.spawn("API host certificate", host.run(informers.clone(), stop.clone()));
        }
        let mut server = Self {
            membership_api,
            console,
            api_host,
            etcd_url,
            api,
            pki,
            ranges,
            has_rotated_ca: membership.rotation.is_some(),
            _store_metrics: store.embedded().map(|store| store.register_metrics(&config.metrics)),
            store,
            url,
            dir: config.dir.clone(),
            kubeconfig,
            informers,
            runs: Some(runs.clone()),
            _handler: handler,
            start_record,
            _node_reader: watcher,
            _used_images: used_images,
            client_metrics,
            _build_info: register_build_info(&config.metrics, config.overrides.served_apis.version()),
            _status_metrics: status.register_metrics(&config.metrics),
            api_tasks,
            api_stop,
            tasks,
            stop,
        };
        server.start_uplink_tasks(&config);
        if let Some(rotation) = &membership.rotation
            && let Err(error) = ca_rotation::remove_retired_cas(server.admin_client(), rotation).await
        {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to remove retired CAs for extension servers"
            );
        }
        let client = server.client(admin(), server.client_options("backup"));
        let backups = backup::config(&config);
        let volumes = VolumeScheduler::new(volume_backups, client.clone(), &backups);
        server.tasks.spawn("volume backups", volumes.run(server.informers.clone(), server.stop.clone()));
        if let Some((schedule, log)) = config.backups.clone().zip(status.backups.clone()) {
            let source = BackupSource::new(&backups, server.store.embedded().cloned(), registry);
            let scheduler = BackupScheduler::new(schedule, source, log, client);
            server.tasks.spawn("backup scheduler", scheduler.run(server.stop.clone()));
        }
        if config.controllers && !config.overrides.controllers.is_empty() {
            let identity = election_identity((!config.ephemeral).then_some(config.dir.as_path()))?;
            server.start_controllers(&identity, token_signer, &config);
        }
        if config.overrides.has_apps && !config.safe_mode {
            server.start_run_controller(runs, &config)?;
        }
        if !config.controllers || !config.overrides.controllers.has(coracle_controllers::FLOW_SCHEMA) {
            server.start_flow_schema_controller()?;
        }
        Ok(server)
    }

    /// Starts the tasks that serve nodes over their uplinks: Lease renewal, node routes and reports of
    /// duplicates.
    fn start_uplink_tasks(&mut self, config: &ServerConfig) {
        let client = self.client(controller_manager_user(), self.client_options("uplink"));
        let client_options = self.client_options("kubelet");
        let Self { api, informers, tasks, stop, .. } = self;
        let duplicates = api.uplink_hub().duplicates();
        let recorder = Recorder::new(client, "uplink", &config.name);
        tasks.spawn(
            "duplicate nodes",
            crate::duplicate_nodes::report(duplicates, recorder, informers.clone(), stop.clone()),
        );
        let clock = config.test_controls.as_ref().map(|controls| controls.clock.clone()).unwrap_or_default();
        let heartbeats =
            NodeLeaseRenewer { api: api.clone(), informers: informers.clone(), clock, client_options };
        tasks.spawn("node lease renewal", heartbeats.run(stop.clone()));
        tasks.spawn(
            "node routes",
            crate::node_routes::publish(api.uplink_hub().clone(), informers.clone(), stop.clone()),
        );
    }

    /// The options of a client whose requests count toward the API server's scrape job.
    fn client_options(&self, component: &str) -> ClientOptions {
        ClientOptions::instrumented(component, &self.client_metrics.api_server)
    }

    /// A client in this process that acts as `user`.
    #[must_use]
    pub fn client(&self, user: UserInfo, options: impl Into<ClientOptions>) -> kube::Client {
        coracle_client::in_process(self.api.router().into_fn(), user, options)
    }

    /// An in-process client with administrator permissions.
    #[must_use]
    pub fn admin_client(&self) -> kube::Client {
        self.client(admin(), &user_agent("up"))
    }

    /// The console's URL, if it is enabled: at the API host, or else for a local browser.
    #[must_use]
    pub fn console_url(&self) -> Option<String> {
        self.console.as_ref()?;
        Some(match self.api_host() {
            Some(host) => format!("https://{host}/ui/"),
            None => crate::console::url(self.local_address()),
        })
    }

    /// The public host of the API and the console, if the cluster has a domain.
    #[must_use]
    pub fn api_host(&self) -> Option<&str> {
        self.api_host.as_ref().map(|host| host.name.as_str())
    }

    /// Waits until this server has a certificate for the API host. Returns immediately without a domain.
    pub fn api_host_certified(&self) -> BoxFuture<'static, ()> {
        let host = self.api_host.clone();
        Box::pin(async move {
            if let Some(host) = host {
                host.certified().await;
            }
        })
    }

    /// The address at which clients on this machine reach the API server.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        reachable(self.api.local_addr())
    }

    /// The console line printed at startup. It includes a one-time sign-in code only if stdout is a terminal,
    /// to keep credentials out of logs.
    #[must_use]
    pub fn console_banner(&self) -> Option<String> {
        let console = self.console.as_ref()?;
        let url = self.console_url()?;
        Some(if std::io::IsTerminal::is_terminal(&std::io::stdout()) {
            format!("console: {url}#code={}", console.issue_startup_code(admin()))
        } else {
            format!("console: {url} (`coracle ui` signs you in)")
        })
    }

    /// The shared informers, which run with the controller manager's permissions until the server stops.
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

    /// The cluster's pod and Service ranges.
    #[must_use]
    pub fn address_ranges(&self) -> AddressRanges {
        self.ranges
    }

    /// Whether the cluster's CAs have ever been rotated.
    #[must_use]
    pub fn has_rotated_ca(&self) -> bool {
        self.has_rotated_ca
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

    /// Returns the check that precedes an upgrade of this server, `name`. It always passes with an external etcd.
    pub fn quorum_check(&self, name: &str) -> coracle_upgrade::QuorumCheck {
        let store = self.store().cloned();
        let name = name.to_owned();
        Box::new(move || {
            let store = store.clone();
            let name = name.clone();
            Box::pin(async move {
                let Some(store) = store else { return Ok(()) };
                crate::membership::quorum::check_restart(&store, &name).await
            })
        })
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
    pub fn wait_for_failure(&mut self) -> BoxFuture<'_, anyhow::Error> {
        Box::pin(self.wait_for_failure_inner())
    }

    async fn wait_for_failure_inner(&mut self) -> anyhow::Error {
        let error = tokio::select! {
            biased;
            error = self.store.wait_for_failure(&self.dir) => error,
            error = self.api_tasks.first_exit() => error.into(),
            error = self.tasks.first_exit() => error.into(),
        };
        self.mark_failed();
        error
    }

    /// Makes this run count as a crash even if the server is then stopped in order.
    pub fn mark_failed(&mut self) {
        self.start_record = None;
    }

    /// Stops all components and flushes the store. Tasks still running at `deadline` are aborted.
    pub fn stop(self, deadline: Instant) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_inner(deadline))
    }

    /// Stores the records of answered runs and deletes idle runner pods, in at most half of the time until `deadline`.
    /// [`Server::stop`] does this too, but servers that stop together must do it while they have a quorum.
    pub fn finish_runs(&mut self, deadline: Instant) -> BoxFuture<'static, ()> {
        let runs = self.runs.take();
        Box::pin(async move {
            let Some(runs) = runs else { return };
            let timeout = deadline.saturating_duration_since(Instant::now()) / 2;
            if tokio::time::timeout(timeout, runs.finish()).await.is_err() {
                tracing::warn!("timed out storing the records of runs");
            }
        })
    }

    async fn stop_inner(mut self, deadline: Instant) {
        self.start_record.iter().for_each(StartRecord::clear);
        self.finish_runs(deadline).await;
        self.stop.cancel();
        self.tasks.join_or_abort(deadline).await;
        self.api_stop.cancel();
        self.api_tasks.join_or_abort(deadline).await;
        self.store.shutdown().await;
    }

    fn start_controllers(&mut self, identity: &str, token_signer: TokenSigner, config: &ServerConfig) {
        let informers = self.informers.clone();
        let overrides = &config.overrides;
        let metrics = &config.metrics;
        let options =
            ClientOptions::instrumented("controller-manager", &self.client_metrics.controller_manager);
        let client = self.client(controller_manager_user(), options);
        let election = self
            .elector(&client, CONTROLLER_MANAGER_LEASE, identity)
            .with_metrics(metrics, Component::ControllerManager);
        let pki = self.pki.clone();
        let controls = config.test_controls.as_ref();
        let clock = controls.map(|controls| controls.clock.clone()).unwrap_or_default();
        let config = coracle_controllers::Config {
            version: overrides.served_apis.version(),
            signer: Some(Arc::new(move |request, signing| sign_csr(&pki, request, signing))),
            token_signer: Some(token_signer),
            load_balancer_range: config.load_balancer_range,
            acme: config.acme.clone(),
            clock: clock.clone(),
            last_heartbeat: controls.map(TestControls::last_heartbeat),
            metrics: metrics.clone(),
            ..controllers_config(self.pki.ca_pem(), self.ranges)
        };
        let service = coracle_controllers::Service::new(config, client, informers.clone())
            .only(overrides.controllers.clone());
        self.spawn_leader_elected(CONTROLLER_MANAGER_LEASE, election, move |stop| service.clone().run(stop));
        if !overrides.has_nodes {
            return;
        }
        let options = ClientOptions::instrumented("scheduler", &self.client_metrics.scheduler);
        let client = self.client(UserInfo::new("system:kube-scheduler", NO_GROUPS), options);
        let election =
            self.elector(&client, SCHEDULER_LEASE, identity).with_metrics(metrics, Component::Scheduler);
        let version = overrides.served_apis.version();
        let config =
            coracle_scheduler::Config { version, clock, metrics: metrics.clone(), ..Default::default() };
        let service = coracle_scheduler::Service::new(config, client, informers);
        self.spawn_leader_elected(SCHEDULER_LEASE, election, move |stop| service.clone().run(stop));
    }

    fn start_run_controller(&mut self, runs: Runs, config: &ServerConfig) -> Result<()> {
        let identity = election_identity((!config.ephemeral).then_some(config.dir.as_path()))?;
        let user = UserInfo::new(coracle_runs::USER, [UserInfo::MASTERS]);
        let client = self.client(user, self.client_options("run-controller"));
        let elector = self.elector(&client, crate::runs::LEASE, &identity);
        self.tasks.spawn("Run controller", crate::runs::control(runs, elector, self.stop.clone()));
        Ok(())
    }

    /// A candidate for the Lease `name` in `kube-system`.
    fn elector(&self, client: &kube::Client, name: &str, identity: &str) -> Elector {
        let store = self.store.embedded().map(Arc::downgrade).unwrap_or_default();
        let is_sole_server = move || store.upgrade().is_some_and(|store| store.members().len() == 1);
        Elector::new(client.clone(), "kube-system", name, identity, Durations::default())
            .with_sole_server_check(is_sole_server)
    }

    /// Reports the status of FlowSchemas without the other controllers, as kube-apiserver does.
    fn start_flow_schema_controller(&mut self) -> Result<()> {
        let options =
            ClientOptions::instrumented("controller-manager", &self.client_metrics.controller_manager);
        let client = self.client(controller_manager_user(), options);
        let config = controllers_config(self.pki.ca_pem(), self.ranges);
        let service = coracle_controllers::Service::new(config, client, self.informers.clone());
        let running = service.only(coracle_controllers::FLOW_SCHEMA.parse()?).run(self.stop.clone());
        self.tasks.spawn(coracle_controllers::FLOW_SCHEMA, running);
        Ok(())
    }

    /// Runs `component` whenever this process holds the Lease `name`. If the store rejects writes for a while
    /// (full disk, lost quorum), leadership ends but guests and the API keep running. `component` restarts
    /// once the Lease is reacquired.
    fn spawn_leader_elected<F, Fut, E>(&mut self, name: &'static str, mut elector: Elector, component: F)
    where
        F: Fn(CancellationToken) -> Fut + Send + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<anyhow::Error> + Send + 'static,
    {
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

impl Supervised for Server {
    type Error = anyhow::Error;

    fn failure(&mut self) -> LocalBoxFuture<'_, anyhow::Error> {
        self.wait_for_failure()
    }

    fn shut_down(self) -> LocalBoxFuture<'static, ()> {
        self.stop(coracle_util::tasks::stop_deadline())
    }
}

/// Opens the store. Starts over if a rotation or renewal changes this server's CA certificates, since connections to
/// peers use the CAs too. Also returns whether the server listens for peers.
async fn open_with_current_cas(
    config: &ServerConfig,
    progress: Progress,
) -> Result<(MemberIdentity, bool, Store)> {
    loop {
        let (mut membership, has_peers, store) = open_or_repair(config, progress).await?;
        let member = membership.claim_owner();
        match update_cas(config, &store, &membership.pki, &member).await {
            Ok(CaState::Current(rotation)) => {
                membership.rotation = rotation.map(|rotation| *rotation);
                return Ok((membership, has_peers, store));
            }
            updated => {
                store.shutdown().await;
                updated?;
            }
        }
    }
}

/// Applies any CA renewal or rotation to the files of the server `member`.
async fn update_cas(config: &ServerConfig, store: &Store, pki: &Pki, member: &str) -> Result<CaState> {
    let kv = store.kv();
    let pki_dir = config.dir.join("pki");
    let loads_files = !config.ephemeral && config.origin().is_none();
    if loads_files && coracle_key_rotation::ca_renewal::apply(&*kv, pki, &pki_dir).await? {
        return Ok(CaState::Updated);
    }
    ca_rotation::apply(&*kv, pki, &pki_dir, member).await
}

/// Opens the store, after rejoining the cluster if it is lost. Also returns whether the server listens for peers.
async fn open_or_repair(config: &ServerConfig, progress: Progress) -> Result<(MemberIdentity, bool, Store)> {
    let has_served = !config.ephemeral && recovery::has_served(&config.dir)?;
    match open_member(config, has_served, progress).await {
        Err(error) if is_store_lost(&error) => {
            recovery::rejoin(&config.dir, &config.peering, config.recovery, error).await?;
            open_member(config, has_served, progress).await
        }
        opened => opened,
    }
}

async fn open_member(
    config: &ServerConfig,
    has_served: bool,
    progress: Progress,
) -> Result<(MemberIdentity, bool, Store)> {
    let mut membership = load_membership(config, progress).await?;
    // Opening the store takes the peers.
    let has_peers = membership.peers.is_some();
    let store = open_store(config, has_served, &mut membership, progress).await?;
    Ok((membership, has_peers, store))
}

async fn load_membership(config: &ServerConfig, progress: Progress) -> Result<MemberIdentity> {
    let ServerConfig { dir, name, peering, .. } = config;
    let shares_store = config.datastore.is_some();
    let keys = config.origin().map(Snapshot::keys);
    MemberIdentity::load_or_create(dir, config.ephemeral, name, peering, shares_store, keys, progress).await
}

/// Opens the embedded store, or connects to the external one.
async fn open_store(
    config: &ServerConfig,
    has_served: bool,
    membership: &mut MemberIdentity,
    progress: Progress,
) -> Result<Store> {
    let persistent = (!config.ephemeral).then_some(config.dir.as_path());
    match &config.datastore {
        Some(datastore) => Store::connect(datastore).await,
        None => Store::open(persistent, has_served, membership, config, progress).await,
    }
}

/// Binds the etcd API of an embedded store, if it is configured. Shuts the store down on failure.
async fn bind_etcd(
    config: &ServerConfig,
    store: &Store,
    membership: &mut MemberIdentity,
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

fn admin() -> UserInfo {
    UserInfo::new("kubernetes-admin", [UserInfo::MASTERS])
}

fn controller_manager_user() -> UserInfo {
    UserInfo::new(CONTROLLER_MANAGER_USER, NO_GROUPS)
}

/// Writes the administrator's kubeconfig with a new certificate, and returns that.
fn write_kubeconfig(pki: &Pki, url: &str, path: &Path) -> Result<Credential> {
    let credential =
        pki.issue(&CertRequest::client("kubernetes-admin", Some("system:masters")))?.with_sec1_key()?;
    let text = kubeconfig_text(pki.ca_pem(), url, &credential, "admin");
    durable::write(path, &text).with_context(|| format!("failed to write {}", path.display()))?;
    Ok(credential)
}

//! kube-proxy: watches Services, EndpointSlices, Nodes and NetworkPolicies and programs a node's
//! network over the node network API, with a growing generation.
//!
//! A change to one ordinary Service is sent at once, at a cost that does not grow with the cluster. With a checkpoint,
//! which encodes all Services anyway, that is done only for Services that scale to zero. Everything else takes a full
//! sync. Those are coalesced: the first is sent immediately, and changes that arrive during or shortly
//! after it are batched into the next. Nothing is sent while the routing is unchanged. A restarted network receives
//! the full state again. A node port that cannot be opened is reported as an event on its Service and
//! retried. The proxy also serves the health check node ports that load balancers probe.
//!
//! The load of Services that scale to zero goes the other way, from the network to the controller.
//!
//! State owned: what was sent last, and a view of the cluster, on an agent also in a file. It never decides where a
//! connection goes: the rules are in `coracle_routing`, the choice per connection is the network's.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod health;
mod load;
mod metrics;
mod policies;
mod problems;
mod restart_detector;
mod view;
mod wire;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use coracle_client::events::Recorder;
use coracle_client::{Delta, Informer, Informers, ObjectKey, Subscription};
use coracle_cri::network::v1::SyncServiceRequest;
use coracle_cri::network::v1::node_network_client::NodeNetworkClient;
use coracle_metrics::{Component, Definition, MetricSet as _, Registry};
use coracle_network_client::load_reports::Reporter;
use coracle_objects::autonomy::is_autonomous;
use coracle_objects::object;
use coracle_routing::local::{LocalPods, Selector};
use coracle_routing::services;
use coracle_routing::services::activation::Activation;
use coracle_routing::services::{NamespaceShares, Routing, SERVICE_NAME, affects_routing, routing};
use coracle_util::backoff::Backoff;
use coracle_util::checkpoint::Checkpoint;
use futures::future::{BoxFuture, OptionFuture};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service as KubeService};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;
use tonic::transport::Channel;
use tracing::{debug, info, warn};

use crate::health::HealthServers;
use crate::health::plan::{health_check_port, health_checks};
use crate::metrics::{Observer, ProxyMetrics, Synced};
use crate::policies::Policies;
use crate::problems::PortProblems;
use crate::restart_detector::RestartDetector;
use crate::view::{LocalInputs, View};

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] = &[ProxyMetrics::DEFINITIONS];

/// The interval between syncs is at least this, and [`SYNC_INTERVAL_FACTOR`] times the last sync's duration,
/// so that a large, busy cluster costs a bounded share of a core.
const SYNC_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// Cap on that interval: how stale a node's routing may be in a very large cluster.
const SYNC_INTERVAL_MAX: Duration = Duration::from_secs(1);
const SYNC_INTERVAL_FACTOR: u32 = 4;
/// If a Service that scales to zero also needs a full sync, that follows after this many intervals, so that few
/// wake-ups collide with one.
const FOLLOW_UP_INTERVALS: u32 = 20;
/// Changes to Services with more endpoints than this are batched into full syncs, unless they scale to zero.
const IMMEDIATE_ENDPOINTS_MAX: usize = 256;
/// Single Services are sent within the same share of a core as full syncs, averaged over this time. Further changes are
/// batched into full syncs.
const ORDINARY_BURST: Duration = Duration::from_secs(1);
/// The same for Services that scale to zero. It is longer, so that other Services cannot use it up.
const URGENT_BURST: Duration = Duration::from_secs(4);
/// How soon a full sync follows a single Service. It corrects the rare cases in which Services affect each other, such
/// as a cluster IP that two of them have while the informer lists again.
const RESYNC_DELAY: Duration = Duration::from_secs(60);
/// Initial and maximum back-off after a failed sync.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How often node ports that could not be opened are tried again.
const PROBLEM_RETRY: Duration = Duration::from_secs(10);
/// Timeout of one sync, after which it is retried.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// The generation of a checkpoint: lower than any other, so that it never replaces a network's live state.
const RESTORED_GENERATION: u64 = 1;
/// Reported as the source of events.
const COMPONENT: &str = "kube-proxy";

/// Proxy configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of the node whose network is programmed.
    pub node_name: String,
    /// The unix socket that serves the node network API, with or without `unix://`.
    pub network_endpoint: PathBuf,
    /// DNS suffix of the cluster, for example `cluster.local`.
    pub cluster_domain: String,
    /// Path of the routing checkpoint, for a start without an API server.
    pub checkpoint: Option<PathBuf>,
    /// The pods of the node's kubelet, if it runs in this process.
    pub local_pods: Option<watch::Receiver<LocalPods>>,
    /// The registry that has its metrics while it runs.
    pub metrics: Registry,
}

/// Why a proxy stopped before shutdown. Failures of the node network are retried instead.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The informers stopped, so changes would go unnoticed.
    #[error("informers stopped while the proxy was running")]
    InformersEnded,
}

/// The proxy of one node.
pub struct Service {
    config: Config,
    client: kube::Client,
    informers: Informers,
    is_metered: bool,
    directory: Option<NodeDirectory>,
}

/// All nodes of the cluster, sorted by name; `None` until they are known.
pub type NodeDirectory = watch::Receiver<Option<Vec<services::NodeRouting>>>;

impl Service {
    /// A proxy that has not started. The informers may be shared with other components.
    pub fn new(config: Config, client: kube::Client, informers: Informers) -> Self {
        Self { config, client, informers, is_metered: false, directory: None }
    }

    /// Sets whether to watch only the pods that this node's NetworkPolicy rules depend on.
    #[must_use]
    pub fn metered(self, is_metered: bool) -> Self {
        Self { is_metered, ..self }
    }

    /// Takes the nodes from `directory`, if there is one. The informer of Nodes needs only this node then.
    #[must_use]
    pub fn with_directory(self, directory: Option<NodeDirectory>) -> Self {
        Self { directory, ..self }
    }

    /// Keeps the network in step with the cluster until `shutdown`.
    ///
    /// # Errors
    /// [`Error::InformersEnded`].
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(self.run_inner(shutdown))
    }

    async fn run_inner(self, shutdown: CancellationToken) -> Result<(), Error> {
        let cluster = Cluster::new(&self.informers, self.directory);
        let device = self.is_metered.then(|| self.config.node_name.clone());
        let policies = Policies::new(&self.informers).for_device(device, cluster.directory.clone());
        let checkpoint = self.config.checkpoint.clone().map(|path| Arc::new(Checkpoint::new(path)));
        let metrics = ProxyMetrics::default();
        let _registration = self.config.metrics.register(Component::Proxy, metrics.clone());
        let observer = Observer::new(metrics, Timestamp::now());
        // Boxed to keep this large future off the stack.
        let work = Box::pin(async {
            let proxy = Proxy::new(self.config, cluster, policies, self.client, checkpoint.clone());
            proxy.run(observer).await;
        });
        let saving = async {
            match &checkpoint {
                Some(checkpoint) => checkpoint.save_loop().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            // Check shutdown first: stopped informers report themselves as synced, and would empty the view.
            biased;
            () = shutdown.cancelled() => {}
            () = work => {}
            () = saving => {}
        }
        if let Some(checkpoint) = &checkpoint {
            checkpoint.save().await;
        }
        if shutdown.is_cancelled() { Ok(()) } else { Err(Error::InformersEnded) }
    }
}

/// The informers from which the routing is computed.
struct Cluster {
    services: Informer<KubeService>,
    slices: Informer<EndpointSlice>,
    nodes: Informer<Node>,
    directory: Option<NodeDirectory>,
}

impl Cluster {
    fn new(informers: &Informers, directory: Option<NodeDirectory>) -> Self {
        let slices: Informer<EndpointSlice> = informers.get();
        slices.add_index(SERVICE_NAME, services::slice_index_keys);
        Self { services: informers.get(), slices, nodes: informers.get(), directory }
    }

    async fn synced(&self) {
        tokio::join!(self.services.synced(), self.slices.synced(), self.nodes.synced());
        if let Some(mut directory) = self.directory.clone() {
            // Fails only when the process stops.
            let _ = directory.wait_for(Option::is_some).await;
        }
    }

    fn has_synced(&self) -> bool {
        self.services.has_synced()
            && self.slices.has_synced()
            && self.nodes.has_synced()
            && self.directory.as_ref().is_none_or(|directory| directory.borrow().is_some())
    }

    /// The current view. Without a kubelet in this process, local endpoints come from the API server too.
    fn view(&self, policies: &Policies, node: &str, has_kubelet: bool) -> View {
        let mut routing = self.routing();
        let is_autonomous = self.is_autonomous(node);
        let (rules, inputs) =
            policies.rules(node, routing.name_server(), is_autonomous && has_kubelet).unzip();
        let local = (is_autonomous && has_kubelet).then(|| {
            let selectors = routing.services.iter_mut().map(|routed| {
                let object = self.services.get(Some(&routed.namespace), &routed.name)?;
                Selector::extract(&object, routed, node)
            });
            LocalInputs { selectors: selectors.collect(), policies: inputs.flatten() }
        });
        if is_autonomous && !has_kubelet {
            routing.prefer_local(node);
        }
        let health_checks = health_checks(&self.services.list(), &self.slices.list(), node);
        View { routing, rules, address: self.address(node), health_checks, local }
    }

    fn routing(&self) -> Routing {
        let mut routing = routing(&self.services.list(), &self.slices.list(), &self.nodes.list());
        if let Some(nodes) = self.directory.as_ref().and_then(|directory| directory.borrow().clone()) {
            routing.nodes = nodes;
        }
        routing
    }

    fn service_routing(&self, service: &KubeService) -> Option<services::Service> {
        let slices = self.slices.by_index(SERVICE_NAME, &ObjectKey::of(service).to_string());
        services::service_routing(service, &slices)
    }

    fn is_autonomous(&self, node_name: &str) -> bool {
        self.nodes.get(None, node_name).is_some_and(|node| is_autonomous(&node))
    }

    /// The address of a node, once it has one.
    fn address(&self, node_name: &str) -> Option<IpAddr> {
        let node = self.nodes.get(None, node_name)?;
        let addresses = node.status.as_ref()?.addresses.as_ref()?;
        addresses.iter().find(|address| address.type_ == "InternalIP")?.address.parse().ok()
    }

    fn changes(&self, observer: Observer) -> Changes {
        Changes {
            observer,
            services: self.services.subscribe(),
            slices: self.slices.subscribe(),
            nodes: self.nodes.subscribe(),
            directory: self.directory.clone(),
        }
    }
}

/// Subscriptions to those informers.
struct Changes {
    observer: Observer,
    services: Subscription<KubeService>,
    slices: Subscription<EndpointSlice>,
    nodes: Subscription<Node>,
    directory: Option<NodeDirectory>,
}

/// What a change in the informers affects.
enum Change {
    /// Only this Service. The EndpointSlice is set if that is what changed.
    Service { key: ObjectKey, slice: Option<Arc<EndpointSlice>> },
    /// Anything.
    Cluster,
}

/// The informers have been shut down.
struct InformersEnded;

impl Changes {
    /// Waits for a relevant change. Cancel safe.
    async fn next(&mut self) -> Result<Change, InformersEnded> {
        loop {
            tokio::select! {
                change = self.services.next() => {
                    let change = change.ok_or(InformersEnded)?;
                    self.observer.service_changed(Timestamp::now());
                    return Ok(Change::of_service(ObjectKey::of(&**change.object()), None));
                }
                change = self.slices.next() => {
                    let change = change.ok_or(InformersEnded)?;
                    self.observer.slice_changed(&change, Timestamp::now());
                    return Ok(Change::of_slice(&change));
                }
                Some(Ok(())) = OptionFuture::from(self.directory.as_mut().map(NodeDirectory::changed)) => return Ok(Change::Cluster),
                change = self.nodes.next() => if is_relevant(&change.ok_or(InformersEnded)?) {
                    return Ok(Change::Cluster);
                },
            }
        }
    }

    fn drain(&mut self) {
        let now = Timestamp::now();
        while self.services.try_next().is_some() {
            self.observer.service_changed(now);
        }
        while let Some(change) = self.slices.try_next() {
            self.observer.slice_changed(&change, now);
        }
        while self.nodes.try_next().is_some() {}
    }
}

impl Change {
    fn of_service(key: ObjectKey, slice: Option<Arc<EndpointSlice>>) -> Self {
        if services::is_system_service(&key.namespace, &key.name) {
            return Self::Cluster;
        }
        Self::Service { key, slice }
    }

    fn of_slice(change: &Delta<EndpointSlice>) -> Self {
        let slice = change.object();
        let service = services::service_of_slice(slice);
        let Some((namespace, name)) = service else { return Self::Cluster };
        let has_moved = change.old().is_some_and(|old| services::service_of_slice(old) != service);
        if has_moved || services::is_system_service(namespace, object::name(&slice.metadata)) {
            return Self::Cluster;
        }
        Self::of_service(ObjectKey::new(namespace, name), Some(Arc::clone(slice)))
    }
}

fn is_relevant(change: &Delta<Node>) -> bool {
    match change {
        Delta::Updated { old, new } => affects_routing(old, new),
        Delta::Added(_) | Delta::Deleted(_) => true,
    }
}

/// When a change needs a full sync.
enum FullSync {
    /// The network has the change.
    Eventually,
    /// The network has the change, but health checks, port problems or the checkpoint lack it.
    Later,
    Soon,
}

/// The loop's state.
struct Proxy {
    config: Config,
    cluster: Cluster,
    policies: Policies,
    network: NodeNetworkClient<Channel>,
    restart_detector: RestartDetector,
    problems: PortProblems,
    recorder: Recorder,
    health: HealthServers,
    client: kube::Client,
    /// The load reporting task, started with the first Service that scales to zero.
    load: Option<AbortOnDropHandle<()>>,
    checkpoint: Option<Arc<Checkpoint>>,
    generation: u64,
    /// The state last synced to the network; `None` if unknown.
    sent: Option<Arc<View>>,
    /// Whether the next full sync must be sent even if it equals `sent`.
    is_resend_needed: bool,
    /// The view at the last full sync.
    view: Arc<View>,
    /// What the namespaces use in `sent`.
    shares: NamespaceShares,
    /// When the time spent on single Services will have been made up for by pauses.
    paid_until: Instant,
    /// Whether the view comes from the informers rather than from the checkpoint.
    is_live: bool,
}

impl Proxy {
    fn new(
        config: Config,
        cluster: Cluster,
        policies: Policies,
        client: kube::Client,
        checkpoint: Option<Arc<Checkpoint>>,
    ) -> Self {
        let recorder = Recorder::new(client.clone(), COMPONENT, &config.node_name);
        let channel = coracle_cri::connect_lazy(&config.network_endpoint);
        Self {
            network: NodeNetworkClient::new(channel),
            restart_detector: RestartDetector::new(&config.network_endpoint),
            problems: PortProblems::new(recorder.clone()),
            health: HealthServers::new(recorder.clone()),
            recorder,
            client,
            load: None,
            checkpoint,
            generation: 0,
            sent: None,
            is_resend_needed: false,
            view: Arc::default(),
            shares: NamespaceShares::default(),
            paid_until: Instant::now(),
            is_live: false,
            config,
            cluster,
            policies,
        }
    }

    async fn run(mut self, observer: Observer) {
        match self.checkpoint.as_ref().and_then(|file| file.load(View::decode)) {
            Some(view) => self.view = Arc::new(view),
            None => self.cluster.synced().await,
        }
        let mut changes = self.cluster.changes(observer);
        let mut failures = 0_u32;
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let started = Instant::now();
            self.update_view().await;
            let state = self.desired_state();
            if let Some(address) = state.address {
                self.health.update(address, state.health_checks.clone(), &self.cluster.services).await;
            }
            let interval = match self.sync(state).await {
                Ok(()) => {
                    failures = 0;
                    backoff.reset();
                    changes.observer.synced(Synced::All, started.elapsed(), Timestamp::now());
                    (started.elapsed() * SYNC_INTERVAL_FACTOR).clamp(SYNC_INTERVAL_MIN, SYNC_INTERVAL_MAX)
                }
                Err(status) => {
                    self.sent = None;
                    failures += 1;
                    debug!(%status, failures, "failed to sync routes to node network");
                    backoff.sleep().await;
                    continue;
                }
            };
            if self.wait(&mut changes, interval).await.is_err() {
                return;
            }
        }
    }

    /// Replaces and checkpoints the view, once the informers have synced.
    async fn update_view(&mut self) {
        self.is_live = self.cluster.has_synced();
        if !self.is_live {
            return;
        }
        self.policies.ready().await;
        let mut view =
            self.cluster.view(&self.policies, &self.config.node_name, self.config.local_pods.is_some());
        if let (None, Some(new), Some(old)) = (&view.rules, &mut view.local, &self.view.local) {
            // The last policies stay in force until the current ones have synced.
            new.policies.clone_from(&old.policies);
        }
        if view != *self.view {
            if let Some(file) = &self.checkpoint
                && let Some(bytes) = view.encode()
            {
                file.update(bytes);
            }
            self.view = Arc::new(view);
        }
    }

    /// The view, on an autonomous node combined with the kubelet's pods.
    fn desired_state(&mut self) -> Arc<View> {
        let pods = self.config.local_pods.as_mut().filter(|_| self.view.local.is_some());
        // A copy, so that pod workers do not wait for the computation.
        let pods = pods.map(|pods| pods.borrow_and_update().clone());
        let combined = pods.and_then(|pods| self.view.with_local_pods(&pods, &self.config.node_name));
        combined.map_or_else(|| Arc::clone(&self.view), Arc::new)
    }

    /// Waits until another full sync is needed, and at least for `interval`. Meanwhile sends single Services.
    async fn wait(&mut self, changes: &mut Changes, interval: Duration) -> Result<(), InformersEnded> {
        let earliest = Instant::now() + interval;
        let retry =
            (self.problems.needs_retry() || self.health.any_failed()).then_some(earliest + PROBLEM_RETRY);
        let mut due = retry;
        while due.is_none_or(|due| Instant::now() < due) {
            let local_pods = self.config.local_pods.as_mut().filter(|_| self.view.local.is_some());
            let sync_at = tokio::select! {
                () = self.cluster.synced(), if !self.is_live && due != Some(earliest) => earliest,
                Some(Ok(())) = OptionFuture::from(local_pods.map(watch::Receiver::changed)) => earliest,
                change = changes.next() => match self.apply_and_charge(change?, due == Some(earliest), &mut changes.observer).await {
                    FullSync::Eventually => Instant::now() + RESYNC_DELAY,
                    FullSync::Later => Instant::now() + interval * FOLLOW_UP_INTERVALS,
                    FullSync::Soon => earliest,
                },
                change = self.policies.next() => change.map(|()| earliest).ok_or(InformersEnded)?,
                () = self.restart_detector.disconnected() => {
                    info!("node network restarted");
                    self.sent = None;
                    earliest
                }
                () = sleep_until(due.unwrap_or(earliest)), if due.is_some() => break,
            };
            due = Some(due.map_or(sync_at, |due| due.min(sync_at)));
        }
        if retry.is_some() && due == retry {
            self.is_resend_needed = true;
        }
        changes.drain();
        Ok(())
    }

    /// Starts to report load, unless that has happened. Clusters where nothing scales to zero pay for none of it.
    fn report_load(&mut self) {
        if self.load.is_none() {
            let reporter = Reporter::new(self.client.clone(), COMPONENT, &self.config.node_name);
            self.load =
                Some(AbortOnDropHandle::new(tokio::spawn(load::report(self.network.clone(), reporter))));
        }
    }

    /// Like [`Self::apply`], and accounts for the time that it takes.
    async fn apply_and_charge(
        &mut self,
        change: Change,
        is_sync_due: bool,
        observer: &mut Observer,
    ) -> FullSync {
        let started = Instant::now();
        let full_sync = self.apply(change, is_sync_due, observer).await;
        // A request that has waited for its timeout has used no CPU.
        let cost = (started.elapsed() * SYNC_INTERVAL_FACTOR).min(SYNC_INTERVAL_MAX);
        self.paid_until = self.paid_until.max(started) + cost;
        full_sync
    }

    /// Sends a change on its own if it concerns one Service, and if that saves a full sync or the Service cannot wait
    /// for one.
    async fn apply(&mut self, change: Change, is_sync_due: bool, observer: &mut Observer) -> FullSync {
        let started = Instant::now();
        let Change::Service { key, slice } = change else { return FullSync::Soon };
        // An autonomous node combines the endpoints with its own pods.
        if !self.is_live || self.cluster.is_autonomous(&self.config.node_name) {
            return FullSync::Soon;
        }
        let object = self.cluster.services.get_key(&key);
        let is_urgent = object.as_deref().and_then(Activation::of).is_some();
        if !is_urgent && (is_sync_due || self.checkpoint.is_some()) {
            return FullSync::Soon;
        }
        if self.paid_until > started + if is_urgent { URGENT_BURST } else { ORDINARY_BURST } {
            return FullSync::Soon;
        }

        let new = object.as_deref().and_then(|object| self.cluster.service_routing(object));
        let old = self.sent.as_ref().and_then(|sent| sent.routing.service(&key.namespace, &key.name));
        let is_exposed = old.into_iter().chain(&new).any(services::Service::is_exposed);
        let mut checks = self.view.health_checks.values();
        let has_health_check = object.as_deref().and_then(health_check_port).is_some()
            || checks.any(|check| check.namespace == key.namespace && check.service == key.name);
        let endpoints = new.iter().flat_map(|service| &service.ports).map(|port| port.endpoints.len());
        let is_large = endpoints.sum::<usize>() > IMMEDIATE_ENDPOINTS_MAX;
        if !is_urgent && (is_exposed || has_health_check || is_large) {
            return FullSync::Soon;
        }

        if !self.sync_service(&key, new).await {
            return FullSync::Soon;
        }
        observer.synced(Synced::Service(slice.as_deref()), started.elapsed(), Timestamp::now());
        if is_exposed || has_health_check || self.checkpoint.is_some() {
            FullSync::Later
        } else {
            FullSync::Eventually
        }
    }

    /// Sends one Service, or with `None` its deletion, unless it is unchanged. Returns whether the network has it.
    async fn sync_service(&mut self, key: &ObjectKey, service: Option<services::Service>) -> bool {
        let Some(sent) = &self.sent else { return false };
        let old = sent.routing.service(&key.namespace, &key.name);
        if !self.shares.try_replace(&key.namespace, old, service.as_ref()) {
            return false;
        }
        if old == service.as_ref() {
            return true;
        }
        if service.as_ref().is_some_and(|service| service.activation_timeout.is_some()) {
            self.report_load();
        }

        let request = SyncServiceRequest {
            base_generation: self.generation,
            generation: next_generation(self.generation),
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            service: service.as_ref().map(wire::service),
        };
        self.generation = request.generation;
        // Only a full sync reports the ports that failed to open, and resolves conflicts between Services.
        self.is_resend_needed = true;
        let result = tokio::time::timeout(SYNC_TIMEOUT, self.network.sync_service(request)).await;
        match (result, &mut self.sent) {
            // This copies the state once after each full sync, because it is shared with the view until then.
            (Ok(Ok(_)), Some(sent)) => {
                Arc::make_mut(sent).routing.set_service(&key.namespace, &key.name, service)
            }
            _ => self.sent = None,
        }
        self.sent.is_some()
    }

    /// Sends the routing and policy rules, unless they are unchanged.
    async fn sync(&mut self, state: Arc<View>) -> Result<(), tonic::Status> {
        // Before the routing is sent, so that a restart in between is not missed.
        self.restart_detector
            .connect()
            .await
            .map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let View { routing, rules, .. } = &*state;
        if routing.services.iter().any(|service| service.activation_timeout.is_some()) {
            self.report_load();
        }
        let is_sent = self.sent.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, &state) || *sent == state);
        if is_sent && !self.is_resend_needed {
            return Ok(());
        }
        let is_restored = !self.is_live && self.view.local.is_none();
        self.generation = if is_restored { RESTORED_GENERATION } else { next_generation(self.generation) };
        let request = wire::request(routing, rules.as_ref(), self.generation, &self.config.cluster_domain);
        self.problems.report_unrouted(&self.cluster.services, &routing.unrouted);
        self.policies.report_truncated(rules.as_ref(), &self.recorder);
        let result = tokio::time::timeout(SYNC_TIMEOUT, self.network.sync(request))
            .await
            .map_err(|_| tonic::Status::deadline_exceeded("Service route sync timed out"))?;
        if is_restored && result.as_ref().is_err_and(|status| status.code() != Code::Unavailable) {
            // The network has newer state.
            return Ok(());
        }
        let response = result.inspect_err(log_rejection)?.into_inner();
        self.problems.update(&self.cluster.services, response.problems);
        self.shares = NamespaceShares::of(routing);
        self.is_resend_needed = false;
        self.sent = Some(state);
        Ok(())
    }
}

/// Logs a rejection, which means a bug or a second proxy. An absent network is not logged.
fn log_rejection(status: &tonic::Status) {
    if !matches!(status.code(), Code::Unavailable | Code::Unimplemented) {
        warn!(%status, "node network rejected routes");
    }
}

/// Based on the clock, so that it also increases across restarts of the proxy.
fn next_generation(last: u64) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let micros = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
    micros.max(last.saturating_add(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_increase() {
        let first = next_generation(0);
        assert!(first > 0);
        assert!(next_generation(first) > first);
        assert_eq!(next_generation(u64::MAX - 1), u64::MAX);
    }
}

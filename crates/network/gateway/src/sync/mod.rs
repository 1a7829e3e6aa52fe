//! Keeps the gateway in sync with the cluster. Endpoint and certificate changes apply immediately and
//! incrementally. A change to an Ingress with exact hosts rebuilds the routes of those hosts, and other route changes
//! rebuild the whole table. Builds are rate-limited and batch their changes, so churn in a large cluster costs a
//! bounded share of a core.
//!
//! The loop starts with the checkpointed routes, if there are any, and replaces them once the informers have synced.

mod announce;
mod backend;
mod checkpoint;
mod initial;
mod secrets;
mod services;
mod stale;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use coracle_client::events::{Recorder, Type};
use coracle_client::{Delta, Informer, Informers, Object, ObjectKey, Subscription};
use coracle_host_ownership::{claims, index, served};
use coracle_network_client::gateway_informers::{self, GatewayApi};
use coracle_network_client::load_reports::Reporter;
use coracle_objects::autonomy::is_autonomous;
use coracle_objects::gateway::INGRESS_PORTS;
use coracle_objects::gateway::nodes::OpenPorts;
use coracle_routing::gateway::api::objects::Objects;
use coracle_routing::gateway::api::{Purpose, Translation};
use coracle_routing::gateway::table::{Listener, Protocol, Table};
use coracle_routing::gateway::{copies, ingress};
use coracle_util::backoff::Backoff;
use coracle_util::checkpoint::Checkpoint;
use futures::future::OptionFuture;
use futures::stream::{BoxStream, StreamExt as _};
use k8s_openapi::api::core::v1::{Namespace, Node, ObjectReference, Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::checkpoint::SavedRoutes;
use self::initial::InitialState;
use self::secrets::SecretWatch;
use self::services::{Applied, Services};
use self::stale::Stale;
use crate::Clients;
use crate::access::{PasswordChecker, RateLimiter};
use crate::api_host::ApiHosts;
use crate::certificates::Certificates;
use crate::challenges::Challenges;
use crate::proxy::GatewayState;
use crate::routing::{self, Bind, Regexes, Router};
use crate::server::Server;
use crate::settings::Config;
use crate::telemetry::Telemetry;

/// The next rebuild waits this multiple of the last one's duration, up to a second.
const REBUILD_DELAY_FACTOR: u32 = 4;
const REBUILD_DELAY_MAX: Duration = Duration::from_secs(1);
/// Exponential backoff for ports that failed to open. A port that was just closed is free again shortly.
const PORT_RETRY_MIN: Duration = Duration::from_millis(50);
const PORT_RETRY_MAX: Duration = Duration::from_secs(10);
/// Minimum interval between updates of the checkpoint, each of which encodes all routes.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);
/// Reported as the source of events.
const COMPONENT: &str = "gateway";

/// Runs until `shutdown`, or until the informers end.
pub(crate) async fn run(
    config: Config,
    clients: Clients,
    telemetry: Arc<Telemetry>,
    shutdown: &CancellationToken,
) {
    let (ports, announced) = watch::channel((!config.settings.is_disabled).then(OpenPorts::default));
    let announce = announce::run(&config.node_name, &clients, announced);
    if config.settings.is_disabled {
        shutdown.run_until_cancelled(announce).await;
        return;
    }
    let gateway = Arc::new(GatewayState {
        settings: config.settings.clone(),
        network: config.network.clone(),
        certificates: Certificates::default(),
        challenges: Challenges::default(),
        api_hosts: ApiHosts::default(),
        cache: Arc::default(),
        verdicts: Default::default(),
        rate_limiter: RateLimiter::default(),
        passwords: PasswordChecker::default(),
        telemetry,
        reporter: Reporter::new(clients.client.clone(), COMPONENT, &config.node_name),
        open_ports: ArcSwap::default(),
    });
    let mut server = Server::new(Arc::clone(&gateway), config.node_ip);
    let checkpoint = config.checkpoint.clone().map(|path| Arc::new(Checkpoint::new(path)));
    let saved = checkpoint.as_ref().and_then(|file| file.load(SavedRoutes::decode));
    let follow = async {
        let saved = saved.filter(SavedRoutes::has_routes);
        if saved.is_none() && config.settings.api_server.is_none() {
            wait_for_first_route(&clients).await?;
        }
        let mut sync = Sync::new(&config, &clients, Arc::clone(&gateway), ports, checkpoint.clone());
        if let Some(saved) = saved {
            sync.restore(saved, &mut server);
        }
        sync.run(&clients, &mut server).await
    };
    tokio::select! {
        // Check shutdown first: stopped informers report themselves as synced, and would empty the checkpoint.
        biased;
        () = shutdown.cancelled() => {}
        () = announce => {}
        () = gateway.telemetry.traffic.expire() => {}
        Some(()) = OptionFuture::from(checkpoint.as_deref().map(Checkpoint::save_loop)) => {}
        _ = follow => {}
    }
    tokio::join!(server.drain(), OptionFuture::from(checkpoint.as_deref().map(Checkpoint::save)));
}

/// Waits until there is anything to serve; nothing else is watched before.
async fn wait_for_first_route(clients: &Clients) -> Option<()> {
    let mut ingresses = clients.informers.get::<Ingress>().subscribe();
    tokio::select! {
        ingress = ingresses.next() => ingress.map(drop),
        () = gateway_informers::wait_until_used(&clients.client, &clients.informers) => Some(()),
    }
}

/// The loop's state.
struct Sync {
    node_name: String,
    node_ip: IpAddr,
    informers: Informers,
    recorder: Recorder,
    gateway: Arc<GatewayState>,
    ingresses: Informer<Ingress>,
    classes: Informer<IngressClass>,
    services: Services,
    /// Set once there is a Gateway for this controller.
    gateway_api: Option<GatewayApi>,
    gateway_api_changes: BoxStream<'static, GatewayApi>,
    /// Certificate copies and challenges. Set once their namespace, which is created on demand, is readable.
    secrets: Option<Subscription<Secret>>,
    regexes: Regexes,
    ports: watch::Sender<Option<OpenPorts>>,
    /// The port problems reported last.
    reported: Vec<String>,
    checkpoint: Option<Arc<Checkpoint>>,
    /// The current table, if this node checkpoints it.
    table_to_save: Option<Table>,
}

impl Sync {
    fn new(
        config: &Config,
        clients: &Clients,
        gateway: Arc<GatewayState>,
        ports: watch::Sender<Option<OpenPorts>>,
        checkpoint: Option<Arc<Checkpoint>>,
    ) -> Self {
        let informers = clients.informers.clone();
        let ingresses = informers.get::<Ingress>();
        ingresses.add_index(index::BY_HOST, index::keys);
        ingresses.add_index(ingress::BY_SERVICE, ingress::service_index_keys);
        let classes = informers.get::<IngressClass>();
        let services = Services::new(&informers, &config.node_name, config.local_pods.clone());
        Self {
            node_name: config.node_name.clone(),
            node_ip: config.node_ip,
            recorder: Recorder::new(clients.client.clone(), COMPONENT, &config.node_name),
            gateway_api: None,
            gateway_api_changes: gateway_informers::watch_when_used(
                clients.client.clone(),
                informers.clone(),
            ),
            informers,
            gateway,
            ingresses,
            classes,
            services,
            secrets: None,
            regexes: Regexes::default(),
            ports,
            reported: Vec::new(),
            checkpoint,
            table_to_save: None,
        }
    }

    fn restore(&mut self, saved: SavedRoutes, server: &mut Server) {
        saved.certificates.into_iter().for_each(|secret| self.gateway.certificates.insert(Arc::new(secret)));
        self.services.restore(saved.backends);
        server.set_routers(routing::compile(&saved.table, &mut self.regexes, &mut |port| {
            self.services.upstream(port)
        }));
        self.open_ports(server);
    }

    /// Returns when an informer has ended.
    async fn run(mut self, clients: &Clients, server: &mut Server) -> Option<()> {
        let has_certificates = !self.gateway.certificates.secrets().is_empty();
        // Only an agent in a separate process has a checkpoint.
        let secret_watch = SecretWatch::new(&self.informers, &self.node_name, self.checkpoint.is_some());
        let mut revocations = secret_watch.revocations();
        let initial = initial::load(&clients.client, &clients.informers, &secret_watch, has_certificates);
        let mut initial = Box::pin(initial);
        let mut has_synced = false;
        let mut has_namespace = false;
        let mut ingresses = self.ingresses.subscribe();
        let mut classes = self.classes.subscribe();
        let mut namespace =
            self.informers.get::<Namespace>().filtered(copies::is_readable_by_gateways).subscribe();
        let name = Some(self.node_name.clone());
        let is_own_and_autonomous = move |node: &Node| node.metadata.name == name && is_autonomous(node);
        let mut autonomy = self.informers.get::<Node>().filtered(is_own_and_autonomous).subscribe();
        let mut is_unsaved = false;
        let mut next_save = Instant::now();
        let mut stale = Stale::Everything;
        let mut has_built = false;
        let mut next_build = Instant::now();
        let mut next_open = Instant::now();
        let mut open_backoff = Backoff::new(PORT_RETRY_MIN, PORT_RETRY_MAX);
        loop {
            if has_synced && has_namespace && self.secrets.is_none() && !secret_watch.is_denied() {
                self.secrets = Some(secret_watch.start().subscribe());
            }
            tokio::select! {
                state = &mut initial, if !has_synced => {
                    self.apply_initial_state(state);
                    has_synced = true;
                }
                change = ingresses.next() => stale.ingress_changed(&change?),
                change = autonomy.next() => if !matches!(change?, Delta::Updated { .. }) {
                    stale = Stale::Everything;
                },
                change = classes.next() => {
                    change?;
                    stale = Stale::Everything;
                }
                applied = self.services.apply_next_change() => match applied? {
                    Applied::Complete => {}
                    Applied::AffectsRoutes(change) => self.service_changed(&change, &mut stale),
                },
                api = self.gateway_api_changes.next(), if has_synced => {
                    self.gateway_api = Some(api?);
                    stale = Stale::Everything;
                }
                change = namespace.next() => has_namespace = !matches!(change?, Delta::Deleted(_)),
                change = revocations.next(), if has_synced => {
                    change?;
                    secret_watch.apply_access(self.secrets.is_some());
                }
                change = next_change(&mut self.secrets) => if self.apply_secret(change?) {
                    stale = Stale::Everything;
                },
                () = sleep_until(next_build), if has_synced && stale != Stale::NOTHING => {
                    // The table is built from the informer caches, which already include these changes.
                    while let Some(change) = ingresses.try_next() {
                        stale.ingress_changed(&change);
                    }
                    let started_at = Instant::now();
                    let read = self.build(&stale, server);
                    stale = self.changed_during_build(&read, &mut ingresses);
                    has_built = true;
                    next_build = Instant::now() + (started_at.elapsed() * REBUILD_DELAY_FACTOR).min(REBUILD_DELAY_MAX);
                    open_backoff.reset();
                    next_open = Instant::now() + open_backoff.next_delay();
                }
                () = sleep_until(next_open), if server.has_closed_ports() => {
                    self.open_ports(server);
                    next_open = Instant::now() + open_backoff.next_delay();
                }
                () = sleep_until(next_save), if is_unsaved && has_built => {
                    self.update_checkpoint();
                    is_unsaved = false;
                    next_save = Instant::now() + CHECKPOINT_INTERVAL;
                    continue;
                }
            }
            is_unsaved = self.checkpoint.is_some();
        }
    }

    /// Also drops the restored certificates that were deleted or revoked.
    fn apply_initial_state(&mut self, state: InitialState) {
        self.gateway_api = state.gateway_api;
        self.secrets = state.secrets.map(|secrets| secrets.subscribe());
        let mut names = HashSet::new();
        while let Some(change) = self.secrets.as_mut().and_then(Subscription::try_next) {
            names.insert(change.object().metadata.name.clone());
            self.apply_secret(change);
        }
        self.gateway.certificates.retain(|secret| names.contains(&secret.metadata.name));
    }

    /// Applies a Secret change and returns whether the table may need a rebuild: listeners need their
    /// certificates, and challenges their ports.
    fn apply_secret(&self, change: Delta<Secret>) -> bool {
        let GatewayState { certificates, challenges, .. } = &*self.gateway;
        let had_challenges = !challenges.is_empty();
        match change {
            Delta::Deleted(secret) => {
                challenges.remove(&secret);
                certificates.remove(&secret);
            }
            Delta::Added(secret) | Delta::Updated { new: secret, .. } => {
                challenges.insert(&secret);
                certificates.insert(secret);
            }
        }
        self.gateway_api.is_some() || had_challenges == challenges.is_empty()
    }

    fn listeners(&self, api: &GatewayApi, objects: &Objects) -> Vec<Listener> {
        let certificates = &self.gateway.certificates;
        let translation = Translation::new(objects, api, &|reference, purpose| match purpose {
            Purpose::Identity => Some(certificates.certified_key(reference).is_some()),
            Purpose::Authority => Some(!certificates.root_store(std::slice::from_ref(reference)).is_empty()),
        });
        translation.listeners(self.node_ip)
    }

    fn service_changed(&self, change: &Delta<Service>, stale: &mut Stale) {
        match self.gateway_api {
            Some(_) => *stale = Stale::Everything,
            None => stale.service_changed(change, &self.ingresses),
        }
    }

    /// Subscriptions merge changes, so a build can read a version of an object that no change reports. Only an object
    /// with a pending change can have had one.
    fn changed_during_build(
        &mut self,
        read: &[Arc<Ingress>],
        ingresses: &mut Subscription<Ingress>,
    ) -> Stale {
        let mut stale = Stale::NOTHING;
        while let Some(change) = ingresses.try_next() {
            stale.ingress_changed(&change);
            let key = ObjectKey::of(&**change.object());
            if let Ok(at) = read.binary_search_by_key(&key, |ingress| ObjectKey::of(&**ingress)) {
                stale.ingress_changed(&Delta::Updated {
                    old: Arc::clone(&read[at]),
                    new: Arc::clone(change.object()),
                });
            }
        }
        while let Some(change) = self.services.apply_pending_service_change() {
            self.service_changed(&change, &mut stale);
        }
        stale
    }

    /// Returns the Ingresses that it has read, sorted by namespace and name.
    fn build(&mut self, stale: &Stale, server: &mut Server) -> Vec<Arc<Ingress>> {
        // The Gateway API's objects claim hosts too, and a checkpoint needs the whole table.
        let is_divisible = self.gateway_api.is_none() && self.table_to_save.is_none();
        let (mut routers, read) = match (stale, server.ingress_router()) {
            (Stale::Hosts(hosts), Some(current)) if is_divisible => {
                let overlapping = self.ingresses.by_index_keys(index::BY_HOST, &index::route_keys(hosts));
                (self.build_hosts(hosts, &overlapping, &current), overlapping)
            }
            _ => {
                let all = self.ingresses.list();
                (self.build_all(&all), all)
            }
        };
        let serves_api = self.gateway.settings.api_server.is_some();
        if serves_api || !self.gateway.challenges.is_empty() {
            for (port, has_tls) in INGRESS_PORTS.into_iter().zip([false, true]) {
                let router = routers.entry((None, port)).or_insert_with(|| Router::empty(has_tls));
                // A Gateway's listener with the other protocol must not make the API unreachable.
                if serves_api && router.has_tls != has_tls {
                    *router = Router::empty(has_tls);
                }
            }
        }
        server.set_routers(routers);
        self.services.prune();
        self.open_ports(server);
        read
    }

    fn build_hosts(
        &mut self,
        hosts: &BTreeSet<String>,
        overlapping: &[Arc<Ingress>],
        current: &Router,
    ) -> BTreeMap<Bind, Router> {
        let services = |namespace: &str, name: &str| self.services.get(namespace, name);
        let table = ingress::table_for_hosts(hosts, overlapping, &self.classes.list(), &services);
        routing::compile_hosts(current, hosts, &table, &mut self.regexes, &mut |port| {
            self.services.upstream(port)
        })
    }

    fn build_all(&mut self, ingresses: &[Arc<Ingress>]) -> BTreeMap<Bind, Router> {
        let node = self.informers.get::<Node>().get(None, &self.node_name);
        let autonomous = node.is_some_and(|node| is_autonomous(&node));
        self.services.use_informers(autonomous);
        let classes = self.classes.list();
        self.gateway.api_hosts.set(served::api_hosts(&classes));
        let (listeners, owners) = match &self.gateway_api {
            Some(api) => {
                let objects = api.objects();
                (self.listeners(api, &objects), objects.owners)
            }
            None => (Vec::new(), claims::host_owners(ingresses, &classes, Vec::new())),
        };
        let mut table = ingress::table(
            ingresses,
            &classes,
            &|namespace, name| self.services.get(namespace, name),
            &owners,
        );
        table.listeners = listeners;
        let routers = routing::compile(&table, &mut self.regexes, &mut |port| self.services.upstream(port));

        let listener_routes = table.listeners.iter().flat_map(|listener| match &listener.protocol {
            Protocol::Http(routes) | Protocol::Https(_, routes) => &routes[..],
            Protocol::Tls(..) => &[],
        });
        let metrics = &self.gateway.telemetry.metrics;
        metrics
            .retain_routes(&mut listener_routes.chain(&table.ingress_routes).map(|route| &route.rule.source));
        metrics.retain_services(|namespace, name| self.services.get(namespace, name).is_some());
        self.table_to_save = (autonomous && self.checkpoint.is_some()).then_some(table);
        routers
    }

    fn update_checkpoint(&self) {
        let saved = self.table_to_save.clone().map_or_else(SavedRoutes::empty, |table| {
            SavedRoutes::new(table, self.services.backends(), self.gateway.certificates.secrets())
        });
        match (&self.checkpoint, saved.encode()) {
            (Some(checkpoint), Ok(bytes)) => checkpoint.update(bytes),
            (_, Err(error)) => warn!(%error, "failed to encode route checkpoint"),
            (None, _) => {}
        }
    }

    /// Each problem is reported when it first appears, not on every retry.
    fn open_ports(&mut self, server: &mut Server) {
        let problems = server.open_ports();
        let name = Some(self.node_name.clone());
        let node = ObjectReference {
            kind: Some("Node".to_owned()),
            uid: name.clone(),
            name,
            ..ObjectReference::default()
        };
        for problem in problems.iter().filter(|problem| !self.reported.contains(&problem.message)) {
            warn!("{}", problem.message);
            self.recorder.event(&node, Type::Warning, problem.reason, &problem.message);
        }
        self.reported = problems.into_iter().map(|problem| problem.message).collect();
        self.ports.send_replace(Some(OpenPorts::clone(&self.gateway.open_ports.load())));
    }
}

async fn next_change<K: Object>(subscription: &mut Option<Subscription<K>>) -> Option<Delta<K>> {
    match subscription {
        Some(subscription) => subscription.next().await,
        None => std::future::pending().await,
    }
}
